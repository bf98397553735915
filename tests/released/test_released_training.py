"""Training continues from the files of version 0.1.0, and ends where that version ended."""

import contextlib
import json
import pickle
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from released_files import FIRST, assert_same_model, check_replay
from resumed_runs import resumed_in
from sklearn.base import clone

from goco_mpi import train

pytestmark = [
    pytest.mark.mpi(min_size=3),
    pytest.mark.ranks(3),  # 3 ranks wrote the checkpoints
    pytest.mark.filterwarnings("ignore::sklearn.exceptions.InconsistentVersionWarning"),
]


@pytest.fixture(scope="module", autouse=True)
def rank(tmp_path_factory):
    from mpi4py import MPI

    world = MPI.COMM_WORLD
    with contextlib.chdir(world.bcast(FIRST.unpack(tmp_path_factory.mktemp("released")) if world.rank == 0 else None)):
        yield world.rank
        world.Barrier()


@pytest.mark.medium
@pytest.mark.variants(5)
@pytest.mark.parametrize("checkpoint", FIRST.checkpoints)
def test_an_old_checkpoint_resumes_to_its_model(checkpoint, rank):
    run = checkpoint.partition("@")[0]
    assert train(f"{run}.toml", overrides=["checkpoint.every=1000"], out=checkpoint, resume=True).success
    if rank == 0:
        assert resumed_in(checkpoint) > 0
        assert_same_model(FIRST, checkpoint, run)
        assert not check_replay(checkpoint)


def test_an_old_run_that_ended_early_gets_more_rounds():
    assert train("lbfgs_standardized.toml", out="stopped", resume=True).success
    assert_same_model(FIRST, "stopped", "lbfgs_standardized")


@pytest.mark.parametrize("run", ["goco", "lbfgs"])
def test_an_old_finished_run_is_not_run_again(run):
    before = json.loads(Path(run, "run.json").read_text())
    np.testing.assert_allclose(train(f"{run}.toml", out=run, resume=True).x, np.load(f"{run}/params.npy").mean(axis=0))
    assert json.loads(Path(run, "run.json").read_text()) == before


@pytest.mark.parametrize("run", ["lbfgs", "lbfgs_standardized"])
def test_a_warm_start_begins_at_the_old_loss(run):
    assert train(f"{run}.toml", overrides=["edition=1"], out=f"{run}-warm", warm_start=run).success
    before, now = (pd.read_csv(f"{name}/history.csv")["loss"] for name in (run, f"{run}-warm"))
    assert now.iloc[0] == pytest.approx(before.iloc[-1], rel=1e-9)


@pytest.mark.parametrize(("estimator", "data"), [("logistic", "labels"), ("ridge", "numbers"), ("linear", "numbers")])
def test_a_pickled_estimator_can_be_fitted_again(estimator, data):
    model, table = pickle.loads(Path(f"{estimator}.pickle").read_bytes()), pd.read_csv(f"{data}.csv")
    before = model.coef_.copy()
    for one in (clone(model), model):
        np.testing.assert_allclose(one.fit(table.iloc[:, :-1], table.iloc[:, -1]).coef_, before, rtol=1e-5)
