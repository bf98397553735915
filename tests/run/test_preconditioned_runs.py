"""Preconditioned gossip on real ranks."""

import time

import numpy as np
import pytest
from whole_runs import INF, LOGISTIC, MANY_ROUNDS, EndOnSlowRank, assert_ends_as_simulated, assert_replays

from goco_mpi import train
from goco_mpi.config.reading import parse_config
from goco_mpi.core import topology
from goco_mpi.errors import InputError
from goco_mpi.mpi.stop.stop_requests import StopRequests
from goco_mpi.pieces.sums import Computation
from goco_mpi.record.run_directory import read_params, read_run
from goco_mpi.run.gossip.preconditioner_set_up import SUMS_PER_LOOK, PreconditionerSetUp
from goco_mpi.run.setup import Control
from goco_mpi.run.training import train_experiment
from goco_mpi.simulate.replay_run import replay
from goco_mpi.simulate.simulated_rounds import simulate_experiment

METHOD = {"kind": "goco", "preconditioned": True}
SCRIPTED = {
    "rounds": 12,
    "data": {"source": "diabetes", "shards": 8},
    "model": {"kind": "poisson", "search": False},
    "method": {**METHOD, "gradient_deadline_s": INF, "message_deadline_s": INF},
    "inject": {"kind": "bernoulli", "probability": 0.3},
}


@pytest.mark.mpi(min_size=1)
def test_a_run_ends_as_its_simulation(session):
    config = parse_config(SCRIPTED)
    outcome = train_experiment(session, config, Control())
    if outcome is not None:
        assert_ends_as_simulated(outcome, simulate_experiment(config, session.size))


@pytest.mark.mpi(min_size=1)
def test_two_sums_judge_a_run_as_its_simulation(session, monkeypatch):
    monkeypatch.setattr("goco_mpi.config.layout.MIN_ROWS_WITHOUT_PROOF", 0)
    monkeypatch.delattr("goco_mpi.run.sums_after_rounds.with_exact_sums")
    config = parse_config(SCRIPTED | {"rounds": 3})
    outcome = train_experiment(session, config, Control())
    if outcome is not None:
        expected = simulate_experiment(config, session.size)
        assert outcome.remaining_error == pytest.approx(expected.remaining_error, rel=1e-5, abs=1e-9)
        assert outcome.converged == expected.converged


@pytest.mark.mpi(min_size=1)
def test_the_seconds_of_the_job_include_the_time_before_the_rounds(session):
    published = []
    control = Control(publish=published.append, began_s=time.perf_counter() - 1000.0)
    train_experiment(session, parse_config(SCRIPTED), control)
    assert not session.root or published[0].job_s > 1000.0 + published[0].wall_s


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("momentum", [0.0, 0.7])
def test_a_resumed_run_continues_and_replays(session, tmp_path, momentum):
    out, tables = session.comm.bcast(tmp_path) / "run", {**SCRIPTED, "checkpoint": {"every": 4}}
    tables["method"] = {**SCRIPTED["method"], "momentum": momentum}
    train({**tables, "rounds": 6}, comm=session.comm.plain, out=out)
    train(tables, comm=session.comm.plain, out=out, resume=True)
    if session.root:
        expected = simulate_experiment(parse_config(tables), session.size).stacked_params
        assert read_run(out).run["result"]["resumed_from"] is not None
        np.testing.assert_allclose(read_params(out), expected, rtol=1e-9)
        assert replay(read_run(out)).agrees


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
def test_observed_rates_converge_across_a_checkpoint(session, tmp_path):
    tables = {
        "rounds": 60,
        "data": {"source": "breast_cancer"},
        "model": {"kind": "logistic"},
        "method": {**SCRIPTED["method"], "rates": "recent"},
        "inject": {"kind": "persistent", "ranks": list(range(session.size))},
        "record": {"optimum": True},
        "checkpoint": {"every": 25},
    }
    out = session.comm.bcast(tmp_path) / "run"
    train({**tables, "rounds": 30}, comm=session.comm.plain, out=out)
    train(tables, comm=session.comm.plain, out=out, resume=True)
    if session.root:
        expected = simulate_experiment(parse_config(tables), session.size)
        first, last = (expected.history[row]["loss"] - expected.loss_optimum for row in (0, -1))
        assert last < 0.08 * first
        np.testing.assert_allclose(read_params(out), expected.stacked_params, rtol=1e-6)
        assert replay(read_run(out)).agrees


