"""The decision whether to compute the pieces of another rank, and the end of the rounds beside a late one."""

import numpy as np
import pytest
from network import LONG_S, Schedule, Stop
from sum_runs import Choices, ChoicesInRounds, Totals

from goco_mpi.exact_sums.rules.sum_messages import Kind
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.sums import Share, Sum

HALF = 4, 5, 6, 7


def run(slowness, n_rounds, first_use=1.0, piece_s=1e-3, step_s=0.0, late=()):
    """Return checked sums of 8 ranks with 7 pieces each. The first one takes ``first_use`` times as long."""

    def seconds(rank, round_, now):
        return piece_s * slowness(rank, round_) * (1.0 if round_ else first_use)

    class WithSteps(Totals):
        def drive(self, rank, *arguments):
            total = yield from super().drive(rank, *arguments)
            yield from self._work(rank, step_s * slowness(rank.number, len(rank.results) + 1), lambda: True)
            return total

    script = WithSteps(Schedule(8), PieceHolders(56, 8), n_rounds, seconds, thread=True)
    for rank in script.ranks:
        rank.rules.sums.stand_in.expect_new_rows()
        rank.rules.sums.expect_late(late)
    return script.run().check()


def rounds_with_copies(script):
    """Return the rounds in which any rank has computed a piece of another one."""
    found = set()
    for rank in script.ranks[:3]:  # which are never slow, and begin each round with all their own pieces
        is_own = np.isin(rank.computed, script.holders.own(rank.number))
        found.update((is_own.cumsum()[~is_own] // 7 - 1).tolist())
    return sorted(found)


@pytest.mark.parametrize(("first_use", "expected"), [(1.0, [2]), (8.0, [])])
def test_one_delay_prepares_no_costly_copy(first_use, expected):
    script = run(lambda rank, round_: 2.0 if (rank, round_) == (3, 2) else 1.0, 3, first_use)
    assert rounds_with_copies(script) == expected


@pytest.mark.parametrize(("slowness", "first"), [(2.2, 3), (4.0, 1), (10.0, 1)])
def test_a_copy_is_prepared_when_the_waits_add_up(slowness, first):
    """The first use is worth 0.3 * (8 - 1) passes. A slowness of 2.2 exceeds the usual 1.3 by 0.9 in each round."""
    script = run(lambda rank, round_: slowness if rank == 3 and round_ else 1.0, 6, 8.0)
    assert rounds_with_copies(script) == list(range(first, 6))


def test_a_prepared_copy_is_used_at_the_next_delay():
    script = run(lambda rank, round_: {0: 2.0, 7: 2.0}.get(round_, 1.0) if rank == 3 else 1.0, 8, 8.0)
    assert 6 not in rounds_with_copies(script) and 7 in rounds_with_copies(script)


def test_a_pause_in_the_first_sum_causes_no_long_wait():
    script = run(lambda rank, round_: 10.0 if (rank, round_) == (3, 1) else 1.0, 2, first_use=1000.0)
    assert rounds_with_copies(script) == [1]


def test_solvers_wait_before_the_first_use_of_copies():
    for kind in (Choices, ChoicesInRounds):
        script = kind(Schedule(4), "equal", "short")
        script.piece_s = lambda rank: 0.08 if not rank.rules.sums.n_sums else 0.022 if rank.number == 3 else 0.01
        assert not any(rank.rules.sums.n_standby for rank in script.run().check().ranks)


@pytest.mark.parametrize(
    ("slow", "slowness", "piece_s", "stands_in"),
    [((4,), 1.7, 1e-3, True), (HALF, 1.7, 1e-3, False), (HALF, 4.0, 1e-3, True), (HALF, 1.7, 1.0, True)],
)
def test_several_slow_ranks_are_awaited_if_messages_cost_more(slow, slowness, piece_s, stands_in):
    script = run(lambda rank, _: slowness if rank in slow else 1.0, 4, piece_s=piece_s)
    assert (3 in rounds_with_copies(script)) == stands_in


@pytest.mark.parametrize(("slow", "slowness", "expected"), [((4,), 1.2, []), ((4,), 1.7, [1]), (HALF, 1.7, [])])
def test_slow_ranks_get_time_for_the_step_of_the_solver(slow, slowness, expected):
    script = run(lambda rank, round_: slowness if rank in slow and round_ else 1.0, 2, step_s=0.04)
    assert rounds_with_copies(script) == expected


def test_ranks_that_are_only_mildly_slow_again_are_awaited():
    script = run(lambda rank, round_: (4.0 if round_ < 3 else 1.7) if rank in HALF else 1.0, 10)
    assert rounds_with_copies(script) == [0, 1, 2, 3]


@pytest.mark.parametrize(("n_late", "n_timely", "is_late"), [(1, 1, False), (6, 2, True), (6, 3, False)])
def test_a_rank_that_was_often_late_is_doubted_longer(n_late, n_timely, is_late):
    script = run(lambda rank, round_: 3.0 if rank == 3 and round_ < n_late else 1.0, n_late + n_timely)
    assert (3 in script.ranks[0].rules.sums.late) == is_late


def test_abandoned_pieces_do_not_count_in_a_ranks_speed():
    sums = run(lambda rank, _: 3.0 if rank == 3 else 1.0, 3).ranks[3].rules.sums
    assert [seconds for _, seconds in sums.piece_times] == pytest.approx([3e-3] * 3)


def test_a_rank_that_is_expected_late_gets_no_time():
    script = run(lambda rank, round_: 1.25 if (rank, round_) == (3, 0) else 1.0, 4, late=[3])
    assert 0 in rounds_with_copies(script) and 3 not in rounds_with_copies(script)


@pytest.mark.parametrize("late", [0, 3])
@pytest.mark.parametrize("stops_run", [False, True])
def test_the_end_sends_no_old_rounds_to_a_late_rank(late, stops_run):
    kinds = []

    def note(sender, receiver, message):
        if receiver == late and script.network.now >= LONG_S and not message.answers:
            kinds.append(Kind(message.kind))
        return 0.0

    class InSlices(ChoicesInRounds):
        def _algorithm(self, number, found):
            yield Sum("first", lambda piece: np.ones(1))  # a run knows its team only after that
            return (yield from super()._algorithm(number, found))

    schedule = Schedule(4, (Stop(late, LONG_S, at_s=0.0),), delay=note)
    script = InSlices(schedule, "equal", "sliced", n_steps=10)
    if stops_run:
        script.before_round = lambda rank: rank.round == 8 and rank.stop("signal")
    script.run()
    assert Kind.END in kinds and not {Kind.SHARE, Kind.SUM, Kind.PIECE}.intersection(kinds)


def test_a_silent_member_of_a_team_is_awaited_once_per_step():
    asked = []

    def note(sender, receiver, message):
        if (sender, receiver, message.kind) == (3, 0, Kind.SHARE_REQUEST):
            asked.append(message.number)
        return 0.0

    class OneStep(Choices):
        def _algorithm(self, number, found):
            for step in range(self.n_steps):
                assert np.concatenate((yield Share("numbers", np.full(1, float(step))))).tolist() == [step, step]
            return tuple(range(self.n_steps))

    OneStep(Schedule(4, (Stop(2, LONG_S, at_s=0.0),), delay=note), "equal", "sliced", n_steps=20).run().check()
    assert asked == [0]
