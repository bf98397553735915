"""Replay asynchronous runs from their events, to check that they followed the equations."""

import contextlib
import dataclasses
import math
import os
import signal
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from experiment_tables import changed
from whole_runs import MANY_ROUNDS, EndOnSlowRank

from goco_mpi.config.layout import lay_out
from goco_mpi.config.learning_rates import step_schedule
from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.methods import WorkerContext
from goco_mpi.core.methods.push_pull import PushPull, PushPullState
from goco_mpi.data.problem import load_problem
from goco_mpi.errors import InputError, RunError
from goco_mpi.mpi.session import Session
from goco_mpi.protocol.observer import CallAfterRound, Observer
from goco_mpi.record.events import NONE, Events
from goco_mpi.record.outcome import Outcome
from goco_mpi.record.run_directory import read_run, write_run
from goco_mpi.run.setup import Control
from goco_mpi.run.stop_conditions import StopConditions
from goco_mpi.run.training import train_experiment
from goco_mpi.simulate.replay_events import replay_gossip
from goco_mpi.simulate.replay_run import MAX_TOLERANCE, TOLERANCE, replay

INF = math.inf


def experiment(size: int, **tables: Any) -> RunConfig:
    raw: dict[str, Any] = {
        "seed": 7,
        "rounds": 60,
        "data": {"source": "breast_cancer", "partition": "by_label", "shards": 8, "standardize": True},
        "model": {"kind": "logistic", "l2": 1e-2},
        "topology": {"kind": "ring"},
        "placement": {"replication": min(2, size)},
        "inject": {"kind": "delays", "work_s": 5e-4},
        "record": {"every": 20},
        "method": {"decay_rounds": 100.0, "preconditioned": False},
    }
    return parse_config(changed(raw, **tables))


@contextlib.contextmanager
def recorded(config: RunConfig, outcome: Outcome) -> Iterator[Path]:
    """Write a temporary run directory."""
    with tempfile.TemporaryDirectory() as directory:
        out = Path(directory) / "run"
        write_run(out, config, {}, outcome, force=False)
        yield out


def differences(config: RunConfig, outcome: Outcome) -> np.ndarray:
    with recorded(config, outcome) as out:
        return replay(read_run(out)).differences


def run_and_replay(session: Session, config: RunConfig, observers: Sequence[Observer] = ()) -> Outcome | None:
    """Run, and check on rank 0 that the replay ends in the parameters of every rank."""
    outcome = train_experiment(session, config, Control(observers))
    if outcome is None:
        return None
    assert TOLERANCE == 1e-12
    found = differences(config, outcome)
    assert found.shape == (session.size,)
    assert (found <= TOLERANCE).all(), found
    # The comparison only means something if the parameters have changed.
    if any(row["gradients"] + row["partial_gradients"] for row in outcome.ranks):
        assert np.abs(outcome.stacked_params).max() > 1e-3
    assert outcome.events is not None
    for row, table in zip(outcome.ranks, outcome.events, strict=True):
        assert len(table) == row["rounds"] + 1  # and the last message
        used = row["gradients"] + row["partial_gradients"] + row["repeated"]
        # The last gradient of a run may be unused.
        assert used - 1 <= (table[:, 1] != NONE).sum() <= used
    return outcome


