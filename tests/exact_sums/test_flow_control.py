"""Programs beside a late rank on the simulated network: what the others keep for it, and when they wait."""

from functools import partial

import numpy as np
import pytest
from network import FOR_EVER, LONG_S, Schedule, Stop
from sum_runs import SumRun

from goco_mpi.exact_sums.rules import agreement, flow_control
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.sums import Computation, Sum

LENGTH, WINDOW_CALLS, N_CALLS = 20_000, 5, 40
CALLS = "total", "agree", "run"


@pytest.fixture(autouse=True)
def short_windows(monkeypatch):
    monkeypatch.setattr(flow_control, "WINDOW_BYTES", WINDOW_CALLS * 8 * LENGTH)
    monkeypatch.setattr(agreement, "REPORT_BYTES", 8 * LENGTH)


def term(call, piece):
    return np.full(LENGTH, float(call + piece))


def one_sum(call):
    return (yield Sum("one", partial(term, call)))


class Program(SumRun):
    """Ranks that make the same calls. One that is in ``last_calls`` leaves early."""

    def __init__(self, schedule, calls, last_calls=None, n_groups=0):
        super().__init__(schedule, PieceHolders(2 * schedule.n_ranks, schedule.n_ranks, n_groups=n_groups))
        self.calls, self.last_calls, self.most_kept, self.waited_before = calls, last_calls or {}, 0, {}

    def program(self, rank):
        rules = rank.rules
        for call, kind in enumerate(self.calls[: self.last_calls.get(rank.number)]):
            began_s = self.network.now
            yield from self.drive(rank, rules.flow.begin_call(), None)
            if self.network.now - began_s > LONG_S / 2:
                self.waited_before[rank.number] = call
            if kind == "total":
                found = yield from self.drive(rank, rules.total(), partial(term, call))
            elif kind == "agree":  # the values differ in length
                own = np.full(LENGTH * (1 + rank.number % 3), self.expected(call))
                found = yield from self.drive(rank, rules.agree("value", own), None)
            else:
                computation = Computation("fit", partial(one_sum, call))
                yield from self.drive(rank, rules.run(computation), computation.term)
                found = computation.result()
            assert (found == self.expected(call)).all()
            self.note_result(rank, len(found))
            choices = [one for one in rules.agreement._choices.values() if one.chosen is not None]
            self.most_kept = max(self.most_kept, len(rules.sums._totals) + len(choices))

    def expected(self, call):
        return float(sum(range(call, call + self.holders.n_pieces)))


@pytest.mark.parametrize("kind", CALLS)
@pytest.mark.parametrize(("n_ranks", "frozen"), [(2, 1), (4, 0), pytest.param(8, 6, marks=pytest.mark.medium)])
def test_all_ranks_wait_before_one_call_for_a_frozen_rank(kind, n_ranks, frozen):
    run = Program(Schedule(n_ranks, (Stop(frozen, LONG_S, at_s=0.0),)), [kind] * N_CALLS).run()
    assert run.error is None
    assert all(rank.results == run.ranks[0].results and len(rank.results) == N_CALLS for rank in run.ranks)
    assert run.most_kept <= 2 * WINDOW_CALLS + 2
    assert run.waited_before.keys() == set(range(n_ranks)) - {frozen}
    assert len(set(run.waited_before.values())) == 1


@pytest.mark.parametrize("kind", CALLS)
def test_no_rank_waits_within_two_windows(kind):
    run = Program(Schedule(4, (Stop(1, LONG_S, at_s=0.0),)), [kind] * 2 * flow_control.MIN_WINDOW_CALLS).run()
    assert [rank.number for rank in run.ranks if rank.ended_s[-1] >= LONG_S] == [1]


@pytest.mark.parametrize("last_call", [0, 7])
def test_no_rank_waits_for_one_that_has_left(last_call):
    run = Program(Schedule(4), ["total"] * N_CALLS, {2: last_call}).run()
    assert [len(rank.results) for rank in run.ranks] == [N_CALLS, N_CALLS, last_call, N_CALLS]


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(8))
def test_random_programs_end_beside_slow_frozen_and_failed_ranks(seed):
    rng = np.random.default_rng(seed)
    n_ranks = int(rng.integers(4, 11))
    slow, frozen, other = rng.permutation(n_ranks)[:3].tolist()
    stops = (
        Stop(frozen, LONG_S, at_s=rng.uniform(0.0, 0.1)),
        Stop(other, FOR_EVER if seed % 2 else 0.3, at_s=rng.uniform(0.0, 0.1)),
    )
    schedule = Schedule(n_ranks, stops, {slow: 10.0}, seed, withheld=0.5)
    run = Program(
        schedule, rng.choice(CALLS[:2] if seed < 4 else CALLS[1:], N_CALLS).tolist(), n_groups=2 * (n_ranks >= 8)
    ).run()
    assert run.error is None
    assert all(rank.results == run.living[0].results and len(rank.results) == N_CALLS for rank in run.living)
    assert run.most_kept <= 2 * WINDOW_CALLS + 4
