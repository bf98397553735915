"""The bounded past for late ranks, and the states with which they go on, on the simulated network."""

import gc
import sys
from collections import deque
from dataclasses import dataclass, replace
from functools import partial
from unittest import mock

import numpy as np
import pytest
from mixed_ranks import Solving, SolvingInRounds, solve
from network import FOR_EVER, LONG_S, Schedule, Stop
from small_problems import PROBLEMS
from sum_runs import ChoicesInRounds, SumRun, Totals

from goco_mpi.exact_sums.rules import catching_up
from goco_mpi.linear.solvers.solver import minimize
from goco_mpi.linear.solvers.state import Ending, SolverState, Watch
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.sums import Computation, Share, Sum, Team, agreed
from goco_mpi.record.recorders import Snapshots

LENGTH = 2400


@pytest.fixture(autouse=True)
def entered(monkeypatch):
    """Keep only three sums, and return the calls with which ranks have gone on from the state of another one."""
    monkeypatch.setattr(catching_up, "KEPT_BYTES", 0)
    monkeypatch.setattr(catching_up, "MIN_KEPT_SUMS", 3)
    with mock.patch.object(Computation, "enter", autospec=True, side_effect=Computation.enter) as enter:
        yield enter.call_args_list


def held_bytes(rules):
    """Return the memory of the arrays and containers that the rules of a rank hold."""
    seen, todo = {}, [rules]
    while todo:
        if id(one := todo.pop()) not in seen:
            seen[id(one)] = one.nbytes if isinstance(one, np.ndarray) else sys.getsizeof(one)
            if isinstance(one, dict | list | tuple | set | deque) or type(one).__module__.startswith("goco_mpi"):
                todo += gc.get_referents(one)
    return sum(seen.values())


@dataclass(eq=False, kw_only=True)
class Counting(SolverState):
    """A solver whose iterations choose a long vector, and add up ones. Its tolerance is their number."""

    count: float = 0.0

    def iterate(self, problem, tolerance):
        own, is_sliced = problem[0], problem[1] and (yield Team()).n_parts > 1
        yield from agreed(np.full(LENGTH, own))
        total = yield Sum("ones", lambda piece: np.ones(LENGTH), is_sliced=is_sliced)
        if is_sliced:
            total = np.concatenate((yield Share("parts", total)))
        ending = Ending(converged=True) if self.n_passes + 1 == tolerance else None
        return Counting(count=self.count + total.mean(), n_passes=self.n_passes + 1, ending=ending)

    def params(self):
        return np.array([self.count])


