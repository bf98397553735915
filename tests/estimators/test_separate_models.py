"""Processes that would not train one model are refused: those of torchrun, and ranks with scalers of their own."""

import numpy as np
import pytest
from experiment_tables import plain
from mpi4py import MPI
from sklearn.linear_model import Ridge
from sklearn.preprocessing import MinMaxScaler, StandardScaler

import goco_mpi
from goco_mpi.errors import InputError

CALLS = {
    "train": lambda comm=None: goco_mpi.train(plain({"rounds": 1, "method": {"kind": "allreduce"}}), comm=comm),
    "fit": lambda comm=None: goco_mpi.Ridge(comm=comm, distributed=True).fit(np.eye(12), np.arange(12.0)),
}


@pytest.mark.parametrize("name", CALLS)
def test_world_size_beside_one_rank_is_refused(monkeypatch, name):
    monkeypatch.setenv("WORLD_SIZE", "2")
    for comm in (None, MPI.COMM_WORLD):
        with pytest.raises(InputError, match=r"torchrun.*mpiexec -n 2.*COMM_SELF"):
            CALLS[name](comm)
    CALLS[name](MPI.COMM_SELF)
    for value in ("1", "many"):
        monkeypatch.setenv("WORLD_SIZE", value)
        CALLS[name]()


def test_fit_of_all_rows_works_under_torchrun(monkeypatch):
    monkeypatch.setenv("WORLD_SIZE", "2")
    x, y = np.eye(12), np.arange(12.0)
    assert goco_mpi.Ridge().fit(x, y).coef_ == pytest.approx(Ridge().fit(x, y).coef_, abs=1e-3)


@pytest.mark.mpi(min_size=2)
def test_world_size_beside_several_ranks_is_accepted(monkeypatch):
    monkeypatch.setenv("WORLD_SIZE", str(MPI.COMM_WORLD.size))
    for call in CALLS.values():
        call()


def check_pooled_fit(x, distributed):
    y = x @ np.arange(1.0, 1 + x.shape[1])
    wanted = Ridge().fit(*(np.concatenate(MPI.COMM_WORLD.allgather(one)) for one in (x, y)))
    assert goco_mpi.Ridge(distributed=distributed).fit(x, y).coef_ == pytest.approx(wanted.coef_, abs=1e-2)


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("dtype", [np.float64, np.float32])
@pytest.mark.parametrize(
    "scaled",
    [StandardScaler().fit_transform, MinMaxScaler().fit_transform, lambda x: (x - x.mean(0)) / x.std(0, ddof=1)],
    ids=["standard", "min_max", "pandas"],
)
def test_columns_scaled_on_each_rank_are_refused(scaled, dtype):
    rng = np.random.default_rng(MPI.COMM_WORLD.rank)
    x = np.c_[rng.integers(2, size=200), scaled(rng.normal(MPI.COMM_WORLD.rank, size=(200, 2)))].astype(dtype)
    with pytest.raises(ValueError, match=r"Column 1 has exactly .* distributed='scaled_per_rank'"):
        goco_mpi.Ridge(distributed=True).fit(x, x[:, 1])
    check_pooled_fit(x, "scaled_per_rank")


@pytest.mark.mpi(min_size=2)
def test_columns_with_the_same_units_are_accepted():
    rng = np.random.default_rng(MPI.COMM_WORLD.rank)
    design = rng.permutation(np.linspace(0.0, 1.0, 200))
    standardized = rng.permutation((design - design.mean()) / design.std())
    clipped, signs = rng.normal(0.5, size=200).clip(0.0, 1.0), rng.permutation([-1.0, 1.0] * 100)
    check_pooled_fit(np.c_[design, standardized, clipped, signs, rng.integers(256, size=200) / 255], True)


@pytest.mark.mpi(min_size=2)
def test_a_grid_with_other_points_on_each_rank_is_accepted():
    grid = np.linspace(0.0, 1.0, 100 + MPI.COMM_WORLD.rank)
    model = goco_mpi.LinearRegression(distributed=True).fit(grid[:, None], 3.0 * grid)
    assert model.coef_ == pytest.approx([3.0])


def test_one_expected_rank_may_run_beside_others(monkeypatch):
    monkeypatch.setenv("WORLD_SIZE", "2")
    assert goco_mpi.train({"data": {"source": "synthetic"}}, ranks=1).success
