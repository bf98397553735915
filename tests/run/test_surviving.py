"""Runs in which some ranks leave by a script, as if they had failed. The others are compared with the simulator.

Tests with real failures are in tests/cluster. Here a rank leaves its rounds, and the others notice it in scripted
rounds, with any MPI.
"""

import contextlib
import math
import time
from typing import Any

import numpy as np
import pytest
from experiment_tables import changed
from mpi4py import MPI
from scripted_failures import FailureScript, run, script, stacked_step

from goco_mpi.config.layout import Layout, lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.core.exchange.gossip_exchange import GossipExchange, GossipOptions
from goco_mpi.core.gradient_work import GradientWork
from goco_mpi.core.local_objective import LocalObjective
from goco_mpi.core.rounds import RankRounds, Worker
from goco_mpi.data.problem import load_problem
from goco_mpi.mpi.membership import presence
from goco_mpi.mpi.process.polling import wait
from goco_mpi.mpi.session import Session
from goco_mpi.protocol.deadline import Deadline
from goco_mpi.protocol.observer import Observer
from goco_mpi.record.outcome import Outcome
from goco_mpi.run import setup, training
from goco_mpi.run.gossip import gossip_connection
from goco_mpi.run.gossip.gossip_engine import GossipFailureHandler
from goco_mpi.run.gossip.gossip_transport import FaultTolerantTransport
from goco_mpi.run.stop_conditions import StopConditions

INF = math.inf


class LeftError(Exception):
    """A rank has left, as if it had failed."""


class FailingRank(Observer):
    """Lets this rank leave, or notice that others have failed, in scripted rounds."""

    def __init__(self, failures: FailureScript, rank: int) -> None:
        self._leaves_in, self._noticed_in = failures.fails_in.get(rank), failures.noticed[rank]
        self._round = -1
        self._known: set[int] = set()

    def before_round(self, rank: RankRounds) -> None:
        if rank.round == self._leaves_in:
            raise LeftError
        self._round = rank.round

    def update(self) -> list[int]:
        """Return the ranks that have failed since the last call, by the script instead of MPI."""
        new = sorted({int(k) for k in np.flatnonzero(self._noticed_in <= self._round)} - self._known)
        self._known.update(new)
        return new


def train_with_failures(raw: dict, failures: FailureScript, monkeypatch: pytest.MonkeyPatch) -> Outcome | None:
    """Train on all ranks, of which some leave; return the outcome on the first remaining rank. Collective."""
    living = [rank for rank in range(MPI.COMM_WORLD.size) if rank not in failures.fails_in]
    observer = FailingRank(failures, MPI.COMM_WORLD.rank)

    class ScriptedTransport(FaultTolerantTransport):
        def __init__(self, *arguments: Any, **options: Any) -> None:
            super().__init__(*arguments, **options)
            self._failed_ranks = observer

        def close(self, *arguments: Any) -> None:
            with presence.lock:
                session.members.presence.rules.lose(failed=failures.fails_in)
            super().close(*arguments)

    def shrink_by_script(missing: object) -> None:
        session.members._use(session.comm.plain.Create_group(session.comm.plain.Get_group().Incl(living)))

    monkeypatch.setattr(gossip_connection, "FaultTolerantTransport", ScriptedTransport)
    session = Session()
    session.fault_tolerant, session.members._shrink, outcome = True, shrink_by_script, None
    try:
        outcome = training.train_experiment(session, parse_config(raw), setup.Control([observer]))
    except LeftError:
        assert session.rank in failures.fails_in
    session.members.presence.close()
    wait(MPI.COMM_WORLD.Ibarrier())
    with presence.lock, contextlib.suppress(ValueError):
        presence.presences.remove(session.members.presence)
    return outcome


def experiment(**tables: Any) -> dict:
    raw = {
        "seed": 3,
        "rounds": 25,
        "data": {"source": "breast_cancer", "partition": "by_label", "shards": 12, "standardize": True},
        "model": {"kind": "logistic", "l2": 1e-2},
        "topology": {"kind": "exponential"},
        "placement": {"replication": 3},
        "method": {"late_gradients": "wait", "weights": "equal", "learning_rate": 0.05},
        "record": {"every": 5},
    }
    return changed(raw, **tables)


def noticed_one_by_one(layout: Layout, fails_in: dict[int, int]) -> FailureScript:
    """Return failures that the neighbours notice at once, and the other ranks up to three rounds later."""
    failures = script(layout.n_workers, fails_in)
    for k, round_ in fails_in.items():
        for i in set(range(layout.n_workers)) - {k, *layout.topology.neighbors(k)}:
            failures.noticed[i, k] = round_ + 1 + (i + k) % 3
    return failures


METHODS = [
    {"kind": "push_pull"},
    {"kind": "exact_diffusion"},
    {"kind": "goco"},
    {"kind": "push_sum"},
]


