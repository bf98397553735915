"""The files of version 0.2.0 open and continue, and its calls and experiment files give the same results."""

import contextlib
import json
import pickle
import shutil
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from calls_0_2_0 import DIRECTORIES, EXPERIMENT_FILES, FITS, rows_of
from goco_command import goco
from released_files import WITH_PATHS as RELEASE
from released_files import assert_same, assert_same_model, check_predictions
from sklearn.base import clone

from goco_mpi import load_model, train

pytestmark = pytest.mark.filterwarnings("ignore::sklearn.exceptions.InconsistentVersionWarning")

EXPECTED = RELEASE.expected
REPEATABLE = [run for run in EXPECTED["runs"] if run not in ("slow_rank", "path_l2", "path_l1")]
"""The others depend on the clock, or on a range and folds that their files do not state."""


@pytest.fixture(scope="module", autouse=True)
def among_the_files(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    with contextlib.chdir(RELEASE.unpack(tmp_path_factory.mktemp("released"))):
        yield


@pytest.fixture
def rank() -> Iterator[int]:
    """This rank, among the files of rank 0."""
    from mpi4py import MPI

    world = MPI.COMM_WORLD
    with contextlib.chdir(world.bcast(Path.cwd())):
        yield world.rank
        world.Barrier()


def accuracy_of(name: str) -> float:
    """Return the accuracy of a fit. Those on folds end early, so that another step changes their losses a little."""
    return 1e-4 if name.endswith(("cv", "float32", "goco", "of_file")) else 1e-6


@pytest.mark.variants(5)
@pytest.mark.parametrize("run", EXPECTED["runs"])
def test_a_stored_run_predicts_and_scores_the_same(run: str, capsys: pytest.CaptureFixture[str]) -> None:
    check_predictions(RELEASE, run, capsys)
    expected = EXPECTED["runs"][run]
    scores = json.loads(goco("score", run, expected["data"], "--json"))["model"]
    assert {name: scores[name] for name in expected["scores"]} == pytest.approx(expected["scores"], rel=1e-9)


@pytest.mark.variants(5)
@pytest.mark.parametrize("run", RELEASE.runs)
def test_a_stored_run_is_reported_and_replays(run: str) -> None:
    assert run.split("_")[0] in goco("report", run)
    assert "within" in goco("replay", run)


def test_stored_simulations_are_reported() -> None:
    assert "rounds" in goco("report", "simulated", "--targets", "0.5")
    assert "timed" in goco("report", "timed")


def test_a_stored_sweep_is_not_run_again() -> None:
    before = {path: path.read_bytes() for path in Path("sweep").rglob("run.json")}
    goco("sweep", "sweep.toml", "--out", "sweep", "--jobs", "1")
    assert len(before) == 2
    assert {path: path.read_bytes() for path in Path("sweep").rglob("run.json")} == before
    assert set(pd.read_csv("sweep/results.csv")["status"]) == {"done"}


def test_a_stored_status_can_be_watched() -> None:
    for file in Path("running.status").iterdir():
        file.touch()
    assert "of 12" in goco("watch", "running", "--once")


@pytest.mark.parametrize("name", FITS)
def test_a_pickled_estimator_gives_the_same_outputs(name: str) -> None:
    model = pickle.loads(Path(f"{name}.pickle").read_bytes())
    assert repr(clone(model)) == repr(model)
    assert_same(FITS[name].described(model), EXPECTED["estimators"][name], 1e-5 if "float32" in name else 1e-10)


@pytest.mark.parametrize("name", EXPECTED["of tables"])
def test_a_pickled_pipeline_or_loaded_model_predicts_the_same(name: str) -> None:
    model = pickle.loads(Path(f"{name}.pickle").read_bytes())
    np.testing.assert_allclose(model.predict_proba(rows_of("table")[:8]), EXPECTED["of tables"][name], rtol=1e-10)


@pytest.mark.variants(10)
@pytest.mark.parametrize("name", [pytest.param(name, marks=[pytest.mark.long] * (name == "lasso_cv")) for name in FITS])
def test_a_fit_gives_the_same_model(name: str) -> None:
    assert_same(FITS[name].described(FITS[name].fitted()), EXPECTED["estimators"][name], accuracy_of(name))


@pytest.mark.variants(4)
@pytest.mark.parametrize("directory", RELEASE.fit_directories)
def test_a_stored_fit_continues_to_its_model(
    directory: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    name, out = directory.partition("@")[0], shutil.copytree(f"fits/{directory}", tmp_path / "fit")
    fit, expected = DIRECTORIES[name], EXPECTED["fits"][name]
    assert fit.kind in goco("report", str(out))
    if name == directory:
        assert load_model(out).coef_.ravel().tolist() == np.ravel(expected["coef_"]).tolist()
    assert_same(fit.described(fit.fitted(out=out, verbose=1)), expected, accuracy_of(name))
    assert "resumed after" in capsys.readouterr().out


@pytest.mark.variants(5)
@pytest.mark.parametrize("run", REPEATABLE)
def test_a_simulation_gives_the_model_of_the_stored_run(run: str) -> None:
    goco("simulate", f"{run}.toml", "--ranks", "3", "--out", f"{run}-simulated", "--quiet")
    assert_same_model(RELEASE, f"{run}-simulated", run)


@pytest.mark.variants(4)
@pytest.mark.parametrize("name", EXPERIMENT_FILES)
def test_files_of_init_and_examples_give_the_same_parameters(name: str) -> None:
    is_optimum = name.startswith("init") and name not in ("init_goco", "init_allreduce")
    assert_same(EXPERIMENT_FILES[name](), EXPECTED["experiment files"][name], 1e-4 if is_optimum else 1e-7)


@pytest.mark.mpi(min_size=3)
@pytest.mark.ranks(3)  # 3 ranks wrote the checkpoints
class TestOnThreeRanks:
    @pytest.mark.variants(1)
    @pytest.mark.parametrize("run", REPEATABLE)
    def test_an_experiment_file_gives_the_same_model(self, run: str, rank: int) -> None:
        assert train(f"{run}.toml", overrides=["checkpoint.every=1000"], out=f"{run}-again").success
        if rank == 0:
            assert_same_model(RELEASE, f"{run}-again", run)

    @pytest.mark.medium
    @pytest.mark.variants(3)
    @pytest.mark.parametrize("checkpoint", RELEASE.checkpoints)
    def test_a_checkpoint_resumes_to_the_same_model(self, checkpoint: str, rank: int) -> None:
        self.check_resumed(checkpoint, checkpoint.partition("@")[0], rank)

    @pytest.mark.medium
    def test_a_stopped_path_continues_with_its_folds(self, rank: int) -> None:
        self.check_resumed("stopped", "path_l2", rank)

    @staticmethod
    def check_resumed(out: str, run: str, rank: int) -> None:
        result = train(f"{run}.toml", overrides=["checkpoint.every=1000"], out=out, resume=True)
        assert result.success
        if rank == 0:
            assert json.loads(Path(out, "run.json").read_text())["result"]["resumed_from"]["rounds"][0] > 0
            assert_same_model(RELEASE, out, run)
            assert "within" in goco("replay", out)
            if path := json.loads(RELEASE.contents[f"{run}/run.json"])["result"].get("path"):
                np.testing.assert_allclose(result.path["values"], path["values"], rtol=1e-9)
                np.testing.assert_allclose(result.path["losses"], path["losses"], rtol=1e-3)

    def test_a_finished_run_is_not_run_again(self, rank: int) -> None:
        result = train("default.toml", out="default", resume=True)
        np.testing.assert_allclose(result.x, np.load("default/params.npy")[0], rtol=1e-12)
        assert Path("default/run.json").read_bytes() == RELEASE.contents["default/run.json"]

    def test_a_warm_start_begins_at_the_stored_loss(self, rank: int) -> None:
        result = train("counts.toml", overrides=["checkpoint.every=1000"], out="counts-warm", warm_start="counts")
        assert result.history[0]["loss"] == pytest.approx(pd.read_csv("counts/history.csv")["loss"].iloc[-1], rel=1e-9)
