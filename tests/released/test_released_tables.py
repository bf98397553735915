"""The files of commit 3e35bb6 open, predict as they did, and continue."""

import contextlib
import pickle
import shutil
from pathlib import Path

import numpy as np
import pytest
from released_files import WITH_TABLES as RELEASE
from released_files import assert_same, assert_same_model, check_predictions
from sklearn.base import clone
from table_calls import ESTIMATORS, FITS, fitted, frame, predictions
from waiting_ranks import wait_for_all_ranks

from goco_mpi import LogisticRegression, load_model, train
from goco_mpi.cli.main import main
from goco_mpi.record.run_directory import read_run

pytestmark = pytest.mark.filterwarnings("ignore::sklearn.exceptions.InconsistentVersionWarning")


@pytest.fixture(scope="module", autouse=True)
def among_the_files(tmp_path_factory):
    with contextlib.chdir(RELEASE.unpack(tmp_path_factory.mktemp("released"))):
        yield


@pytest.mark.medium
@pytest.mark.parametrize("run", RELEASE.expected["runs"])
def test_a_run_on_a_table_predicts_and_reports(run, capsys):
    check_predictions(RELEASE, run, capsys)
    assert main(["report", run]) == 0


def test_a_resumed_run_reports():
    assert main(["report", "resumed"]) == 0


@pytest.mark.filterwarnings("ignore:X has values that training has not seen")
@pytest.mark.parametrize("name", ESTIMATORS)
def test_a_pickled_model_of_a_table_predicts_the_same(name):
    model, (*_, columns, _) = pickle.loads(Path(f"{name}.pickle").read_bytes()), ESTIMATORS[name]
    assert clone(model).get_params() == model.get_params()
    assert_same(predictions(model, columns), RELEASE.expected["estimators"][name], 1e-10)


def test_a_shard_store_of_a_table_gives_its_model():
    model, expected = LogisticRegression().fit("store"), RELEASE.expected["calls"]["store"]
    np.testing.assert_allclose(model.coef_, expected["coef"], rtol=1e-5, atol=1e-7)
    assert model.predict(frame()[model.feature_names_in_][:20]).tolist() == expected["predicted"]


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
            resumed, whole = read_run(Path(checkpoint)), read_run(Path(run))
            assert resumed.run["result"]["resumed_from"]["rounds"][0] > 0
            if RELEASE.method_of(run) == "lbfgs":
                assert_same_model(RELEASE, checkpoint, run)
            else:  # gossip ends after a few rounds, far from the optimum
                first, *_, last = whole.history["loss"]
                assert resumed.history["loss"][-1] <= last + 0.05 * abs(first - last)
        wait_for_all_ranks()
