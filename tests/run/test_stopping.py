"""Runs that stop before their last round, on all ranks by the decision of one."""

import math
from typing import Any

import networkx as nx
import numpy as np
import pytest
from experiment_tables import changed

from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import StopConfig, replace
from goco_mpi.core import topology
from goco_mpi.core.gradient_work import FinishedGradient
from goco_mpi.core.methods import Gradient
from goco_mpi.data.problem import load_problem
from goco_mpi.errors import InputError
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.stop.signals import StopSignals
from goco_mpi.mpi.stop.stop_requests import StopRequests
from goco_mpi.protocol.observed_rounds import LastRound
from goco_mpi.protocol.observer import CallAfterRound
from goco_mpi.record.outcome import Outcome
from goco_mpi.run.gossip.baseline_engines import AllreduceTransport
from goco_mpi.run.setup import Control
from goco_mpi.run.stop_conditions import StopConditions
from goco_mpi.run.training import train_experiment

INF = math.inf
GUARD_S = 60.0
"""Time limit for runs that would not stop after a mistake."""
TARGET = 0.12
"""Target of the test problem, whose loss is 0.69 at the start and 0.105 at the optimum."""


class Rank:
    """The attributes of a rank's rounds that the stop conditions use. A test sets them."""

    def __init__(self, total_loss: float = math.nan) -> None:
        self.exchange = self
        self.now = 0.0
        self.round = 0
        self.params = np.zeros(2)
        self.last = LastRound(step_size=0.1)
        self.n_failed = 0
        self.sum = total_loss
        self.n_rounds_of_neighbors = INF
        self.submitted: list[tuple[int, float]] = []
        self.reasons: list[str] = []

    @property
    def stop_reason(self) -> str | None:
        return self.reasons[0] if self.reasons else None

    def stop(self, reason: str) -> None:
        self.reasons.append(reason)

    def clock(self) -> float:
        return self.now

    def loss_part(self) -> float:
        return float(self.params.sum())

    def submit_loss(self) -> None:
        self.submitted.append((self.round, self.loss_part()))

    def total_loss(self) -> float:
        return self.sum

    def n_completed_rounds(self) -> float:
        return self.n_rounds_of_neighbors


class Watched:
    """A rank and its stop conditions, round by round."""

    def __init__(self, rank: Rank | None = None, every: int = 10, **config: Any) -> None:
        self.rank: Any = rank or Rank()
        self.conditions = StopConditions(StopConfig(**config))
        self.conditions.check_every = every
        self.conditions.start(self.rank)

    def end_round(self, following: int, params: np.ndarray, used_gradient: bool = True) -> None:
        """End a round; ``following`` is the next one."""
        self.rank.round, self.rank.params = following, params
        self.rank.last.gradient = FinishedGradient(Gradient(params, params), 0) if used_gradient else None
        self.conditions.after_round(self.rank)
        self.conditions.poll(self.rank)

    def descend(self, gradients: list[np.ndarray | None], step: float = 0.1) -> None:
        """Take one step per round with the given gradients; None is a round without a gradient."""
        params = np.zeros(2)
        for following, gradient in enumerate(gradients, 1):
            if gradient is not None:
                params = params - step * gradient
            self.end_round(following, params, gradient is not None)


def test_without_conditions_no_loss_is_sent_and_nothing_stops() -> None:
    watched = Watched(Rank(total_loss=-INF))
    for round_ in range(1, 50):
        watched.end_round(round_, np.zeros(2))
    assert (watched.rank.submitted, watched.rank.reasons) == ([], [])


def test_the_loss_is_sent_at_regular_intervals() -> None:
    watched = Watched(target_loss=1.0, every=4)
    rounds = [1, 2, 3, 4, 5, 6, 13, 13, 14, 16, 17, 30]  # with skipped rounds, and one round twice
    for round_ in rounds:
        watched.end_round(round_, np.full(2, float(round_)))
    assert watched.rank.submitted == [(1, 2.0), (5, 10.0), (13, 26.0), (17, 34.0), (30, 60.0)]
    assert watched.rank.reasons == []  # no other rank has sent a part


def test_the_loss_is_sent_again_when_a_rank_has_failed() -> None:
    watched = Watched(target_loss=1.0, every=100)
    for round_ in range(1, 6):
        watched.rank.n_failed = int(round_ >= 3)
        watched.end_round(round_, np.ones(2))
    assert watched.rank.submitted == [(1, 2.0), (3, 2.0)]


