"""The files from 0.2.0 on open and continue, and their calls and experiment files give the same results."""

import contextlib
import json
import pickle
import re
import shutil
import tomllib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from calls_0_2_0 import EXPERIMENT_FILES, TABLE, rows_of
from calls_0_3_0 import MANY_ROWS, OF_THREE_RANKS
from calls_0_4_0 import DIRECTORIES, FITS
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
)
from sklearn.base import clone
from waiting_ranks import wait_for_all_ranks

from goco_mpi import load_model, train

pytestmark = pytest.mark.filterwarnings("ignore:The best", "ignore::sklearn.exceptions.InconsistentVersionWarning")

RELEASES = {release.name: release for release in (WITH_PATHS, WITH_EDITIONS, WITH_REFIT, WITH_DEALS, WITH_OWN_MODELS)}
of_all_releases = pytest.mark.parametrize("release", RELEASES, indirect=True)


def for_each(argument: str, values: Callable[[Release], Iterable[str]]) -> pytest.MarkDecorator:
    """Run a test with each release, and each of its values of an argument."""
    cases = [(name, value) for name, release in RELEASES.items() for value in values(release)]
    return pytest.mark.parametrize(("release", argument), cases, indirect=["release"])


def for_each_call(
    argument: str, values: Callable[[Release], Iterable[str]], inputs: Callable[[Release, str], Iterable[str]]
) -> pytest.MarkDecorator:
    """Run a test once for all the releases that have made a call on the same input files.

    The test runs among the files of the first one, and gets all of them as ``releases``.
    """
    groups: dict[tuple[object, ...], list[Release]] = {}
    for release in RELEASES.values():
        for value in values(release):
            contents = [release.contents[name] for name in inputs(release, value)]
            groups.setdefault((value, *contents), []).append(release)
    cases = [
        pytest.param(
            releases[0].name,
            releases,
            value,
            id=f"{'+'.join(release.name for release in releases)}-{value}",
            marks=[pytest.mark.medium] * (value == "lasso_cv"),
        )
        for (value, *_), releases in groups.items()
    ]
    return pytest.mark.parametrize(("release", "releases", argument), cases, indirect=["release"])


def data_files(release: Release, has_store: bool = False) -> list[str]:
    store = [name for name in release.contents if name.startswith("store/")] if has_store else []
    return [TABLE, "policies.parquet", "words.svm", *store]


def inputs_of_fit(release: Release, call: str) -> list[str]:
    return data_files(release, FITS[call].source == "store")


def inputs_of_run(release: Release, run: str) -> list[str]:
    source = tomllib.loads(release.contents[f"{run}.toml"].decode())["data"]["source"]
    return [f"{run}.toml", *data_files(release, source == "store")]


def inputs_of_experiment_file(release: Release, name: str) -> list[str]:
    return [EXPERIMENT_FILES[name].args[0], *data_files(release)]


def repeatable(release: Release) -> list[str]:
    """Return the runs that depend neither on the clock, nor on a range and folds that have been corrected since."""
    others = ("slow_rank", "path_l2", "path_l1") if release is WITH_PATHS else ("slow_rank",)
    return [run for run in release.expected["runs"] if run not in others]


def simulable(release: Release) -> list[str]:
    """Return the repeatable runs that have one fit, as a simulation has."""
    runs = [run for run in repeatable(release) if not run.startswith(("path", "search"))]
    return [run for run in runs if "refit" not in release.result_of(run)]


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
    scores = json.loads(goco("score", run, expected["data"], "--json"))["model"]
    assert {name: scores[name] for name in expected["scores"]} == pytest.approx(expected["scores"], rel=1e-9)


@pytest.mark.variants(5)
@for_each("run", lambda release: release.runs)
def test_a_stored_run_is_reported_and_replays(release: Release, run: str) -> None:
    assert re.split("[_-]", run)[0] in goco("report", run)
    assert "within" in goco("replay", run)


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
    found = fit.described(model)
    if getattr(model, "pairs", None):
        assert_same_outputs(model, expected["coef_"], expected["intercept_"], accuracy)
        found |= {name: expected[name] for name in ("coef_", "intercept_")}
    assert_same(found, expected, accuracy)


@pytest.mark.variants(10)
@for_each_call("call", lambda release: release.expected["estimators"], inputs_of_fit)
def test_a_fit_gives_the_same_model(releases: list[Release], call: str) -> None:
    model = FITS[call].fitted()
    for release in releases:
        assert_same_fit(FITS[call], model, release.expected["estimators"][call], accuracy_of(call))