class LateStart(EndOnSlowRank):
    """Rank 1 takes no part in the sums before rank 0 has gossiped."""

    def __init__(self, sign):
        super().__init__(slow=1, n_rounds=10)
        self.sign = sign

    def start(self, rank):
        while rank.worker.context.worker == 1 and not self.sign.exists():
            time.sleep(0.01)

    def after_round(self, rank):
        if rank.worker.context.worker == 0:
            self.sign.touch()
        super().after_round(rank)


@pytest.mark.mpi(min_size=3)
def test_gossip_begins_without_a_late_rank(session, tmp_path):
    inject = {"kind": "delays", "work_s": 0.01}
    config = parse_config({**LOGISTIC, "rounds": MANY_ROUNDS, "method": METHOD, "inject": inject})
    outcome = train_experiment(session, config, Control([LateStart(session.comm.bcast(tmp_path) / "sign")]))
    assert_replays(session, config, outcome, tmp_path)


@pytest.mark.mpi(min_size=2)
def test_all_ranks_refuse_features_that_overflow(session, tmp_path):
    np.savez(tmp_path / "rows.npz", features=np.linspace(1, 1e160, 80).reshape(40, 2), targets=np.arange(40.0))
    data = {"source": str(session.comm.bcast(tmp_path) / "rows.npz")}
    with pytest.raises(InputError, match="must have smaller values"):
        train_experiment(session, parse_config({**SCRIPTED, "data": data}), Control())


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
def test_bytes_include_the_set_up_once_after_resuming(session, tmp_path):
    out, tables = session.comm.bcast(tmp_path) / "run", {**SCRIPTED, "checkpoint": {"every": 4}}
    first = train({**tables, "rounds": 6}, comm=session.comm.plain, out=out)
    resumed = train(tables, comm=session.comm.plain, out=out, resume=True)
    rows = simulate_experiment(parse_config({**SCRIPTED, "record": {"every": 1}}), session.size).history
    n_neighbors = len(topology.exponential(session.size).neighbors(0))
    message = round((rows[2]["bytes_sent"] - rows[1]["bytes_sent"]) / n_neighbors)
    before, after = ([row["bytes_sent"] - message * row["messages_sent"] for row in r.ranks] for r in (first, resumed))
    assert sum(before) > 4 * len(first.x) ** 2 / 2
    assert all(0 < late <= early for early, late in zip(before, after, strict=True))
    assert resumed.history[-1]["bytes_sent"] == pytest.approx(np.mean([row["bytes_sent"] for row in resumed.ranks]))


def separable(session, tmp_path):
    """Return an experiment whose set-up follows the curvature."""
    path, x = session.comm.bcast(tmp_path) / "rows.npz", np.random.default_rng(0).standard_normal((300, 3))
    session.from_root(lambda: np.savez(path, features=x, targets=1 * (x.sum(axis=1) > 0.0)))
    method = {"kind": "goco", "gradient_deadline_s": INF, "message_deadline_s": INF}
    return {"data": {"source": str(path), "test_fraction": 0.0}, "model": {"l2": 1e-6}, "method": method}


@pytest.mark.mpi(min_size=1)
def test_a_stop_ends_the_set_up_and_the_run_resumes(session, tmp_path, monkeypatch):
    tables, out, sums = separable(session, tmp_path), session.comm.bcast(tmp_path) / "run", []
    with monkeypatch.context() as patch:
        start, answer = PreconditionerSetUp.start, Computation.answer

        def stopped_start(set_up, rank):
            patch.setattr(StopRequests, "pending", lambda *_: "signal")
            patch.setattr(Computation, "answer", lambda one, value: (sums.append(one.n_sums), answer(one, value))[1])
            start(set_up, rank)

        patch.setattr(PreconditionerSetUp, "start", stopped_start)
        assert train(tables, out=out).exit_code == 3
    assert max(sums) < SUMS_PER_LOOK
    assert train(tables, out=out, resume=True).converged
    assert not session.root or replay(read_run(out)).agrees


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("is_good", [True, False])
def test_a_warm_start_is_kept_if_it_is_better(session, tmp_path, is_good):
    tables, out = separable(session, tmp_path), session.comm.bcast(tmp_path) / "first"
    first = train({**tables, "model": {"l2": 1e-6 if is_good else 1.0}, "method": {}}, out=out)
    tiny_steps = {**tables, "rounds": 1, "method": tables["method"] | {"learning_rate_scale": 1e-9}}
    found = train(tiny_steps, warm_start=out)
    assert np.allclose(found.x, first.x, rtol=1e-6) == is_good
    assert found.fun < 0.1