@pytest.mark.mpi(min_size=4)
@pytest.mark.parametrize("method", METHODS, ids=lambda method: method["kind"])
def test_a_run_with_failures_ends_in_the_simulators_parameters(
    method: dict, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    size = MPI.COMM_WORLD.size
    raw = experiment(method=method)
    layout = lay_out(parse_config(raw), size)
    fails_in = {0: 6, 2: 11} if size >= 6 else {0: 6}
    failures = noticed_one_by_one(layout, fails_in)
    outcome = train_with_failures(raw, failures, monkeypatch)
    if outcome is None:
        return
    problem = load_problem(layout.config)
    local_objectives = [problem.local_objective(layout, worker) for worker in range(size)]
    living = [rank for rank in range(size) if rank not in fails_in]
    expected = run(stacked_step(layout, problem.objective.n_params, failures), local_objectives, 0.05, 25)[living]
    np.testing.assert_allclose(outcome.stacked_params, expected, rtol=1e-12, atol=1e-14)
    assert np.abs(expected).max() > 1e-3
    loss = problem.objective.loss(expected.mean(axis=0), problem.pooled_rows())
    assert outcome.history[-1]["loss"] == pytest.approx(loss, rel=1e-10)
    assert [failure.rank for failure in outcome.failures] == sorted(fails_in)
    for failure in outcome.failures:
        assert failure.noticed == {i: int(failures.noticed[i, failure.rank]) for i in living}
    assert (outcome.stopped_by, outcome.lost, outcome.events) == ("rounds", None, None)
    printed = capfd.readouterr().err
    assert f"the run continues with {size - len(fails_in)} of {size} ranks" in printed


@pytest.mark.mpi(min_size=4)
@pytest.mark.parametrize("choice", ["stop", "continue"])
def test_on_lost_shard_decides_whether_the_run_stops(
    choice: str, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    size = MPI.COMM_WORLD.size
    raw = experiment(method={"kind": "push_pull"}, placement={"replication": 1}, stop={"on_lost_shard": choice})
    layout = lay_out(parse_config(raw), size)
    outcome = train_with_failures(raw, script(size, {1: 6}), monkeypatch)
    if outcome is None:
        return
    sizes = [len(rows) for rows in load_problem(layout.config).shards]
    lost = layout.placement.shards_of(1)
    rows = sum(sizes[k] for k in lost)
    assert outcome.lost is not None
    assert outcome.lost.endswith(f"({rows} of {sum(sizes)} rows)")
    assert [int(word) for word in outcome.lost.replace(",", "").split("(")[0].split() if word.isdigit()] == lost
    assert outcome.stopped_by == ("lost_shard" if choice == "stop" else "rounds")
    assert (outcome.history[-1]["round"] < 25) == (choice == "stop")
    assert f"{outcome.lost} lost" in capfd.readouterr().err


@pytest.mark.mpi(min_size=4)
def test_a_disconnected_graph_stops_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    size = MPI.COMM_WORLD.size
    raw = experiment(method={"kind": "push_pull"}, topology={"kind": "star"})
    outcome = train_with_failures(raw, script(size, {0: 6}), monkeypatch)
    if outcome is not None:
        assert (outcome.stopped_by, outcome.lost) == ("disconnected", None)


@pytest.mark.mpi(min_size=4)
def test_the_target_loss_counts_only_losses_since_the_last_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(StopConditions, "check_every", 2)
    size = MPI.COMM_WORLD.size
    raw = experiment(method={"kind": "push_pull"}, stop={"target_loss": 0.25})
    raw["rounds"] = 400
    outcome = train_with_failures(raw, noticed_one_by_one(lay_out(parse_config(raw), size), {1: 6}), monkeypatch)
    if outcome is not None:
        assert outcome.stopped_by == "target_loss"
        assert 0.2 < outcome.history[-1]["loss"] < 0.26


@pytest.mark.mpi(min_size=1)
def test_without_fault_tolerance_an_action_runs_once() -> None:
    with Session() as session:
        assert not session.fault_tolerant
        seen: list[int] = []
        assert session.together(lambda: seen.append(1) or "done") == "done"
        assert seen == [1]


def rank_alone(layout: Layout, local: LocalObjective) -> RankRounds:
    """Return rank 0 of a layout with an exchange that has no neighbours."""
    exchange = GossipExchange(0, [], local.n_params, GossipOptions(Deadline(INF, 1.0)), time.perf_counter)
    context = layout.context(0, local)
    gradients = GradientWork(0, local, layout.stragglers, "wait")
    worker = Worker(layout.method, context, layout.mixing(0), gradients, lambda round_: 0.1, Deadline(INF, 1.0))
    state = layout.method.start(np.zeros(local.n_params), context)
    return RankRounds(worker, state, exchange, 25, [], time.perf_counter)


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("learning_rate", [None, 0.1])
def test_only_automatic_learning_rates_decrease_when_weights_grow(learning_rate: float | None) -> None:
    layout = lay_out(parse_config(experiment(method={"learning_rate": learning_rate})), 6)
    local = load_problem(layout.config).local_objective(layout, 0)
    rank, handler = rank_alone(layout, local), GossipFailureHandler(layout, local)
    rank.round = 7
    handler.before_send(rank)
    assert (handler.noticed, rank.encoding, rank.step_scale) == ({}, None, 1.0)
    rank.exchange.ranks_failed([2])
    handler.before_send(rank)
    assert handler.noticed == {2: 7}
    assert rank.stop_reason is None
    assert rank.encoding is not None
    assert rank.encoding.weights.sum() > local.weights.sum() * 5 / 6
    assert (rank.step_scale < 1.0) == (learning_rate is None)