@pytest.mark.parametrize(("total", "stops"), [(math.nan, False), (1.0 + 1e-9, False), (1.0, True), (-3.0, True)])
def test_the_run_stops_when_the_total_loss_reaches_the_target(total: float, stops: bool) -> None:
    watched = Watched(target_loss=1.0)
    watched.end_round(1, np.zeros(2))
    assert watched.rank.reasons == []
    watched.rank.sum = total
    watched.end_round(2, np.zeros(2))
    assert watched.rank.reasons == (["target_loss"] if stops else [])


def test_no_condition_is_checked_after_a_stop() -> None:
    watched = Watched(target_loss=1.0, gradient_norm=1.0, time_limit_s=5.0, every=2)
    for round_ in range(1, 20):
        watched.end_round(round_, np.zeros(2))
    watched.rank.sum, watched.rank.now = 0.0, 10.0
    watched.end_round(20, np.zeros(2))
    assert watched.rank.reasons == ["gradient_norm"]


def test_the_time_limit_also_applies_during_a_gradient() -> None:
    rank: Any = Rank()
    rank.now = 1000.0
    conditions = StopConditions(StopConfig(time_limit_s=2.5))
    conditions.start(rank)
    for now, reasons in ((1000.0, []), (1002.4, []), (1002.5, ["time_limit_s"])):
        rank.now = now
        conditions.poll(rank)
        assert rank.reasons == reasons


class Probe(float):
    """A threshold that stores the compared value: Python calls the method of a subclass first."""

    def __new__(cls, value: float) -> Probe:
        probe = super().__new__(cls, value)
        probe.seen = []
        return probe

    seen: list[float]

    def __ge__(self, other: float) -> bool:
        self.seen.append(float(other))
        return super().__ge__(other)


def test_a_constant_gradient_is_measured_exactly() -> None:
    probe = Probe(1e-9)
    watched = Watched(gradient_norm=probe, every=5)
    watched.descend([np.array([3.0, 4.0])] * 40)
    np.testing.assert_allclose(probe.seen, [5.0] * 8, rtol=1e-12)
    assert watched.rank.reasons == []


@pytest.mark.parametrize(("threshold", "stops"), [(0.999, False), (1.001, True)])
def test_the_norm_is_compared_with_the_threshold(threshold: float, stops: bool) -> None:
    watched = Watched(gradient_norm=threshold, every=5)
    watched.descend([np.array([0.6, 0.8])] * 60)
    assert watched.rank.reasons == (["gradient_norm"] if stops else [])


def test_the_step_sizes_of_skipped_rounds_count() -> None:
    # The neighbours completed these rounds, and the parameters of this rank follow theirs.
    probe = Probe(1e-9)
    watched = Watched(gradient_norm=probe, every=6)
    gradient, step, params = np.array([2.0, 0.0]), 0.1, np.zeros(2)
    round_ = 0
    for following in (1, 4, 5, 5, 9, 10, 16, 17, 20):
        params = params - (following - round_) * step * gradient
        round_ = following
        watched.end_round(round_, params)
    np.testing.assert_allclose(probe.seen, [2.0] * len(probe.seen), rtol=1e-12)
    assert len(probe.seen) == 2  # in the rounds 9 and 16


def test_a_window_without_gradients_does_not_stop_the_run() -> None:
    watched = Watched(gradient_norm=1.0, every=5)
    watched.descend([None] * 100)
    assert watched.rank.reasons == []
    watched = Watched(gradient_norm=1.0, every=5)
    watched.descend([np.full(2, 0.1), *[None] * 60])
    assert watched.rank.reasons == []  # one window with a gradient is not enough


def test_stalled_neighbours_do_not_stop_the_run() -> None:
    watched = Watched(gradient_norm=1.0, every=5)
    watched.rank.n_rounds_of_neighbors = 4
    for round_ in range(1, 60):  # the parameters do not change
        watched.end_round(round_, np.zeros(2))
    assert watched.rank.reasons == []
    # Two windows in rounds of the slowest neighbour, the second a round longer.
    for rounds in range(5, 12):
        assert watched.rank.reasons == []
        watched.rank.n_rounds_of_neighbors = rounds
        watched.end_round(60 + rounds, np.zeros(2))
    assert watched.rank.reasons == ["gradient_norm"]