SLOW = {"kind": "slow", "ranks": [0], "factor": 10.0, "work_s": 1e-3}
DELAYS = {"kind": "delays", "probability": 0.2, "delay_s": 4e-3, "work_s": 5e-4}


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("late", ["drop", "partial", "reuse"])
@pytest.mark.parametrize("mixing", ["use_older", "skip"])
@pytest.mark.parametrize("stragglers", [SLOW, DELAYS], ids=["slow", "delays"])
def test_stragglers_under_every_policy_and_mixing_rule(
    session: Session, late: str, mixing: str, stragglers: dict[str, Any]
) -> None:
    method = {"late_gradients": late, "late_messages": mixing}
    config = experiment(session.size, rounds=MANY_ROUNDS, method=method, inject=stragglers)
    outcome = run_and_replay(session, config, [EndOnSlowRank(0, 60)])
    if outcome is not None and stragglers is SLOW and session.size > 1:
        slow = outcome.ranks[0]
        assert slow["rounds"] > slow["gradients"]  # the run was asynchronous
        if late == "reuse":
            assert slow["repeated"] > 0


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("late", ["drop", "partial", "reuse"])
@pytest.mark.parametrize(
    "deadline",
    [
        {"message_deadline_s": 0.0},
        {"gradient_deadline_s": 0.0},
        {"gradient_deadline_s": 0.0, "message_deadline_s": 0.0},
        {"gradient_deadline_s": 3e-3, "message_deadline_s": 1e-3},
    ],
    ids=["gossip 0", "compute 0", "both 0", "short"],
)
def test_short_deadlines_under_every_policy(session: Session, late: str, deadline: dict[str, float]) -> None:
    stragglers = {**SLOW, "work_s": 4e-4}
    config = experiment(session.size, method={"late_gradients": late, **deadline}, inject=stragglers)
    if session.size == 1 and late == "drop" and "gradient_deadline_s" in deadline:  # the only rank is always late
        with pytest.raises(InputError, match="Shard 0 would never be used"):
            run_and_replay(session, config)
        return
    outcome = run_and_replay(session, config)
    if outcome is not None and deadline.get("gradient_deadline_s") == 0.0 and late == "reuse":
        # With this policy a gradient continues after its deadline, so that some are finished.
        assert sum(row["gradients"] for row in outcome.ranks) > 0


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("stragglers", [SLOW, {**DELAYS, "message_loss": 0.7}], ids=["slow", "delays and lost links"])
@pytest.mark.parametrize(
    "method",
    [
        {"rates": "recent"},
        {"rates": "counted", "late_gradients": "partial"},
        {"kind": "push_sum", "rates": "recent", "weights": "own_rate"},
        {"rates": "live", "late_gradients": "reuse"},
    ],
    ids=lambda method: " ".join(method.values()),
)
def test_weights_by_observed_completion_rates(
    session: Session, method: dict[str, Any], stragglers: dict[str, Any]
) -> None:
    run_and_replay(session, experiment(session.size, method=method, inject=stragglers))


class Watched(PushPull):
    """Push-pull with access to the state of every worker."""

    def __init__(self) -> None:
        self.states: list[PushPullState] = []
        self.neighbors: list[tuple[int, ...]] = []
        self.worst = self.under_way = 0.0

    def start(self, params: np.ndarray, place: WorkerContext) -> PushPullState:
        self.states.append(super().start(params, place))
        self.neighbors.append(place.neighbors)
        return self.states[-1]

    def receive(self, state: PushPullState, *what: Any) -> None:
        super().receive(state, *what)
        tracked = sum(other.tracker for other in self.states)
        under_way = sum(other.inflow for other in self.states)
        for other, near in zip(self.states, self.neighbors, strict=True):
            under_way = under_way + sum(self.states[j].sigma - rho for j, rho in zip(near, other.rho, strict=True))
        memory = sum(other.memory for other in self.states)
        scale = max(np.abs(other.memory).max() for other in self.states)
        self.worst = max(self.worst, float(np.abs(tracked + under_way - memory).max() / scale))
        self.under_way = max(self.under_way, float(np.abs(under_way).max() / scale))


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("stragglers", [SLOW, {**DELAYS, "message_loss": 0.3}], ids=["slow", "delays and lost links"])
def test_push_pull_conserves_its_tracked_sum_in_every_step(session: Session, stragglers: dict[str, Any]) -> None:
    config = experiment(session.size, method={"kind": "push_pull", "learning_rate": 0.02}, inject=stragglers)
    outcome = train_experiment(session, config, Control())
    if outcome is None:
        return
    layout, problem, watched = lay_out(config, session.size), load_problem(config), Watched()
    assert outcome.events is not None
    found = replay_gossip(
        watched,
        [layout.context(rank, problem.local_objective(layout, rank)) for rank in range(session.size)],
        [layout.mixing(rank) for rank in range(session.size)],
        step_schedule(config, 1.0),
        [Events(table, len(layout.topology.neighbors(rank))) for rank, table in enumerate(outcome.events)],
        np.zeros(problem.objective.n_params),
    )
    # These are the steps of the run, and the sum was conserved after each of them.
    np.testing.assert_allclose(found, outcome.stacked_params, rtol=1e-12, atol=1e-14)
    assert watched.worst < 1e-12
    assert watched.under_way > 1e-3


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
def test_several_gossip_rounds_to_a_gradient(session: Session) -> None:
    config = experiment(
        session.size,
        method={"kind": "chebyshev", "gossip_rounds": 3},
        inject={**SLOW, "factor": 3.0},
    )
    run_and_replay(session, config)


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("method", [{"late_gradients": "wait"}, {"kind": "dgd"}, {"kind": "allreduce"}], ids=str)
def test_other_methods(session: Session, method: dict[str, Any]) -> None:
    run_and_replay(session, experiment(session.size, method=method, inject={**SLOW, "factor": 3.0}))


