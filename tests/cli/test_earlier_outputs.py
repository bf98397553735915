"""A command begins, continues or refuses, by what earlier jobs and the user have left in and beside its directory."""

import errno
import json
import os
import shutil
from pathlib import Path

import numpy as np
import own_models
import pytest

from goco_mpi import LinearRegression, partial_mean, train
from goco_mpi.cli.main import main
from goco_mpi.errors import InputError
from goco_mpi.record.run_directory import read_result_params, read_run

pytestmark = [pytest.mark.medium, pytest.mark.variants("all")]

EXPERIMENT = """
rounds = 4
data = {source = "t.csv", target = "y", shards = 2}
model = {kind = "least_squares", l2 = 0.1}
method = {kind = "dgd", preconditioned = false}
"""
ROWS = np.random.default_rng(0).normal(size=(60, 3)).round(3)
RUN, SIMULATE = "run e.toml --out out --quiet", "simulate e.toml --ranks 2 --out out --quiet"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: None)
    monkeypatch.chdir(tmp_path)
    np.savetxt("t.csv", ROWS, "%g", ",", header="a,b,y", comments="")
    Path("e.toml").write_text(EXPERIMENT)


def goco(line):
    return main(line.split())


def stored():
    return {path: path.is_file() and path.read_bytes() for path in Path().rglob("*")}


def is_refused(line):
    before = stored()
    return goco(line) == 2 and stored() == before


def crash(**options):
    def callback(round_, _):
        if round_ == 15:
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        train("e.toml", overrides=["rounds=20", "checkpoint.every=2"], out="out", callback=callback, **options)


def stop():
    train("e.toml", overrides=[f"rounds={10**9}", "stop.time_limit_s=0.05"], out="out")


def fit():
    return LinearRegression(out="out").fit(ROWS[:, :2], ROWS[:, 2])


def loop():
    with partial_mean(np.zeros(1), out="out", force=True) as means:
        means.average(np.ones(1))


@pytest.mark.parametrize("command", ["report", "replay"])
def test_companions_of_a_named_run_are_skipped(command):
    assert goco(RUN) == 0
    Path("out.status").mkdir()
    Path("out.stop").touch()
    Path("out.ended").touch()
    assert goco(f"{command} {' '.join(sorted(map(str, Path().glob('out*'))))}") == 0
    assert goco(f"{command} out.checkpoints") == 2


@pytest.mark.parametrize("command", [RUN, SIMULATE])
def test_a_deleted_finished_run_begins_anew(command):
    assert goco(RUN) == 0
    earlier = set(Path("out.checkpoints").iterdir())
    shutil.rmtree("out")
    assert goco(command) == 0
    assert earlier and not any(path.exists() for path in earlier)
    assert read_run(Path("out")).run["result"]["resumed_from"] is None


@pytest.mark.parametrize("earlier", ["crashed", "stopped", "crashed after a result"])
def test_checkpoints_without_a_finished_result_are_kept(earlier):
    if earlier == "crashed after a result":
        assert goco(RUN) == 0
    stop() if earlier == "stopped" else crash(resume=True)
    shutil.rmtree("out", ignore_errors=True)
    assert all(map(is_refused, (RUN, SIMULATE, f"{SIMULATE} --force")))


@pytest.mark.parametrize("option", ["resume", "force"])
def test_a_simulation_keeps_checkpoints_beyond_the_result(option):
    assert goco(RUN) == 0
    crash(**{option: True})
    assert is_refused(f"{SIMULATE} --force")


def test_a_simulation_replaces_a_stopped_run_with_its_checkpoints():
    stop()
    earlier = set(Path("out.checkpoints").iterdir())
    assert goco(f"{SIMULATE} --force") == 0 and earlier and not any(path.exists() for path in earlier)


@pytest.mark.parametrize("command", [RUN, SIMULATE, "sweep s.toml --out out --jobs 1"])
def test_a_full_disk_leaves_nothing_behind(command, monkeypatch, capsys):
    def open_or_fail(path, mode="r", *arguments, **options):
        if "x" in mode:
            raise OSError(errno.ENOSPC, "No space left on device")
        return open_file(path, mode, *arguments, **options)

    Path("s.toml").write_text('base = "e.toml"\ngrid = {ranks = [2]}\n')
    open_file = Path.open
    monkeypatch.setattr(Path, "open", open_or_fail)
    assert is_refused(command) and "No space left" in capsys.readouterr().err


WRITERS = {
    "run": lambda: train("e.toml", out="out", force=True),
    "fit": fit,
    "loop": loop,
    "store": lambda: goco("shard t.csv out --target y --shards 2 --quiet"),
    "sweep": lambda: goco("sweep s.toml --out out --member 0"),
}


