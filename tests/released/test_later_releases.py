"""The files from 0.2.0 on open and continue, and predict as they did."""

import contextlib
import json
import pickle
import re
import shutil
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from goco_command import goco
from released_files import (
    UNFINISHED,
    WITH_DEALS,
    WITH_EDITIONS,
    WITH_OWN_MODELS,
    WITH_PATHS,
    WITH_REFIT,
    Release,
    assert_same,
    assert_same_model,
    assert_same_outputs,
    check_predictions,
    check_replay,
    flag_for,
)
from resumed_runs import resumed_in
from sklearn.base import clone
from stored_fits import DIRECTORIES, FITS, OF_THREE_RANKS, rows_of
from waiting_ranks import wait_for_all_ranks

from goco_mpi import load_model, train

pytestmark = pytest.mark.filterwarnings("ignore:The best", "ignore::sklearn.exceptions.InconsistentVersionWarning")

RELEASES = {release.name: release for release in (WITH_PATHS, WITH_EDITIONS, WITH_REFIT, WITH_DEALS, WITH_OWN_MODELS)}
of_all_releases = pytest.mark.parametrize("release", RELEASES, indirect=True)


def for_each(argument: str, values: Callable[[Release], Iterable[str]]) -> pytest.MarkDecorator:
    """Run a test with each release, and each of its values of an argument."""
    cases = [(name, value) for name, release in RELEASES.items() for value in values(release)]
    return pytest.mark.parametrize(("release", argument), cases, indirect=["release"])


def fits_of_three_ranks(release: Release) -> list[str]:
    return [name for name in OF_THREE_RANKS if release.has(f"fits3/{name}")]


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    return {name: release.unpack(tmp_path_factory.mktemp("released")) for name, release in RELEASES.items()}


@pytest.fixture(autouse=True)
def release(request: pytest.FixtureRequest, unpacked: dict[str, Path]) -> Iterator[Release]:
    """The release among whose files a test runs; by default 0.3.0."""
    name = getattr(request, "param", WITH_EDITIONS.name)
    with contextlib.chdir(unpacked[name]):
        yield RELEASES[name]


@pytest.fixture
def rank() -> Iterator[int]:
    """This rank, among the files of rank 0."""
    from mpi4py import MPI

    world = MPI.COMM_WORLD
    with contextlib.chdir(world.bcast(Path.cwd())):
        yield world.rank
        wait_for_all_ranks()


def accuracy_of(name: str) -> float:
    """Return the accuracy of a fit. Those on folds end early, so that another step changes their losses a little."""
    return 1e-4 if name.endswith(("cv", "float32", "goco", "of_file")) else 1e-6


@pytest.mark.variants(5)
@for_each("run", lambda release: release.expected["runs"])
def test_a_stored_run_predicts_and_scores_the_same(
    release: Release, run: str, capsys: pytest.CaptureFixture[str]
) -> None:
    check_predictions(release, run, capsys)
    expected = release.expected["runs"][run]
    scores = json.loads(goco("score", run, expected["data"], "--json", *flag_for(run)))["model"]
    assert {name: scores[name] for name in expected["scores"]} == pytest.approx(expected["scores"], rel=1e-9)


@pytest.mark.variants(5)
@for_each("run", lambda release: release.runs)
def test_a_stored_run_is_reported_and_replayed_or_refused(release: Release, run: str) -> None:
    assert re.split("[_-]", run)[0] in goco("report", run)
    config = json.loads(release.contents[f"{run}/run.json"])["config"]
    has_other_steps = config["method"].get("preconditioned") or config["method"]["kind"] == "push_pull"
    assert check_replay(run) == (config.get("edition") == 4 and not has_other_steps)


@of_all_releases
def test_stored_simulations_are_reported() -> None:
    assert "rounds" in goco("report", "simulated", "--targets", "0.5")
    assert "timed" in goco("report", "timed")


@of_all_releases
def test_a_stored_sweep_is_not_run_again() -> None:
    before = {path: path.read_bytes() for path in Path("sweep").rglob("run.json")}
    goco("sweep", "sweep.toml", "--out", "sweep", "--jobs", "1")
    assert len(before) == 2
    assert {path: path.read_bytes() for path in Path("sweep").rglob("run.json")} == before
    assert set(pd.read_csv("sweep/results.csv")["status"]) == {"done"}


@of_all_releases
def test_a_stored_status_can_be_watched() -> None:
    for file in Path("running.status").iterdir():
        file.touch()
    assert "of 12" in goco("watch", "running", "--once")


@for_each("name", lambda release: release.expected["estimators"])
def test_a_pickled_estimator_gives_the_same_outputs(release: Release, name: str) -> None:
    model = pickle.loads(Path(f"{name}.pickle").read_bytes())
    assert repr(clone(model)) == repr(model)
    assert_same(FITS[name].described(model), release.expected["estimators"][name], 1e-5 if "float32" in name else 1e-10)


@for_each("name", lambda release: release.expected["of tables"])
def test_a_pickled_pipeline_or_loaded_model_predicts_the_same(release: Release, name: str) -> None:
    model = pickle.loads(Path(f"{name}.pickle").read_bytes())
    np.testing.assert_allclose(
        model.predict_proba(rows_of("table")[:8]), release.expected["of tables"][name], rtol=1e-10
    )


def assert_same_fit(fit, model, expected, accuracy):
    """The scores of the folds do not count, as a search may begin again with other folds."""
    found = fit.described(model) | {name: values for name, values in expected.items() if name.endswith("_path_")}
    if getattr(model, "pairs", None):
        assert_same_outputs(model, expected["coef_"], expected["intercept_"], accuracy)
        found |= {name: expected[name] for name in ("coef_", "intercept_")}
    assert_same(found, expected, accuracy)