LEAST_SQUARES = {"data": {"source": "diabetes", "partition": "in_order"}, "model": {"kind": "least_squares"}}


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("problem", [{}, LEAST_SQUARES], ids=["logistic", "least squares"])
def test_an_allreduce_with_lbfgs(session: Session, problem: dict[str, Any]) -> None:
    method = {"kind": "allreduce", "solver": "lbfgs"}
    config = experiment(session.size, **problem, method=method, inject={**SLOW, "factor": 3.0})
    outcome = run_and_replay(session, config)
    if outcome is not None:
        for row in outcome.ranks:
            assert row["gradients"] == row["messages_sent"] == 60


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
def test_the_tolerance_of_a_replay_includes_grown_rounding_errors(session: Session) -> None:
    config = experiment(
        session.size,
        rounds=100,
        data={"source": "digits", "standardize": False},
        model={"kind": "softmax", "l2": 1e-3, "scaled_penalty": False},
        method={"kind": "allreduce", "solver": "lbfgs"},
    )
    outcome = train_experiment(session, config, Control())
    if outcome is None:
        return
    with recorded(config, outcome) as out:
        found = replay(read_run(out))
    assert found.agrees
    assert found.tolerance < MAX_TOLERANCE
    altered = outcome.stacked_params.copy()
    altered[-1] += 2.0 * found.tolerance * np.abs(altered).max()
    with recorded(config, dataclasses.replace(outcome, stacked_params=altered)) as out:
        assert not replay(read_run(out)).agrees


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("stragglers", [SLOW, {**DELAYS, "message_loss": 0.3}], ids=["slow", "delays and lost links"])
@pytest.mark.parametrize("late", ["drop", "reuse"])
@pytest.mark.parametrize(
    "method",
    [
        {"kind": "push_pull", "late_messages": "skip"},
        {"kind": "push_pull", "late_messages": "use_older", "max_age": 2},
        {"kind": "push_sum"},
    ],
    ids=lambda method: " ".join(map(str, method.values())),
)
def test_methods_with_conserved_sums(
    session: Session, method: dict[str, Any], late: str, stragglers: dict[str, Any]
) -> None:
    method = {**method, "late_gradients": late, "learning_rate": 0.02}
    run_and_replay(session, experiment(session.size, method=method, inject=stragglers))


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("stragglers", [SLOW, {**DELAYS, "message_loss": 0.3}], ids=["slow", "delays and lost links"])
@pytest.mark.parametrize("late", ["drop", "partial", "reuse"])
@pytest.mark.parametrize(
    "method",
    [
        {"kind": "choco", "compression": "top_k", "compression_ratio": 0.3},
        {"kind": "choco", "compression": "random_k", "max_age": 2},
        {"kind": "choco", "compression": "quantize", "compression_bits": 4},
        {"kind": "choco", "compression": "quantize", "consensus_step": 0.5},
    ],
    ids=lambda method: " ".join(map(str, method.values())),
)
def test_compressed_messages(session: Session, method: dict[str, Any], late: str, stragglers: dict[str, Any]) -> None:
    run_and_replay(session, experiment(session.size, method={**method, "late_gradients": late}, inject=stragglers))


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("late", ["drop", "partial", "reuse"])
@pytest.mark.parametrize(
    "method",
    [
        {},
        {"momentum": 0.7},
        {"kind": "choco", "compression": "quantize"},
        {"kind": "allreduce"},
        {"kind": "qg_momentum", "momentum": 0.8},
    ],
    ids=str,
)
def test_minibatches(session: Session, method: dict[str, Any], late: str) -> None:
    if method.get("kind") != "allreduce":
        method = {**method, "late_gradients": late}
    elif late != "drop":
        pytest.skip("an allreduce always waits")
    run_and_replay(session, experiment(session.size, method={**method, "batch_size": 7}, inject=SLOW))


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("method", [{"kind": "push_pull"}, {"kind": "push_sum"}], ids=["push_pull", "running"])
def test_methods_with_conserved_sums_and_any_deadline(session: Session, method: dict[str, Any]) -> None:
    for deadline in (
        {"gradient_deadline_s": 0.0, "message_deadline_s": 0.0},
        {"gradient_deadline_s": 3e-3, "message_deadline_s": 1e-3},
    ):
        run_and_replay(
            session,
            experiment(
                session.size,
                method={**method, "late_gradients": "reuse", **deadline, "learning_rate": 0.01},
                inject={**SLOW, "work_s": 4e-4},
            ),
        )


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize(
    "method",
    [{"kind": "exact_diffusion"}, {"kind": "push_pull", "late_messages": "pairwise"}],
    ids=["exact", "push_pull"],
)
def test_methods_that_wait_for_messages_but_not_for_gradients(session: Session, method: dict[str, Any]) -> None:
    run_and_replay(
        session,
        experiment(
            session.size,
            method={**method, "message_deadline_s": INF, "learning_rate": 0.02},
            inject={**SLOW, "message_loss": 0.3},
        ),
    )


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("mixing", ["use_older", "skip"])
@pytest.mark.parametrize("kind", ["star", "complete", "exponential"])
def test_lost_links_other_graphs_and_a_short_memory(session: Session, kind: str, mixing: str) -> None:
    if session.size == 1:
        kind = "ring"
    stragglers = {"kind": "slow", "ranks": [session.size - 1], "factor": 6.0, "work_s": 1e-3, "message_loss": 0.3}
    run_and_replay(
        session,
        experiment(
            session.size,
            topology={"kind": kind},
            method={"weights": "mean_rate", **({"max_age": 1} if mixing == "use_older" else {"late_messages": mixing})},
            inject=stragglers,
        ),
    )


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
def test_more_shards_than_bits_in_a_word(session: Session) -> None:
    config = experiment(
        session.size,
        data={"shards": 40 * session.size},
        placement={"kind": "uncoded"},
        method={"late_gradients": "partial", "gradient_deadline_s": 2e-3, "message_deadline_s": 1e-3},
        inject={"kind": "delays", "work_s": 4e-3},
    )
    outcome = run_and_replay(session, config)
    if outcome is not None:
        assert sum(row["partial_gradients"] for row in outcome.ranks) > 0


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("late", ["drop", "partial", "reuse"])
@pytest.mark.parametrize(
    "stop", [{"target_loss": 0.3}, {"gradient_norm": 0.3}, {"time_limit_s": 0.1}], ids=lambda stop: next(iter(stop))
)
def test_runs_that_were_stopped(
    session: Session, stop: dict[str, float], late: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(StopConditions, "check_every", 4)
    config = experiment(
        session.size,
        rounds=10**6,
        stop=stop,
        method={"late_gradients": late},
        inject={**SLOW, "factor": 4.0},
    )
    outcome = run_and_replay(session, config)
    if outcome is not None:
        assert outcome.stopped_by == next(iter(stop))


@pytest.mark.mpi(min_size=1)
def test_runs_with_a_progress_thread(session: Session) -> None:
    run_and_replay(session, experiment(session.size, inject=SLOW, method={"progress_thread": True}))


BEFORE, FROZEN_FOR = 20, 100
"""Steps of rank 0 before the last rank is frozen, and until it continues."""


def run_with_a_freeze(session: Session, config: RunConfig) -> tuple[Outcome | None, list[int]]:
    """Run and replay. Rank 0 freezes the process of the last rank for a hundred rounds.

    Also return the rounds in which it did so, and in which the process continued.
    """
    victim, keeper = session.size - 1, 0
    pids = session.comm.allgather(os.getpid())
    calls = 0
    rounds: list[int] = []

    def freeze(round_: int, params: np.ndarray) -> None:
        nonlocal calls
        calls += 1
        if calls == BEFORE:
            os.kill(pids[victim], signal.SIGSTOP)
            rounds.append(round_)
        elif calls == BEFORE + FROZEN_FOR:
            rounds.append(round_)
            os.kill(pids[victim], signal.SIGCONT)
        elif calls == 4 * FROZEN_FOR:
            raise StopIteration

    try:
        observers = [CallAfterRound(freeze)] if session.rank == keeper else []
        return run_and_replay(session, config, observers), rounds
    finally:
        if session.rank == keeper:
            os.kill(pids[victim], signal.SIGCONT)  # no process stays frozen after an error


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("late", ["drop", "partial", "reuse"])
def test_a_rank_that_is_frozen_for_many_rounds(session: Session, late: str) -> None:
    max_age = 5
    config = experiment(
        session.size,
        rounds=MANY_ROUNDS,
        method={"late_gradients": late, "max_age": max_age, "message_deadline_s": 1e-3},
    )
    outcome, _ = run_with_a_freeze(session, config)
    if outcome is None:
        return
    assert outcome.events is not None
    place = lay_out(config, session.size).topology.neighbors(0).index(session.size - 1)
    steps = outcome.events[0][BEFORE : BEFORE + FROZEN_FOR]
    newest = steps[:, 2 + place]
    assert len(newest) == FROZEN_FOR
    # Only messages in progress still arrived from the frozen rank, and soon were too old. The margin allows for these.
    ages = steps[:, 0] - outcome.events[-1][newest, 0]
    assert ((newest == NONE) | (ages > max_age)).sum() >= FROZEN_FOR - max_age - 25
    assert outcome.ranks[0]["missed"] >= FROZEN_FOR - 25


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
def test_a_rank_skips_the_rounds_in_which_it_was_frozen(session: Session) -> None:
    # MPI queues short messages that arrive meanwhile, the oldest first.
    config = experiment(session.size, rounds=MANY_ROUNDS, method={"message_deadline_s": 1e-3})
    outcome, rounds = run_with_a_freeze(session, config)
    if outcome is None:
        return
    assert outcome.events is not None
    stopped, went_on = rounds
    assert went_on - stopped >= FROZEN_FOR
    own = outcome.events[-1][:, 0]
    # The frozen rank may still have been in the first ten of these rounds.
    assert ((own > stopped + 10) & (own < went_on - 1)).sum() <= FROZEN_FOR // 5


# Altered events.


def small_run(session: Session) -> tuple[RunConfig, Outcome | None]:
    config = experiment(session.size, rounds=30, method={"gradient_deadline_s": INF, "message_deadline_s": INF})
    return config, run_and_replay(session, config)


Alteration = Callable[[np.ndarray, int], None]
"""Changes a rank's table, at a step in which the first neighbour's vector was used."""


def no_gradient(table: np.ndarray, step: int) -> None:
    table[np.flatnonzero(table[:, 1] != NONE)[2], 1] = NONE


def an_earlier_gradient(table: np.ndarray, step: int) -> None:
    table[np.flatnonzero(table[:, 1] != NONE)[2], 1] -= 1


def a_gradient_of_the_future(table: np.ndarray, step: int) -> None:
    table[step, 1] = step + 1


def another_round(table: np.ndarray, step: int) -> None:
    table[np.flatnonzero(table[:, 1] != NONE)[-1] :, 0] += 40


def back_in_rounds(table: np.ndarray, step: int) -> None:
    table[-1, 0] = -1


def no_vector(table: np.ndarray, step: int) -> None:
    table[step, 2] = NONE


def an_older_vector(table: np.ndarray, step: int) -> None:
    table[step, 2] -= 1


def a_vector_never_sent(table: np.ndarray, step: int) -> None:
    table[step, 2] = 10**6


def a_vector_after_the_last(table: np.ndarray, step: int) -> None:
    table[-1, 2] = 0


ALONE = [no_gradient, an_earlier_gradient, a_gradient_of_the_future, another_round, back_in_rounds]
TOGETHER = [no_vector, an_older_vector, a_vector_never_sent, a_vector_after_the_last]


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
def test_altered_events_are_detected(session: Session) -> None:
    config, outcome = small_run(session)
    if outcome is None:
        return
    assert outcome.events is not None
    for alter in ALONE + (TOGETHER if session.size > 1 else []):
        for rank in {0, session.size - 1}:
            tables = [table.copy() for table in outcome.events]
            table = tables[rank]
            # In the middle, at a step that used a vector with a predecessor.
            steps = np.flatnonzero(table[:, 2] > 0) if session.size > 1 else np.arange(2, len(table) - 1)
            alter(table, int(steps[len(steps) // 2]))
            # Written again, so that the checksum fits the altered tables.
            try:
                found = differences(config, dataclasses.replace(outcome, events=tables))
            except RunError as error:
                assert "events" in str(error)
            else:
                assert found.max() > TOLERANCE, (alter.__name__, rank)


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
def test_events_of_another_run_are_rejected(session: Session) -> None:
    config, outcome = small_run(session)
    if outcome is None:
        return
    assert outcome.events is not None
    tables = [table.copy() for table in outcome.events]
    tables[0][1, 0] += 1
    with recorded(config, outcome) as out, recorded(config, dataclasses.replace(outcome, events=tables)) as other:
        (other / "events.npz").replace(out / "events.npz")
        with pytest.raises(RunError, match="checksum"):
            replay(read_run(out))


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
def test_altered_parameters_are_detected(session: Session) -> None:
    config, outcome = small_run(session)
    if outcome is None:
        return
    culprit = session.size - 1
    params = outcome.stacked_params.copy()
    params[culprit, 3] += 1e-9 * np.abs(params[culprit]).max()
    with recorded(config, dataclasses.replace(outcome, stacked_params=params)) as out:
        found = replay(read_run(out))
    assert not found.agrees
    assert (found.differences > TOLERANCE).tolist() == [rank == culprit for rank in range(session.size)]


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
def test_the_events_have_one_row_per_step(session: Session) -> None:
    config, outcome = small_run(session)
    if outcome is None:
        return
    graph = lay_out(config, session.size).topology
    assert outcome.events is not None
    for rank, table in enumerate(outcome.events):
        assert table.dtype == np.int32
        assert table.shape[1] == 2 + len(graph.neighbors(rank))
        assert (table[-1, 1:] == NONE).all()
        assert (np.diff(table[:, 0]) >= 0).all()