@pytest.mark.parametrize("kind", ["run", "fit", "loop"])
def test_a_directory_with_only_foreign_files_is_used(kind):
    Path("out").mkdir()
    files = [Path("out", name) for name in ("slurm-1.out", ".gitkeep", "manifest.json", "results.csv")]
    for file in files:
        file.write_text("mine")
    WRITERS[kind]()
    assert {file.read_text() for file in files} == {"mine"}
    assert goco("report out") == 0


@pytest.mark.parametrize("earlier", WRITERS)
def test_a_directory_of_another_kind_is_refused(earlier):
    Path("s.toml").write_text('mode = "mpi"\nbase = "e.toml"\ngrid = {ranks = [2]}\n')
    WRITERS[earlier]()
    before = stored()
    for kind in {"run", "fit", "loop"} - {earlier}:
        with pytest.raises(InputError, match=f"is the directory of a.* {earlier}"):
            WRITERS[kind]()
    assert stored() == before


def make_record_old():
    run = json.loads((file := Path("out/run.json")).read_text())
    del run["files"]
    file.write_text(json.dumps(run))


def test_content_decides_on_the_state_of_an_old_record(tmp_path):
    own_models.write(tmp_path)
    assert goco(f"{RUN} --set rounds=4") == 0
    make_record_old()
    params = read_result_params(Path("out"))
    np.savez("out/state.npz", mine=np.arange(params.size, dtype=float))
    assert is_refused(f"{RUN} --force")
    np.savez("out/state.npz", weight=params[:-1].astype(np.float32), n_batches=7)
    os.utime("out/state.npz", (0, 0))
    assert goco(f"{RUN} --force") == 0


def test_shape_decides_on_the_first_parameters_of_an_old_record():
    assert goco(RUN) == 0
    make_record_old()
    params = read_result_params(Path("out"))
    np.save("out/first_params.npy", np.ones(params.size + 1))
    assert is_refused(f"{RUN} --force")
    np.save("out/first_params.npy", params)
    os.utime("out/first_params.npy", (0, 0))
    assert goco(f"{RUN} --force") == 0


def test_a_damaged_record_is_kept_and_its_checkpoints_resume(capsys):
    assert goco(RUN) == 0
    params = read_result_params(Path("out"))
    os.truncate("out/run.json", 99)
    assert is_refused(f"{RUN} --resume") and "rename 'out'" in capsys.readouterr().err
    Path("out").rename("damaged")
    assert goco(f"{RUN} --resume") == 0
    np.testing.assert_array_equal(read_result_params(Path("out")), params)
    os.truncate("out/run.json", 99)
    shutil.rmtree("out.checkpoints")
    capsys.readouterr()
    assert is_refused(f"{RUN} --resume") and "--force" in capsys.readouterr().err
    assert goco(f"{RUN} --force") == 0


def test_files_without_their_record_are_all_named(capsys):
    assert goco(RUN) == 0
    Path("out/run.json").unlink()
    assert is_refused(f"{RUN} --resume")
    said = capsys.readouterr().err
    assert "no intact run.json" in said and all(path.name in said for path in Path("out").iterdir())


@pytest.mark.parametrize("damage", [lambda file: os.truncate(file, 50), os.unlink])
def test_a_fit_without_its_record_names_the_remedy(damage):
    fit()
    damage("out/fit.json")
    before = stored()
    with pytest.raises(InputError, match=r"checkpoint\.npz, .*model\.npz.* no intact fit\.json.* Move"):
        fit()
    assert stored() == before


def test_a_fit_replaces_a_damaged_model_but_no_foreign_one():
    fit()
    os.truncate("out/model.npz", 50)
    fit()
    np.savez("out/model.npz", mine=np.ones(2))
    before = stored()
    with pytest.raises(InputError, match=r"model\.npz"):
        fit()
    assert stored() == before


@pytest.mark.parametrize("make", [Path.touch, lambda path: path.symlink_to("unmounted/checkpoints")])
def test_default_checkpoints_are_checked_before_the_rounds(make, capsys):
    make(Path("out.checkpoints"))
    assert is_refused(RUN) and "Checkpoints cannot be written" in capsys.readouterr().err


def test_an_old_record_knows_its_checkpoints_by_the_experiment():
    stop()
    run = json.loads((file := Path("out/run.json")).read_text())
    del run["files"], run["environment"]["job"]
    file.write_text(json.dumps(run | {"config": run["config"] | {"seed": 9}}))
    assert is_refused(f"{SIMULATE} --force")
    file.write_text(json.dumps(run))
    assert goco(f"{SIMULATE} --force") == 0