@pytest.mark.variants(4)
@for_each("directory", lambda release: release.fit_directories)
def test_a_stored_fit_continues_to_its_model(
    release: Release, directory: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    name, out = directory.partition("@")[0], shutil.copytree(f"fits/{directory}", tmp_path / "fit")
    fit, expected = DIRECTORIES[name], release.expected["fits"][name]
    assert fit.kind in goco("report", str(out))
    if name == directory:
        assert load_model(out).coef_.ravel().tolist() == np.ravel(expected["coef_"]).tolist()
    assert_same_fit(fit, fit.fitted(out=out, verbose=1), expected, accuracy_of(name))
    assert "resumed after" in capsys.readouterr().out


@pytest.mark.variants(5)
@for_each_call("run", simulable, inputs_of_run)
def test_a_simulation_gives_the_model_of_the_stored_run(releases: list[Release], run: str) -> None:
    goco("simulate", f"{run}.toml", "--ranks", "3", "--out", f"{run}-simulated", "--quiet")
    for release in releases:
        assert_same_model(release, f"{run}-simulated", run)


@pytest.mark.variants(4)
@for_each_call("name", lambda release: release.expected["experiment files"], inputs_of_experiment_file)
def test_files_of_init_and_examples_give_the_same_parameters(releases: list[Release], name: str) -> None:
    is_optimum = name.startswith("init") and name not in ("init_goco", "init_allreduce")
    found = EXPERIMENT_FILES[name]()
    for release in releases:
        assert_same(found, release.expected["experiment files"][name], 1e-4 if is_optimum else 1e-7)


@pytest.mark.parametrize("name", MANY_ROWS)
def test_edition_2_keeps_its_test_rows_and_shards(release: Release, name: str) -> None:
    assert_same(MANY_ROWS[name](), release.expected["many rows"][name], 1e-9)


def check_continued(release: Release, name: str) -> None:
    """Check that the finished and the stopped fit of 3 ranks give their model, and keep their iterations."""
    fit = OF_THREE_RANKS[name]
    for out in (f"fits3/{name}", f"fits3/{name}@stopped"):
        assert_same(fit.described(fit.fitted(out=out)), release.expected["fits3"][name], accuracy_of(name))
        before = json.loads(release.contents[f"{out}/fit.json"])["history"]
        assert json.loads(Path(out, "fit.json").read_text())["history"][: len(before)] == before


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
    @pytest.mark.variants(1)
    @for_each_call("run", repeatable, inputs_of_run)
    def test_an_experiment_file_gives_the_same_model(self, releases: list[Release], run: str, rank: int) -> None:
        result = train(f"{run}.toml", overrides=["checkpoint.every=1000"], out=f"{run}-again")
        for release in releases:
            assert result.success != bool(release.result_of(run).get("biased"))
            if rank == 0:
                assert_same_model(release, f"{run}-again", run)

    @pytest.mark.medium
    @pytest.mark.variants(3)
    @for_each("checkpoint", lambda release: release.checkpoints)
    def test_a_checkpoint_resumes_to_the_same_model(self, release: Release, checkpoint: str, rank: int) -> None:
        self.check_resumed(release, checkpoint, checkpoint.partition("@")[0], rank)

    @pytest.mark.medium
    @of_all_releases
    def test_a_stopped_path_continues_with_its_folds(self, release: Release, rank: int) -> None:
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
        assert result.success != bool(release.result_of(run).get("biased"))
        if rank == 0:
            assert json.loads(Path(out, "run.json").read_text())["result"]["resumed_from"]["rounds"][0] > 0
            assert_same_model(release, out, run)
            assert "within" in goco("replay", out)
            if path := release.result_of(run).get("path"):
                np.testing.assert_allclose(result.path["values"], path["values"], rtol=1e-9)
                np.testing.assert_allclose(result.path["losses"], path["losses"], rtol=1e-3)

    @of_all_releases
    def test_a_finished_run_is_not_run_again(self, release: Release, rank: int) -> None:
        result = train("default.toml", out="default", resume=True)
        np.testing.assert_allclose(result.x, np.load("default/params.npy")[0], rtol=1e-12)
        assert Path("default/run.json").read_bytes() == release.contents["default/run.json"]

    @of_all_releases
    def test_a_warm_start_begins_at_the_stored_loss(self, rank: int) -> None:
        result = train("counts.toml", overrides=["checkpoint.every=1000"], out="counts-warm", warm_start="counts")
        assert result.history[0]["loss"] == pytest.approx(pd.read_csv("counts/history.csv")["loss"].iloc[-1], rel=1e-9)
