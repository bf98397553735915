"""The stored states of gossip go on to the optimum of scikit-learn."""

from pathlib import Path

import numpy as np
import pytest
from released_files import unpack
from resumed_runs import resumed_in
from sklearn.datasets import load_diabetes
from sklearn.linear_model import PoissonRegressor, Ridge
from sklearn.preprocessing import scale

from goco_mpi import train

pytestmark = [
    pytest.mark.medium,
    pytest.mark.mpi(min_size=3),
    pytest.mark.ranks(3),  # 3 ranks wrote the checkpoints
    pytest.mark.variants("all"),
]

WAITS = {"gradient_deadline_s": float("inf"), "message_deadline_s": float("inf")}
COUNTS = {"data": {"source": "diabetes", "test_fraction": 0.0}, "model": {"kind": "poisson", "l2": 0.1}}
AVERAGED = {"kind": "goco", "preconditioned": True, "average": True, "tolerance": 0.003, **WAITS}
RIDGE = {
    "data": {"source": "diabetes", "test_fraction": 0.0, "standardize": True},
    "model": {"kind": "least_squares", "l2": 0.5},
    "checkpoint": {"every": 1000},
}
PUSH_PULL = {"kind": "push_pull", "learning_rate": 0.05, "gradient_deadline_s": float("inf"), "message_deadline_s": 9.0}
MOMENTUM = {**PUSH_PULL, "kind": "goco", "momentum": 0.5, "learning_rate": 0.01}
PERSISTENT = {
    "method": {**PUSH_PULL, "preconditioned": True},
    "inject": {"kind": "persistent", "ranks": [1], "factor": 3},
}
FROZEN = {
    "method": {"kind": "goco", "learning_rate": 0.05, "momentum": 0.3},
    "inject": {"kind": "slow", "ranks": [1], "factor": 3, "work_s": 0.01, "freezes": [[2, 50, 70]]},
}


def unpacked(archive, tmp_path):
    from mpi4py import MPI

    if MPI.COMM_WORLD.rank == 0:
        unpack(Path(__file__).with_name(f"files-{archive}.tar.xz"), tmp_path)
    return MPI.COMM_WORLD.bcast(tmp_path)


def ridge_params():
    features, targets = load_diabetes(return_X_y=True)
    model = Ridge(0.5 * len(targets)).fit(scale(features), targets)
    return np.append(model.coef_, model.intercept_)


@pytest.mark.parametrize(
    ("name", "method", "stored_round", "error"),
    [("exact", {"kind": "goco_exact"}, 2, 1e-6), ("averaged", AVERAGED, 12, 0.02)],
)
def test_exact_and_averaged_goco_go_on_to_the_optimum(name, method, stored_round, error, tmp_path):
    out = unpacked("gossip-1", tmp_path) / name
    result = train({**COUNTS, "method": method, "rounds": 1000}, out=out, resume=True)
    assert resumed_in(out) == stored_round
    model = PoissonRegressor(alpha=0.1, solver="newton-cholesky", tol=1e-12).fit(*load_diabetes(return_X_y=True))
    np.testing.assert_allclose(result.x, np.append(model.coef_, model.intercept_), atol=error)


@pytest.mark.parametrize(
    ("archive", "name", "tables"),
    [
        ("rates-2", "push_pull", {"method": PUSH_PULL}),
        ("rates-3", "push_pull", {"method": PUSH_PULL}),
        ("rates-3", "momentum", {"method": MOMENTUM}),
        ("rates-4", "push_pull", PERSISTENT),
    ],
)
def test_a_run_with_deadlines_goes_on_to_the_optimum(archive, name, tables, tmp_path):
    out = unpacked(archive, tmp_path) / name
    result = train({**RIDGE, **tables, "rounds": 400}, out=out, resume=True)
    assert resumed_in(out) == 10
    np.testing.assert_allclose(result.x, ridge_params(), atol=0.2)


@pytest.mark.parametrize("archive", ["frozen-0.4.0", "rates-5"])
def test_a_run_with_a_slow_rank_goes_on_to_the_optimum(archive, tmp_path):
    out = unpacked(archive, tmp_path) / "frozen_rank"
    for rounds in (90, 150):  # from the old checkpoint, and from a new one
        result = train({**RIDGE, **FROZEN, "rounds": rounds}, out=out, resume=True)
        assert resumed_in(out) > 60
    assert np.linalg.norm(result.x - ridge_params()) < 0.03 * np.linalg.norm(ridge_params())