class Counts(SumRun):
    """Fits that count. ``sizes`` has the memory of each rank after the numbers of sums that are ``measured``."""

    def __init__(self, schedule, mixed, sliced, n_sums, n_fits=1, n_groups=0, measured=()):
        super().__init__(schedule, PieceHolders(2 * schedule.n_ranks, schedule.n_ranks, n_groups=n_groups))
        self.mixed, self.sliced, self.n_sums, self.n_fits = mixed, sliced, n_sums, n_fits
        self.sizes = {number: {} for number in measured}

    def program(self, rank):
        algorithm = partial(minimize, (1.0 * self.mixed * rank.number, self.sliced), tolerance=self.n_sums)
        for _ in range(self.n_fits):
            yield from self.compute(rank, Computation("count", algorithm, Counting()))

    def piece_s(self, rank):
        if (sizes := self.sizes.get(rank.rules.sums.n_sums)) is not None and rank.number not in sizes:
            sizes[rank.number] = held_bytes(rank.rules)
        return super().piece_s(rank)

    def check_results(self):
        expected = [self.n_sums * self.holders.n_pieces] * self.n_fits
        assert self.error or all([one.params[0] for one in rank.results] == expected for rank in self.living)


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("n_ranks", "frozen", "mixed", "sliced", "n_fits"),
    [(2, 0, False, False, 1), (3, 0, True, False, 1), (4, 1, False, True, 1), (6, 5, True, True, 6)],
)
def test_memory_does_not_grow_beside_a_frozen_rank(n_ranks, frozen, mixed, sliced, n_fits):
    schedule = Schedule(n_ranks, (Stop(frozen, LONG_S, at_s=0.01),))
    early, late = Counts(schedule, mixed, sliced, 60 // n_fits, n_fits, measured=(17, 57)).run().check().sizes.values()
    assert len(late) >= n_ranks - 1
    assert all(late[rank] - early[rank] < 3 * 8 * LENGTH for rank in late)


def test_nothing_is_kept_for_a_rank_that_is_left_out():
    class LeavingOut(Totals):
        def program(self, rank):
            yield from super().program(rank)
            before = held_bytes(rank.rules)
            rank.rules.ranks_failed([2])
            sizes.append((before, held_bytes(rank.rules)))

    sizes, schedule = [], Schedule(3, (Stop(2, FOR_EVER, at_s=0.0),), notice_s=(LONG_S,))
    LeavingOut(schedule, PieceHolders(3, 3), 30, length=LENGTH).run()
    assert [(before > 30 * 8 * LENGTH, after < 8 * 8 * LENGTH) for before, after in sizes] == [(True, True)] * 2


def test_plain_sums_are_kept_however_late_a_rank_is():
    run = Totals(Schedule(3, (Stop(2, LONG_S, at_s=0.0),)), PieceHolders(3, 3), 30).run().check()
    assert len(run.ranks[2].results) == 30


def bits(problem, ranks):
    if ranks[0].rounds is not None:
        return max((rank.rounds for rank in ranks), key=lambda rounds: rounds.merit()).params.tobytes()
    return [np.asarray(part).tobytes() for part in problem.numbers(ranks[0].results[0])]


@pytest.mark.medium
@pytest.mark.variants(2)
@pytest.mark.parametrize(
    ("name", "kind", "mixed"),
    [
        ("wide", SolvingInRounds, False),
        ("in slices", SolvingInRounds, False),
        ("in slices", Solving, True),
        ("path in slices", Solving, False),
        ("refit in slices", Solving, False),
        ("l1, orthants", Solving, False),
    ],
)
def test_a_woken_rank_replaces_one_that_freezes_later(name, kind, mixed, entered):
    problem = PROBLEMS[name](0)
    calm = solve([PROBLEMS[name](0)], 4, mixed, kind=kind)
    end_s = calm[0].ended_s[0]
    stops = [Stop(0, 0.8 * end_s, at_s=0.1 * end_s), Stop(1, LONG_S, at_s=0.8 * end_s)]
    ranks = solve([problem], 4, mixed, stops, kind=kind)
    assert not entered[0].args[1].is_end
    assert [rank.number for rank in ranks if rank.ended_s[0] >= LONG_S] == [1]
    assert ranks[0].rules.is_mixed == mixed
    assert mixed or bits(problem, ranks) == bits(problem, calm)


@pytest.mark.medium
def test_a_lost_slice_takes_all_back_to_a_whole_state():
    problem = PROBLEMS["in slices"](0)
    ranks = solve([problem], 4, stops=[Stop(0, 1.0, at_s=0.02), Stop(2, FOR_EVER, at_s=0.07)])
    assert ranks[0].rules.is_mixed


def test_a_rank_that_skips_rounds_records_the_right_ones():
    class Recording(SolvingInRounds):
        n_rounds = 14

        def observers(self, rank):
            rank.snapshots = Snapshots(every=4, keeps_params=False)
            return [rank.snapshots]

        def check_results(self):
            assert self.error is None

    late, timely, _ = solve([PROBLEMS["wide"](0)], 3, stops=[Stop(0, LONG_S, at_s=0.0)], kind=Recording)
    assert (late.rounds.round, late.results) == (14, timely.results)
    assert (late.snapshots.rounds, timely.snapshots.rounds) == ([0], [0, 4, 8, 12])
    np.testing.assert_equal(late.rounds.losses, timely.rounds.losses)


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("n_ranks", "ranks", "length", "options"),
    [
        (2, "equal", "short", {}),
        (3, "mixed", "short", {}),
        (3, "equal", "divided", {"copies": 1}),
        (4, "equal", "sliced", {}),
        (6, "equal", "short", {"n_groups": 2}),
    ],
)
def test_the_first_rank_at_the_end_may_freeze(n_ranks, ranks, length, options):
    def delay(sender, receiver, message):
        """Let rank 0 have each total first."""
        return 0.02 * (0 not in (sender, receiver))

    calm = Schedule(n_ranks, slowness=dict.fromkeys(range(1, n_ranks), 30.0), withheld=0.5, delay=delay)
    n_sent = ChoicesInRounds(calm, ranks, length, **options).run().ranks[0].transport.n_sent
    for n_sends in range(max(n_sent - 3 * n_ranks, 1), n_sent + 1):
        run = ChoicesInRounds(replace(calm, stops=(Stop(0, LONG_S, n_sends),)), ranks, length, **options).run().check()
        ends = [(rank.rounds.stop_reason, rank.results) for rank in run.ranks[1:]]
        assert ("tolerance", [run.newest.params.tolist()]) in ends


def test_a_late_one_of_two_ranks_skips_to_the_end(monkeypatch):
    monkeypatch.setattr(catching_up, "KEPT_BYTES", 1 << 30)
    timely, late = solve([PROBLEMS["wide"](0)], 2, stops=[Stop(1, LONG_S, at_s=0.0)], kind=SolvingInRounds)
    assert (late.results, late.rounds.round) == (timely.results, timely.rounds.round)
    assert late.rounds.counts.rounds <= 3 < timely.rounds.counts.rounds


def test_a_woken_rank_enters_the_solver_of_the_right_target(entered):
    def algorithm(states):
        """Stop each of two solvers after ten sums."""
        states = list(states)

        def observe(target, state):
            states[target] = state
            return tuple(states)

        for target in range(2):
            yield from minimize((0.0, False), states[target], 1000, 9, Watch(partial(observe, target)))
        return [state.count for state in states]

    run = SumRun(Schedule(3, (Stop(0, 0.04, at_s=0.0), Stop(1, LONG_S, at_s=0.04))), PieceHolders(3, 3))
    run.program = lambda rank: run.compute(rank, Computation("targets", algorithm, (Counting(), Counting(count=0.5))))
    assert [(rank.results, rank.rules.is_mixed) for rank in run.run().ranks] == [([[30.0, 30.5]], False)] * 3
    assert entered[0].args[1].n_sums > 10