@pytest.mark.parametrize("every", [1, 2, 3, 4, 5, 10])
def test_oscillating_parameters_do_not_stop_the_run(every: int) -> None:
    # With too large a learning rate the parameters are the same after an even number of rounds, although the gradients
    # have norm 10. After an odd number of rounds they differ by one step.
    watched = Watched(gradient_norm=9.9 / (every + 1), every=every)
    watched.descend([np.array([10.0, 0.0]), np.array([-10.0, 0.0])] * 100)
    assert watched.rank.reasons == []


# Runs on MPI.


def experiment(size: int, **tables: Any) -> dict[str, Any]:
    """Return an experiment on equal shards, synchronous by default."""
    raw: dict[str, Any] = {
        "seed": 3,
        "rounds": 2000,
        "data": {"source": "breast_cancer", "partition": "iid", "shards": 8, "standardize": True},
        "model": {"kind": "logistic", "l2": 1e-2},
        "topology": {"kind": "ring"},
        "placement": {"replication": min(2, size)},
        "inject": {"kind": "bernoulli", "probability": 0.1},
        "record": {"every": 50},
        "method": {"gradient_deadline_s": INF, "message_deadline_s": INF, "preconditioned": False},
    }
    return changed(raw, **tables)


def graph(kind: str, size: int) -> dict[str, Any]:
    """Return the table of a topology; a line is defined by its edges."""
    if kind == "line":
        return {"kind": "edges", "edges": [[i, i + 1] for i in range(size - 1)]}
    return {"kind": kind}


def diameter(raw: dict[str, Any], size: int) -> int:
    """Return the number of rounds in which a request to stop reaches all ranks; 0 with an allreduce."""
    if raw.get("method", {}).get("kind") == "allreduce" or size == 1:
        return 0
    return int(nx.diameter(nx.Graph(list(lay_out(parse_config(raw), size).topology.edges))))


def run(session: Session, raw: dict[str, Any]) -> Outcome | None:
    outcome = train_experiment(session, parse_config(raw), Control())
    if outcome is not None:
        assert np.isfinite(outcome.stacked_params).all()
        assert outcome.wall_s is not None
        assert outcome.wall_s < GUARD_S
        if outcome.stopped_by != "rounds":
            assert all(row["rounds"] < raw["rounds"] for row in outcome.ranks)
            assert outcome.history[-1]["round"] < raw["rounds"]
    return outcome


KINDS = ["ring", "line", "star", "exponential", "allreduce"]


def tables_of(kind: str, size: int) -> dict[str, Any]:
    """Return the tables for a topology; skip the test if it does not exist for this number of ranks."""
    if kind == "allreduce":
        return {"method": {"kind": "allreduce"}}
    table = graph(kind, size)
    try:
        topology.build(table["kind"], size, **{key: value for key, value in table.items() if key != "kind"})
    except InputError:
        pytest.skip(f"{size} ranks form no {kind}")
    return {"topology": table}


