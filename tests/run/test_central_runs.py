"""Runs with a master on MPI: compared with the simulator or their replay, and with slow ranks."""

import os
import signal
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import whole_runs
from experiment_tables import changed
from whole_runs import INF, LEAST_SQUARES, LOGISTIC, assert_ends_as_simulated

from goco_mpi.api import minimize
from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import RunConfig
from goco_mpi.errors import RunError
from goco_mpi.mpi.session import Session
from goco_mpi.protocol.observer import CallAfterRound
from goco_mpi.record.events import NONE
from goco_mpi.record.outcome import Outcome
from goco_mpi.run.setup import Control
from goco_mpi.run.training import train_experiment
from goco_mpi.simulate.simulated_rounds import simulate_experiment

CASES = [
    ("gradient_coding", "cyclic", LOGISTIC),
    ("gradient_coding", "fractional_repetition", LOGISTIC),
    ("gradient_coding", "cyclic", LEAST_SQUARES),
    ("sgc", "pairwise_balanced", LEAST_SQUARES),
    ("sgc", "cyclic", LOGISTIC),
]
EVERY_CASE = pytest.mark.parametrize(
    ("kind", "placement", "problem"),
    CASES,
    ids=[f"{kind} {placement} {problem['model']['kind']}" for kind, placement, problem in CASES],
)
SLOW = {"kind": "slow", "factor": 10.0, "work_s": 2e-3}


def experiment(session: Session, kind: str, placement: str, problem: dict[str, Any], **tables: Any) -> RunConfig:
    replication = min(2, session.size)
    if placement == "fractional_repetition" and session.size % 2:
        replication = session.size  # it must divide the number of ranks
    raw = {
        "seed": 3,
        "rounds": 25,
        "placement": {"kind": placement, "replication": replication},
        "method": {"kind": kind},
        "record": {"every": 5, "optimum": True},
        **problem,
    }
    return parse_config(changed(raw, **tables))


def assert_replays(session: Session, config: RunConfig, outcome: Outcome | None, directory: Path) -> None:
    whole_runs.assert_replays(session, config, outcome, directory)
    if outcome is not None:  # all ranks have the master's parameters, also after a stopped run
        master = np.tile(outcome.stacked_params[0], (session.size, 1))
        np.testing.assert_array_equal(outcome.stacked_params, master)


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize(
    "stragglers",
    [
        {"kind": "bernoulli", "probability": 0.3},
        {"kind": "persistent", "ranks": [0], "factor": 4.0, "probability": 0.2},
    ],
    ids=["bernoulli", "persistent"],
)
@EVERY_CASE
def test_a_scripted_run_ends_in_the_simulators_parameters(
    session: Session, kind: str, placement: str, problem: dict[str, Any], stragglers: dict[str, Any]
) -> None:
    if session.size == 1 and stragglers["kind"] == "persistent":
        stragglers = {**stragglers, "ranks": []}
    # Also after few rounds, as different runs agree at the optimum.
    for rounds in (4, 25):
        method = {"gradient_deadline_s": INF} if kind == "sgc" else {}
        config = experiment(session, kind, placement, problem, rounds=rounds, inject=stragglers, method=method)
        outcome = train_experiment(session, config, Control())
        if outcome is not None:
            # In sgc the master waits for every answer, so that all ranks are in the same round.
            assert_ends_as_simulated(outcome, simulate_experiment(config, session.size), history=kind == "sgc")


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize(
    "stragglers",
    [SLOW, {"kind": "delays", "probability": 0.2, "delay_s": 4e-3, "work_s": 5e-4}],
    ids=["slow", "delays"],
)
@EVERY_CASE
def test_a_run_with_real_stragglers_ends_in_its_replay(
    session: Session,
    kind: str,
    placement: str,
    problem: dict[str, Any],
    stragglers: dict[str, Any],
    tmp_path: Path,
) -> None:
    if stragglers is SLOW:
        stragglers = {**stragglers, "ranks": [session.size - 1] if session.size > 1 else []}
    config = experiment(session, kind, placement, problem, rounds=60, inject=stragglers)
    assert_replays(session, config, train_experiment(session, config, Control()), tmp_path)


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("slow", [0, 1])
@pytest.mark.parametrize("kind", ["gradient_coding", "sgc"])
def test_a_slow_rank_finishes_few_gradients_and_delays_no_other(
    session: Session, kind: str, slow: int, tmp_path: Path
) -> None:
    n_rounds = 100
    # The gradients are long, so that rounds last about as long as they do on a busy machine, too.
    slowness = {"kind": "slow", "ranks": [slow], "factor": 20.0, "work_s": 0.01}
    config = experiment(session, kind, "cyclic", LEAST_SQUARES, rounds=n_rounds, inject=slowness)
    outcome = train_experiment(session, config, Control())
    assert_replays(session, config, outcome, tmp_path)
    if outcome is None:
        return
    assert outcome.events is not None
    master, ranks = outcome.events[0], outcome.ranks
    assert len(master) == n_rounds + 1  # one step per round, and the last message
    # The master has no gradient of it in other rounds. In sgc it waits in the first one, to measure the duration.
    assert ranks[slow]["gradients"] <= n_rounds // 5
    # The slow rank stops gradients that are no longer needed, as one lasts twenty rounds.
    assert ranks[slow]["late_gradients"] >= n_rounds // 10
    used = master[:-1, 1] != NONE if slow == 0 else counted(outcome, slow)
    assert used.sum() <= n_rounds // 5
    gap = outcome.history[-1]["loss"] - outcome.loss_optimum
    # On a busy machine other ranks also miss some deadlines, which adds noise to sgc.
    assert gap < (1e-6 if kind == "gradient_coding" else 0.1) * (outcome.history[0]["loss"] - outcome.loss_optimum)


