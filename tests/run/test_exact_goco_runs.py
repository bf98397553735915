"""Exact GOCO, and the tolerance of other gossip, on real ranks."""

import time
from importlib.util import find_spec

import numpy as np
import pytest
import sklearn.linear_model
from sklearn.datasets import load_breast_cancer
from whole_runs import LOGISTIC, MANY_ROUNDS

import goco_mpi
from goco_mpi import train
from goco_mpi.cli.main import main
from goco_mpi.core.exact_goco import grid
from goco_mpi.protocol.observer import Observer
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.replay_run import replay

EXACT = {**LOGISTIC, "method": {"kind": "goco_exact"}, "record": {"optimum": True, "every": 1, "timeline": True}}


class Frozen(Observer):
    """The last rank stands still from its second round until rank 0 has ended its rounds."""

    def __init__(self, sign):
        self._sign = sign

    def before_round(self, rank):
        context, end_s = rank.context, time.monotonic() + 60
        while context.worker == context.n_workers - 1 and rank.counts.rounds == 1 and not self._sign.exists():
            assert time.monotonic() < end_s
            time.sleep(0.005)

    def finish(self, rank):
        if rank.context.worker == 0:
            self._sign.touch()


def assert_optimal_and_replayed(out):
    run = read_run(out)
    assert (run.run["result"]["stopped_by"], run.run["result"]["converged"]) == ("tolerance", True)
    assert run.run["result"]["suboptimality"] < 1e-9
    assert replay(run).agrees
    return run


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("side", [8, 2])
def test_the_others_converge_while_a_rank_is_frozen(session, tmp_path, monkeypatch, side):
    if side == 2:  # several hops on few ranks
        monkeypatch.setattr(grid, "MAX_IN_ONE_GROUP", 1)
        monkeypatch.setattr(grid, "SIDE", side)
    folder = session.comm.bcast(tmp_path)
    train(EXACT, comm=session.comm.plain, out=folder / "run", observers=[Frozen(folder / "sign")])
    if session.root:
        ranks = assert_optimal_and_replayed(folder / "run").ranks
        assert ranks[-1]["gradients"] < ranks[0]["gradients"]


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
def test_a_resumed_run_converges_replays_and_has_a_report(session, tmp_path, capsys):
    out, tables = session.comm.bcast(tmp_path) / "run", {**EXACT, "inject": {"kind": "bernoulli", "probability": 0.3}}
    assert train({**tables, "rounds": 4}, comm=session.comm.plain, out=out).status == 0
    assert train(tables, comm=session.comm.plain, out=out, resume=True).success
    if session.root:
        assert assert_optimal_and_replayed(out).run["result"]["resumed_from"] is not None
        assert main(["report", str(out)]) == 0
        assert "The run converged" in capsys.readouterr().out
        if find_spec("matplotlib") and find_spec("jinja2"):
            assert main(["report", str(out), "--html", str(out.parent / "page.html")]) == 0
        assert session.size == 1 or main(["report", str(out), "--round", "6"]) == 0


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("distributed", [True, False])
def test_all_ranks_fit_the_same_optimal_model(session, distributed):
    x, y = load_breast_cancer(return_X_y=True)
    x = np.column_stack([x, np.arange(len(y))])
    wanted = sklearn.linear_model.LogisticRegression(solver="newton-cholesky", tol=1e-12).fit(x, y)
    x[:, -1] += 1.7e9  # a time stamp
    cuts = len(y) * np.arange(session.size + 1) ** 2 // session.size**2
    own = np.argsort(y)[cuts[session.rank] : cuts[session.rank + 1]] if distributed else slice(None)
    for solver in ("goco", None, "goco"):
        model = goco_mpi.LogisticRegression(solver=solver, distributed=distributed).fit(x[own], y[own])
        np.testing.assert_allclose(model.coef_, wanted.coef_, atol=1e-6)
        assert len(set(session.comm.allgather(model.coef_.tobytes() + model.intercept_.tobytes()))) == 1


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
def test_a_tolerance_ends_averaged_gossip_with_a_slow_rank(session, tmp_path):
    method = {"kind": "goco", "preconditioned": True, "average": True, "tolerance": 0.2}
    inject = {"kind": "slow", "ranks": [1], "factor": 3.0, "work_s": 1e-3}
    tables = {**LOGISTIC, "method": method, "inject": inject, "record": {"optimum": True}, "checkpoint": {"every": 5}}
    out = session.comm.bcast(tmp_path) / "run"
    train({**tables, "rounds": 8, "method": method}, comm=session.comm.plain, out=out)
    train({**tables, "rounds": MANY_ROUNDS}, comm=session.comm.plain, out=out, resume=True)
    if session.root:
        run = read_run(out)
        result = run.run["result"]
        assert result["stopped_by"] in ("tolerance", "no_progress")
        assert result["estimated_suboptimality"] == pytest.approx(result["suboptimality"], rel=0.2)
        assert result["converged"] == (result["loss"] - result["loss_optimum"] <= 0.04 * result["loss"])
        assert replay(run).agrees
