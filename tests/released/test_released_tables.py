"""The files of commit 3e35bb6 open and continue, and its calls on frames and files give the same results."""

import contextlib
import pickle
import shutil
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from released_files import WITH_TABLES as RELEASE
from released_files import assert_same, assert_same_model, check_predictions
from sklearn.base import clone
from table_calls import CALLS, ESTIMATORS, FITS, fitted, frame, predictions
from waiting_ranks import wait_for_all_ranks

from goco_mpi import load_model, train
from goco_mpi.cli.main import main
from goco_mpi.record.run_directory import read_run

pytestmark = pytest.mark.filterwarnings("ignore::sklearn.exceptions.InconsistentVersionWarning")

IN_FIRST_ITERATION = {f"{run}@state{version}-0" for run in ("dependent", "l2") for version in (3, 4, 5, 6)}
"""Checkpoints after the first sum of an iteration with several sums. A resumed run repeats that sum as its round 0."""


@pytest.fixture(scope="module", autouse=True)
def among_the_files(tmp_path_factory):
    with contextlib.chdir(RELEASE.unpack(tmp_path_factory.mktemp("released"))):
        yield


@pytest.mark.medium
@pytest.mark.parametrize("run", RELEASE.expected["runs"])
def test_a_run_on_a_table_predicts_and_replays(run, capsys):
    check_predictions(RELEASE, run, capsys)
    assert main(["report", run]) == 0
    assert main(["replay", run]) == 0
    assert "within" in capsys.readouterr().out


def test_a_resumed_run_replays_or_names_the_solver(capsys):
    assert main(["report", "resumed"]) == 0
    assert main(["replay", "resumed"]) == 0 or "another version of the solver" in capsys.readouterr().err


@pytest.mark.filterwarnings("ignore:X has values that training has not seen")
@pytest.mark.parametrize("name", ESTIMATORS)
def test_a_pickled_model_of_a_table_predicts_the_same(name):
    model, (*_, columns, targets) = pickle.loads(Path(f"{name}.pickle").read_bytes()), ESTIMATORS[name]
    assert clone(model).get_params() == model.get_params()
    assert_same(predictions(model, columns), RELEASE.expected["estimators"][name], 1e-10)
    again = clone(model).fit(frame()[columns], None if targets is None else frame()[targets])
    assert_same(predictions(again, columns), RELEASE.expected["estimators"][name], 1e-6)
    assert_same(predictions(fitted(*ESTIMATORS[name]), columns), RELEASE.expected["estimators"][name], 1e-6)


@pytest.mark.medium
@pytest.mark.parametrize("name", CALLS)
def test_calls_on_frames_and_files_give_the_same_results(name):
    assert_same(CALLS[name](), RELEASE.expected["calls"][name], 1e-6)


@pytest.mark.variants(20)
@pytest.mark.parametrize("directory", RELEASE.fit_directories)
def test_the_directory_of_a_fit_continues_to_its_model(directory, tmp_path, capsys):
    name, out = directory.partition("@")[0], shutil.copytree(f"fits/{directory}", tmp_path / "fit")
    expected = RELEASE.expected["fits"][name]
    if name == directory:
        assert load_model(out).coef_.ravel().tolist() == np.ravel(expected).tolist()
    np.testing.assert_allclose(fitted(*FITS[name], out=out, verbose=1).coef_, expected, rtol=1e-5, atol=1e-7)
    assert "resumed after" in capsys.readouterr().out


@pytest.mark.mpi(min_size=3)
@pytest.mark.ranks(3)  # 3 ranks wrote the checkpoints
@pytest.mark.parametrize("checkpoint", RELEASE.checkpoints)
def test_a_checkpoint_of_a_table_resumes_to_its_model(checkpoint):
    from mpi4py import MPI

    world, run = MPI.COMM_WORLD, checkpoint.partition("@")[0]
    with contextlib.chdir(world.bcast(Path.cwd())):
        assert train(f"{run}.toml", overrides=["checkpoint.every=1000"], out=checkpoint, resume=True).success
        if world.rank == 0:
            stored_rounds = read_run(Path(checkpoint)).run["result"]["resumed_from"]["rounds"][0]
            first_round = pd.read_csv(f"{checkpoint}/history.csv")["round"][0]
            assert stored_rounds > 0
            assert first_round == stored_rounds - (checkpoint in IN_FIRST_ITERATION)
            assert_same_model(RELEASE, checkpoint, run)
            assert main(["replay", checkpoint]) == 0
        wait_for_all_ranks()
