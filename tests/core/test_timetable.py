"""Each link of a schedule counts once, whenever its message arrives."""

import math

import pytest

from goco_mpi.core.comeback import Comeback
from goco_mpi.core.schedule import from_links, one_peer
from goco_mpi.core.timetable import Timetable


def pair(*weights):
    """Return the timetable of one of two ranks that exchange with these weights in turn."""
    return Timetable(from_links(2, [[(0, 1, weight), (1, 0, weight)] for weight in weights]), 0, [1], max_age=5)


@pytest.mark.parametrize(
    ("newest", "expected"),
    [
        pytest.param([0, 0, 2, 3, 3, 5], [0.5, 0, 0.25, 0.5, 0, 0.25], id="in time"),
        pytest.param([None, 0, 0, 2, 3, 3], [0, 0.5, 0, 0.25, 0.5, 0], id="late"),
        pytest.param([0, 2, 2, 3, 5, 5], [0.5, 0, 0.25, 0.5, 0, 0.25], id="early"),
        pytest.param([2, 2, 3, 5, 5, 6], [0.5, 0, 0.25, 0.5, 0, 0.25], id="replaced by early ones"),
        pytest.param([0, 0, 0, 0, 0, 0], [0.5, 0, 0, 0, 0, 0], id="frozen"),
        pytest.param([None] * 5 + [0, 0], [0, 0, 0, 0, 0, 0.5, 0], id="just recent"),
        pytest.param([None] * 6 + [0], [0] * 7, id="too old"),
    ],
)
def test_a_message_counts_once_with_its_rounds_weight(newest, expected):
    timetable, counted = pair(0.5, 0.0, 0.25), [0]
    found = [timetable.count(t, [None if sent is None else t - sent], counted)[0] for t, sent in enumerate(newest)]
    assert found == expected


def test_a_second_step_in_a_round_mixes_nothing_again():
    timetable, counted = pair(0.5, 0.25), [0]
    assert [timetable.count(1, [0], counted)[0] for _ in range(2)] == [0.25, 0.0]


def test_messages_that_meet_add_up_to_at_most_one():
    timetable = Timetable(one_peer(8), 0, [1, 2, 4, 6, 7], max_age=30)
    assert timetable.count(1, [None, None, None, 0, 1], [0] * 5).tolist() == [0, 0, 0, 0.5, 0.5]
    assert timetable.count(2, [None, None, 0, 1, 2], [0] * 5) == pytest.approx([0, 0, 1 / 3, 1 / 3, 1 / 3])


def test_the_receivers_of_skipped_rounds_get_the_message():
    timetable = Timetable(one_peer(8), 0, [1, 2, 4, 6, 7], max_age=30)
    assert [timetable.targets(*rounds) for rounds in ((4, 4), (5, 6), (0, 10**9))] == [[1], [0, 2], [0, 1, 2]]


def test_the_next_round_of_a_neighbour_follows_the_period():
    timetable = pair(0.0, 0.5, 0.0, 0.0)
    assert [timetable.next_due(0, after) for after in (-1, 0, 1, 4, 5, math.inf)] == [1, 1, 5, 5, 9, math.inf]


@pytest.mark.parametrize(("own_weight", "n_muted"), [(0.5, 20), (-0.5, 20), (0.0, 1)])
def test_a_woken_rank_is_muted_whatever_its_own_weight(own_weight, n_muted):
    comeback = Comeback(own_weight)
    assert sum(comeback.step(round_) for round_ in range(100, 130)) == n_muted