def counted(outcome: Outcome, worker: int) -> np.ndarray:
    """Return the steps in which the master used a gradient that the worker computed in the same round."""
    assert outcome.events is not None
    master, theirs = outcome.events[0][:-1], outcome.events[worker]
    steps = master[:, 1 + worker]
    arrived = steps != NONE
    return arrived & (theirs[steps, 0] == master[:, 0]) & (theirs[steps, 1] != NONE)


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("stop", [{"target_loss": 0.3}, {"time_limit_s": 1.0}], ids=lambda stop: next(iter(stop)))
@pytest.mark.parametrize("kind", ["gradient_coding", "sgc"])
def test_all_ranks_of_a_stopped_run_have_the_masters_parameters(
    session: Session, kind: str, stop: dict[str, float], tmp_path: Path
) -> None:
    config = experiment(
        session,
        kind,
        "cyclic",
        LOGISTIC,
        rounds=10**6,
        stop=stop,
        inject={**SLOW, "ranks": [1], "work_s": 1e-3},
    )
    outcome = train_experiment(session, config, Control())
    assert_replays(session, config, outcome, tmp_path)
    if outcome is not None:
        assert outcome.stopped_by == next(iter(stop))


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("asks", [0, -1], ids=["the master", "a worker"])
@pytest.mark.parametrize("kind", ["gradient_coding", "sgc"])
def test_the_master_and_workers_can_stop_the_run(session: Session, kind: str, asks: int, tmp_path: Path) -> None:
    config = experiment(session, kind, "cyclic", LOGISTIC, rounds=10**6)

    def callback(round_: int, params: np.ndarray) -> None:
        if session.rank == asks % session.size and round_ >= 10:
            raise StopIteration

    outcome = train_experiment(session, config, Control([CallAfterRound(callback)]))
    assert_replays(session, config, outcome, tmp_path)
    if outcome is not None:
        assert outcome.stopped_by == "callback"
        assert outcome.ranks[0]["rounds"] >= 10


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
def test_a_frozen_worker_does_not_delay_exact_gradients(session: Session, tmp_path: Path) -> None:
    config = experiment(
        session, "gradient_coding", "cyclic", LOGISTIC, rounds=300, inject={"kind": "delays", "work_s": 5e-4}
    )
    pids = session.comm.allgather(os.getpid())

    def freeze_and_thaw(round_: int, params: np.ndarray) -> None:
        if session.rank == 0 and round_ == 20:
            os.kill(pids[-1], signal.SIGSTOP)
        elif session.rank == 0 and round_ == 200:
            os.kill(pids[-1], signal.SIGCONT)

    try:
        outcome = train_experiment(session, config, Control([CallAfterRound(freeze_and_thaw)]))
    finally:
        if session.rank == 0:
            os.kill(pids[-1], signal.SIGCONT)
    assert_replays(session, config, outcome, tmp_path)
    if outcome is not None:
        # Messages in progress when it was frozen may still have arrived.
        assert counted(outcome, session.size - 1)[25:195].sum() <= 5
        assert outcome.ranks[0]["missed"] >= 170


@pytest.mark.mpi(min_size=1)
def test_a_run_that_diverges_ends_on_all_ranks(session: Session) -> None:
    config = experiment(session, "sgc", "cyclic", LEAST_SQUARES, method={"learning_rate_scale": 1e200})
    with pytest.raises(RunError, match="diverged"):
        train_experiment(session, config, Control())


@pytest.mark.mpi(min_size=1)
def test_a_master_can_wait_for_all_gradients(session: Session, tmp_path: Path) -> None:
    config = experiment(session, "sgc", "cyclic", LOGISTIC, method={"late_gradients": "wait"})
    outcome = train_experiment(session, config, Control())
    assert_replays(session, config, outcome, tmp_path)
    if outcome is not None:
        assert [row["gradients"] for row in outcome.ranks] == [25] * session.size


class Distance:
    """A custom objective: half the squared distance to a shard."""

    def loss(self, x: np.ndarray, shard: np.ndarray) -> float:
        return 0.5 * float(np.sum((x - shard) ** 2))

    def gradient(self, x: np.ndarray, shard: np.ndarray, out: np.ndarray) -> None:
        np.subtract(x, shard, out=out)


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("method", [{"kind": "gradient_coding"}, {"kind": "sgc", "late_gradients": "wait"}], ids=str)
def test_a_custom_objective_is_minimised(method: dict[str, str]) -> None:
    shards = list(np.random.default_rng(1).standard_normal((9, 3)))
    result = minimize(
        Distance(),
        np.zeros(3),
        shards=shards,
        placement="cyclic",
        method=method,
        rounds=30,
    )
    np.testing.assert_allclose(result.x, np.mean(shards, axis=0), rtol=0, atol=1e-9)
    assert result.success
