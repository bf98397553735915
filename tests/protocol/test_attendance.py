"""The rule for ranks that are far behind."""

import numpy as np
import pytest

from goco_mpi.core.comeback import Comeback
from goco_mpi.protocol.attendance import Attendance, counted

pytestmark = pytest.mark.variants(2)


def after(rounds, own_weight=0.25):
    """Return the attendance of a rank with steps in these rounds, and the rounds in which it sends nothing."""
    comeback = Comeback(own_weight)
    muted = [round_ for round_ in rounds if comeback.step(round_)]
    return comeback.attendance, muted


@pytest.mark.parametrize(
    ("rounds", "counts"),
    [
        (range(200), True),
        (range(9, 200, 10), True),
        (range(185), True),
        (range(175), False),
        (range(3), False),
        ([0, 1, 2, 199], False),
        ([0, 1, 2, *range(150, 200)], False),
        ([0, 1, 2, *range(90, 200)], True),
    ],
    ids=["works", "slow", "late stop", "earlier stop", "frozen", "wakes at the end", "back", "back for long"],
)
def test_a_rank_counts_unless_it_has_missed_much(rounds, counts):
    ranks = [Attendance(200), after(rounds)[0]]
    assert counted(ranks).tolist() == [True, counts]


def test_a_majority_counts_if_it_was_outrun_but_not_if_it_was_frozen():
    outrun, frozen, ahead = Attendance(3).outrun(15), Attendance(3), Attendance(15)
    assert counted([ahead, outrun, outrun, frozen]).tolist() == [True, True, True, False]
    assert counted([ahead, ahead, outrun]).tolist() == [True, True, False]
    assert counted([Attendance(200), outrun, outrun]).tolist() == [True, False, False]


def test_all_ranks_count_if_all_are_behind():
    assert counted([after([0, 99])[0], after([1, 98])[0]]).all()


def test_a_rank_sends_again_when_its_past_is_forgotten():
    assert after([0, 1, *range(100, 200)], own_weight=0.2)[1] == list(range(100, 109))  # 0.2**9 < 1e-6 < 0.2**8


def test_a_very_slow_rank_goes_on_sending():
    rounds = np.arange(40, 400, 40).tolist()
    assert len(set(rounds) - set(after(rounds)[1])) >= len(rounds) // 2