@of_all_releases
def test_a_stored_shard_store_gives_its_model(release: Release) -> None:
    assert_same_fit(FITS["store"], FITS["store"].fitted(), release.expected["estimators"]["store"], 1e-6)


@pytest.mark.parametrize("release", [WITH_OWN_MODELS.name], indirect=True)
@pytest.mark.parametrize("name", ["classes", "counts", "numbers", "goco", "goco_exact", "allreduce"])
def test_a_file_of_init_still_trains(name: str) -> None:
    result = train(f"init_{name}.toml", out=f"of-init-{name}")
    assert result.success
    assert result.fun < 0.9 * result.history[0]["loss"]


def assert_history_goes_on(release: Release, stored: str, out: Path | str) -> None:
    before = json.loads(release.contents[f"{stored}/fit.json"])["history"]
    assert json.loads(Path(out, "fit.json").read_text())["history"][: len(before)] == before


@pytest.mark.variants(4)
@for_each("directory", lambda release: release.fit_directories)
def test_a_stored_fit_continues_to_its_model(release: Release, directory: str, tmp_path: Path) -> None:
    name, out = directory.partition("@")[0], shutil.copytree(f"fits/{directory}", tmp_path / "fit")
    fit, expected = DIRECTORIES[name], release.expected["fits"][name]
    assert fit.kind in goco("report", str(out))
    if name == directory:
        assert load_model(out).coef_.ravel().tolist() == np.ravel(expected["coef_"]).tolist()
    assert_same_fit(fit, fit.fitted(out=out), expected, accuracy_of(name))
    assert_history_goes_on(release, f"fits/{directory}", out)


def check_continued(release: Release, name: str) -> None:
    """Check that the finished and the stopped fit of 3 ranks give their model, and keep their iterations."""
    fit = OF_THREE_RANKS[name]
    for out in (f"fits3/{name}", f"fits3/{name}@stopped"):
        assert_same_fit(fit, fit.fitted(out=out), release.expected["fits3"][name], accuracy_of(name))
        assert_history_goes_on(release, out, out)


@pytest.mark.variants(5)
@for_each("name", fits_of_three_ranks)
def test_a_fit_of_three_ranks_continues_in_one_process(release: Release, name: str) -> None:
    check_continued(release, name)


@pytest.mark.parametrize("release", [WITH_REFIT.name, WITH_DEALS.name, WITH_OWN_MODELS.name], indirect=True)
def test_a_stored_run_keeps_its_standard_errors(release: Release) -> None:
    errors = load_model("errors").coef_table()["standard_error"]
    np.testing.assert_allclose(errors, release.expected["standard errors"], rtol=1e-9)


@pytest.mark.mpi(min_size=3)
@pytest.mark.ranks(3)  # 3 ranks wrote the checkpoints
class TestOnThreeRanks:
    @pytest.mark.medium
    @pytest.mark.variants(3)
    @for_each("checkpoint", lambda release: release.checkpoints)
    def test_a_checkpoint_resumes_to_its_model(self, release: Release, checkpoint: str, rank: int) -> None:
        self.check_resumed(release, checkpoint, checkpoint.partition("@")[0], rank)

    @pytest.mark.medium
    @of_all_releases
    def test_a_stopped_path_continues_to_its_model(self, release: Release, rank: int) -> None:
        self.check_resumed(release, "stopped", "path_l2", rank)

    @pytest.mark.medium
    @pytest.mark.variants("all")
    @for_each("out", lambda release: filter(release.has, UNFINISHED))
    def test_an_unfinished_run_gets_more_rounds(self, release: Release, out: str, rank: int) -> None:
        self.check_resumed(release, out, out.removesuffix("-unfinished"), rank)

    @pytest.mark.medium
    @pytest.mark.variants(3)
    @for_each("name", fits_of_three_ranks)
    def test_a_fit_of_three_ranks_continues(self, release: Release, name: str, rank: int) -> None:
        check_continued(release, name)

    @pytest.mark.variants(2)
    @for_each("directory", lambda release: release.fit_directories)
    def test_a_fit_of_one_process_continues(self, release: Release, directory: str, rank: int) -> None:
        fit = DIRECTORIES[name := directory.partition("@")[0]]
        assert_same_fit(fit, fit.fitted(out=f"fits/{directory}"), release.expected["fits"][name], accuracy_of(name))

    @staticmethod
    def check_resumed(release: Release, out: str, run: str, rank: int) -> None:
        result = train(f"{run}.toml", overrides=["checkpoint.every=1000"], out=out, resume=True)
        assert result.success or release.result_of(run).get("biased")
        if rank == 0:
            assert resumed_in(out) > 0
            assert_same_model(release, out, run)
            assert not check_replay(out)

    @of_all_releases
    def test_a_finished_run_is_not_run_again(self, release: Release, rank: int) -> None:
        result = train("default.toml", out="default", resume=True)
        np.testing.assert_allclose(result.x, np.load("default/params.npy")[0], rtol=1e-12)
        assert Path("default/run.json").read_bytes() == release.contents["default/run.json"]

    @of_all_releases
    def test_a_warm_start_begins_at_the_stored_loss(self, release: Release, rank: int) -> None:
        keys = ["checkpoint.every=1000", *["edition=1"] * (release is WITH_PATHS)]
        result = train("counts.toml", overrides=keys, out="counts-warm", warm_start="counts")
        assert result.history[0]["loss"] == pytest.approx(pd.read_csv("counts/history.csv")["loss"].iloc[-1], rel=1e-9)