CONDITIONS = {
    "target_loss": {"target_loss": TARGET},
    "gradient_norm": {"gradient_norm": 0.05},
    "time_limit_s": {"time_limit_s": 0.2},
}


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("reason", CONDITIONS)
def test_all_ranks_stop_and_the_outcome_has_the_reason(session: Session, reason: str, kind: str) -> None:
    tables = tables_of(kind, session.size)
    rounds = 10**6 if reason == "time_limit_s" else 2000
    raw = experiment(session.size, rounds=rounds, stop=CONDITIONS[reason], **tables)
    outcome = run(session, raw)
    if outcome is None:
        return
    assert outcome.stopped_by == reason
    rounds_of = [row["rounds"] for row in outcome.ranks]
    # No rank completes a round without all vectors. A rank that stops sends its last message instead.
    assert max(rounds_of) - min(rounds_of) <= diameter(raw, session.size)
    assert outcome.history[-1]["round"] == max(rounds_of)
    if reason == "target_loss":
        # The loss decreases by less than a tenth within the age of an estimate.
        assert 0.9 * TARGET <= outcome.history[-1]["loss"] <= 1.1 * TARGET
    if reason == "time_limit_s":
        assert outcome.wall_s is not None
        assert outcome.wall_s >= 0.2


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("kind", KINDS)
def test_unreachable_targets_do_not_stop_the_run(session: Session, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(StopConditions, "check_every", 3)
    tables = tables_of(kind, session.size)
    stop = {"target_loss": 0.1, "gradient_norm": 1e-9, "time_limit_s": 10 * GUARD_S}
    outcome = run(session, experiment(session.size, rounds=120, stop=stop, **tables))
    if outcome is not None:
        assert outcome.stopped_by == "rounds"
        assert [row["rounds"] for row in outcome.ranks] == [120] * session.size
        assert outcome.history[-1]["round"] == 120
        assert outcome.history[-1]["loss"] > 0.1


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("late", ["partial", "reuse"])
def test_other_policies_stop_as_well(session: Session, late: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(StopConditions, "check_every", 4)
    outcome = run(session, experiment(session.size, stop={"target_loss": TARGET}, method={"late_gradients": late}))
    if outcome is not None:
        assert outcome.stopped_by == "target_loss"
        assert 0.9 * TARGET <= outcome.history[-1]["loss"] <= 1.1 * TARGET


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize(
    ("kind", "culprit", "reason"),
    [
        ("ring", "last", "target_loss"),
        ("star", "first", "target_loss"),  # all messages pass through it
        ("star", "last", "gradient_norm"),
        ("line", "first", "gradient_norm"),
        ("exponential", "first", "target_loss"),
    ],
)
def test_a_rank_can_stop_during_a_long_gradient(session: Session, kind: str, culprit: str, reason: str) -> None:
    # The first gradient would last longer than the time limit. The rank sends messages during it.
    slow = 0 if culprit == "first" else session.size - 1
    tables = tables_of(kind, session.size)
    stragglers = {"kind": "slow", "ranks": [slow], "factor": 1e3 * GUARD_S, "work_s": 2e-3, "probability": 0.0}
    raw = experiment(
        session.size,
        stop=CONDITIONS[reason],
        inject=stragglers,
        **tables,
        method={"gradient_deadline_s": INF, "message_deadline_s": 5e-3},
    )
    outcome = run(session, raw)
    if outcome is not None:
        assert outcome.stopped_by == reason
        late = outcome.ranks[slow]
        assert (late["gradients"], late["late_gradients"]) == (0, 1)
        assert late["rounds"] > 0
        if reason == "target_loss":
            assert outcome.history[-1]["loss"] <= 1.1 * TARGET


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("method", ["goco", "allreduce"])
@pytest.mark.parametrize("reason", CONDITIONS)
def test_a_run_with_a_slow_rank_stops(session: Session, reason: str, method: str) -> None:
    stragglers = {"kind": "slow", "ranks": [session.size - 1], "factor": 5.0, "work_s": 1e-3, "probability": 0.0}
    raw = experiment(
        session.size,
        rounds=10**6 if reason == "time_limit_s" else 2000,
        stop=CONDITIONS[reason],
        inject=stragglers,
        method={"kind": method},
    )
    outcome = run(session, raw)
    if outcome is not None:
        assert outcome.stopped_by == reason
        if method == "allreduce":
            assert len({row["rounds"] for row in outcome.ranks}) == 1
        if reason == "target_loss":
            assert outcome.history[-1]["loss"] <= 1.1 * TARGET


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("method", ["goco", "allreduce"])
def test_the_time_limit_ends_an_endless_gradient(session: Session, method: str) -> None:
    raw = experiment(
        session.size,
        stop={"time_limit_s": 0.1},
        inject={"kind": "delays", "work_s": GUARD_S * 10, "probability": 0.0},
        method={"kind": method},
    )
    outcome = run(session, raw)
    if outcome is not None:
        assert outcome.stopped_by == "time_limit_s"
        for row in outcome.ranks:
            assert (row["rounds"], row["gradients"], row["late_gradients"]) == (0, 0, 1)


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize(("asked_in", "stopped_by"), [(7, "signal"), (20, "rounds")])
def test_a_stop_in_the_last_round_has_no_effect(session: Session, asked_in: int, stopped_by: str) -> None:
    signals = StopSignals()

    def callback(round_: int, params: np.ndarray) -> None:
        signals.received |= round_ == asked_in

    raw = experiment(session.size, rounds=20)
    control = Control([CallAfterRound(callback)], StopRequests(signals=signals))
    outcome = train_experiment(session, parse_config(raw), control)
    if outcome is not None:
        assert outcome.stopped_by == stopped_by
        assert [row["rounds"] for row in outcome.ranks] == [asked_in] * session.size


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("method", ["goco", "allreduce"])
def test_one_rank_can_stop_all(session: Session, method: str) -> None:
    last = session.size - 1

    def callback(round_: int, params: np.ndarray) -> None:
        if session.rank == last and round_ == 7:
            raise StopIteration

    raw = experiment(session.size, method={"kind": method})
    outcome = train_experiment(session, parse_config(raw), Control([CallAfterRound(callback)]))
    if outcome is not None:
        assert outcome.stopped_by == "callback"
        rounds_of = [row["rounds"] for row in outcome.ranks]
        if method == "allreduce":
            assert rounds_of == [7] * session.size  # no rank uses the reduction that reports it
        else:
            ring = range(session.size)
            assert rounds_of == [7 + min((last - i) % session.size, (i - last) % session.size) for i in ring]


def wait_for_reduction(transport: AllreduceTransport) -> None:
    until: float | None = transport.exchange.begin_wait(0)
    while until is not None:
        transport.progress(until)
        until = transport.exchange.still_waiting()


@pytest.mark.mpi(min_size=1)
def test_an_allreduce_needs_the_loss_of_all_ranks(session: Session) -> None:
    transport = AllreduceTransport(session.comm.plain, 3, poll_s=5e-5)
    exchange, last = transport.exchange, session.size - 1
    for round_, senders in enumerate(([], range(last + 1), [], [], range(last + 1), range(last))):
        assert not exchange.stopped
        exchange.send_buffer()[:] = 1.0
        if session.rank in senders:
            exchange.submit_loss(round_, 2.0 ** -(session.rank + round_))
        exchange.start_send(round_, round_)
        wait_for_reduction(transport)
        own, (mean,) = exchange.received(round_)
        assert (own == 1.0).all()
        assert mean.value is not None
        assert (mean.value == 1.0).all()  # the loss does not change the vector
        if len(senders) == session.size:
            assert exchange.total_loss() == sum(2.0 ** -(rank + round_) for rank in senders)
        else:
            assert math.isnan(exchange.total_loss())


@pytest.mark.mpi(min_size=2)
def test_all_ranks_leave_an_allreduce_together(session: Session) -> None:
    transport = AllreduceTransport(session.comm.plain, 3, poll_s=5e-5)
    exchange = transport.exchange
    if session.rank == 0:
        assert exchange.start_leaving()
    else:
        exchange.start_send(0, 0)
    wait_for_reduction(transport)
    assert exchange.peer_left and exchange.stopped
    assert not exchange.start_leaving()  # all ranks have left already: another reduction would hang


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("kind", ["ring", "exponential", "allreduce"])
def test_the_estimated_gradient_norm_is_that_at_the_mean(
    session: Session, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    tables = tables_of(kind, session.size)
    every, first, n_rounds = 40, 80, 400
    monkeypatch.setattr(StopConditions, "check_every", every)
    probe = Probe(1e-300)
    raw = experiment(session.size, rounds=n_rounds, stop={"gradient_norm": 1.0}, **tables)
    config = parse_config(raw)
    config = replace(config, stop=replace(config.stop, gradient_norm=probe))
    path: list[np.ndarray] = [np.zeros(0)]
    train_experiment(session, config, Control([CallAfterRound(lambda round_, params: path.append(params.copy()))]))
    assert len(path) == n_rounds + 1  # synchronous: no rank skipped a round
    assert len(probe.seen) == n_rounds // every
    paths = session.comm.gather(np.array(path[1:]))
    estimates = session.comm.gather(probe.seen)
    if paths is None or estimates is None:
        return
    problem = load_problem(config)
    mean, rows = np.mean(paths, axis=0), problem.pooled_rows()
    for window, start in enumerate(range(0, n_rounds, every)):
        if start < first:
            continue  # the gradient falls to a tenth within the first window
        # The gradient changes by some percent over the window: the value in its middle is the best estimate.
        true = float(np.linalg.norm(problem.objective.gradient(mean[start + every // 2 - 1], rows)))
        for mine in estimates:
            assert mine[window] == pytest.approx(true, rel=0.2)
