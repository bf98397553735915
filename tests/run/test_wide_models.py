"""Wide sparse models on real ranks. From four ranks on, the solver's vectors are in slices."""

import time

import numpy as np
import pytest
import scipy.sparse as sp
import sklearn.linear_model
from sklearn.exceptions import ConvergenceWarning

from goco_mpi import LogisticRegression, Ridge, train
from goco_mpi.compute import threads
from goco_mpi.linear.solvers.in_slices import SlicedState
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.replay_run import replay

RNG = np.random.default_rng(0)
X = sp.csr_array(
    (np.ones(16_000), (40_000 ** RNG.random(16_000)).astype(np.int32), np.arange(801, dtype=np.int32) * 20)
)
X.sum_duplicates()
SCORES = X @ RNG.standard_normal(X.shape[1])
X, SCORES = X[np.argsort(SCORES)], np.sort(SCORES)
Y = np.digitize(SCORES + RNG.logistic(size=800), np.quantile(SCORES, [0.4, 0.7]))


@pytest.fixture(autouse=True)
def short_slices(monkeypatch):
    monkeypatch.setattr("goco_mpi.pieces.slices.MIN_SLICED", 1000)
    monkeypatch.setattr("goco_mpi.linear.solvers.hessian_plan.MAX_LAST_RESORT", 0)
    monkeypatch.setattr("goco_mpi.linear.solvers.hessian_plan.MIN_HEAD", 130)


@pytest.mark.medium
@pytest.mark.mpi
def test_threads_on_ranks_give_the_models_of_scikit_learn(session, monkeypatch):
    monkeypatch.setattr(threads, "_n_threads", 3)
    monkeypatch.setattr(threads, "use", lambda n_threads: None)
    pairs = [
        (LogisticRegression(tol=1e-7), sklearn.linear_model.LogisticRegression(solver="newton-cg", tol=1e-9), Y),
        (Ridge(), sklearn.linear_model.Ridge(tol=1e-12), SCORES),
    ]
    for model, other, y in pairs:
        assert len(set(session.comm.allgather(model.fit(X, y).coef_.tobytes()))) == 1
        wanted = session.comm.bcast(None if session.rank else other.fit(X, y).coef_)
        np.testing.assert_allclose(model.coef_, wanted, atol=2e-5)


@pytest.mark.medium
@pytest.mark.mpi
def test_an_unfinished_fit_continues_with_the_same_bits(session, tmp_path, monkeypatch):
    def late_to_join(state, made_whole=SlicedState.made_whole):
        time.sleep(0.5 * (session.rank == 0 and state.n_passes >= 6))  # the others end without the rank that writes
        return made_whole(state)

    out, expected = session.comm.bcast(tmp_path) / "fit", LogisticRegression(tol=1e-5).fit(X, Y > 0)
    with pytest.warns(ConvergenceWarning), monkeypatch.context() as patch:
        patch.setattr(SlicedState, "made_whole", late_to_join)
        LogisticRegression(tol=1e-5, out=out, max_iter=6).fit(X, Y > 0)
    model = LogisticRegression(tol=1e-5, out=out).fit(X, Y > 0)
    assert (model.coef_.tobytes(), model.n_iter_) == (expected.coef_.tobytes(), expected.n_iter_)


@pytest.mark.medium
@pytest.mark.mpi
def test_a_run_stops_resumes_and_replays(session, tmp_path):
    out = session.comm.bcast(tmp_path) / "run"
    synthetic = {"n_samples": 600, "n_features": 20_000, "density": 0.001}
    tables = {
        "data": {"source": "synthetic_sparse", "synthetic": synthetic},
        "model": {"kind": "logistic", "l2": 0.001},
        "checkpoint": {"every": 3},
        "record": {"optimum": True},
    }
    for rounds in (9, 1000):
        result = train({**tables, "rounds": rounds}, out=out, resume=True)
        if session.rank == 0:
            assert replay(read_run(out)).agrees
    assert result.success
    if session.rank == 0:
        recorded = read_run(out).run["result"]
        assert recorded["resumed_from"] is not None
        assert recorded["loss"] - recorded["loss_optimum"] < 1e-10
