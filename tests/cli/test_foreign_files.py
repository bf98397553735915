"""Each command and entry that writes keeps every foreign byte in and beside its output, also if it fails half-way."""

import contextlib
import errno
import itertools
import json
import os
import re
import shutil
import sys
from pathlib import Path

import numpy as np
import pytest

from goco_mpi import LinearRegression, partial_mean, train
from goco_mpi.cli.main import main
from goco_mpi.errors import GocoError, InputError
from goco_mpi.record import checkpoint_files, loop_directory
from goco_mpi.record.run_directory import read_run

pytestmark = [pytest.mark.medium, pytest.mark.variants("all")]

EXPERIMENT = """
rounds = 4
data = {source = "t.csv", target = "y", shards = 2}
model = {kind = "least_squares", l2 = 0.1}
method = {kind = "dgd", preconditioned = false}
checkpoint = {every = 2}
record = {timeline = true}
"""
ROWS = np.random.default_rng(0).normal(size=(60, 3)).round(3)
HARMLESS = [
    *(
        f"out/{name}"
        for name in ("notes.txt", "scores.json", "p.csv", "inner/run.json", "start/notes", ".fit.json.swp")
    ),
    *(f"out.checkpoints/{name}" for name in ("notes", ".rank00000", "checkpoint-5/complete.json")),
    *(f"out.checkpoints/checkpoint-0000000{n}/{name}" for n in (1, 2) for name in ("notes", "rank1.npz", "in/a")),
    *("out.status/rank0.log", "out.status/.job.swp", "out.txt", ".out.0123456789ab.replaced/out/notes"),
]
"""Names that goco does not need."""
NEEDED = [
    *(f"out/{name}" for name in ("run.json", "history.csv", "params.npy", "state.npz", "first_params.npy", "start")),
    *(f"out/{name}" for name in ("fit.json", "model.npz", "loop.json", "manifest.json", "weights.npy", "data.npy")),
    *("out/start/rank00000.npz", "out.status/job", "out.status/claim", "out.status/rank0", "out.ended", "out.stop"),
]


def goco(line):
    if main(line.split()):
        raise InputError(line)


def names_in(folder="."):
    return sorted(path.name for path in Path(folder).iterdir())


def loop():
    with partial_mean(np.zeros(1), out="out", force=True) as means:
        means.average(np.ones(1))


def resume():
    train("e.toml", overrides=[f"rounds={next(ROUNDS)}"], out="out", resume=True)


ROUNDS = itertools.count(5)
DIRECTORIES = {
    "run": lambda: goco("run e.toml --out out --force --quiet"),
    "resume": resume,
    "simulate": lambda: goco("simulate e.toml --ranks 2 --out out --force --quiet"),
    "shard": lambda: goco("shard t.csv out --target y --shards 2 --force --quiet"),
    "fit": lambda: LinearRegression(out="out").fit(ROWS[:, :2], ROWS[:, 2]),
    "loop": loop,
    "sweep": lambda: goco("sweep s.toml --out out --jobs 1 --quiet"),
}
SINGLE_JOBS = [name for name in DIRECTORIES if name != "sweep"]
FILES = {
    "page.html": "report model --html",
    "figure.svg": "report model --figure",
    "figure.png": "report model --figure",
    "figure.pdf": "report model --figure",
    "timeline.json": "report model --timeline",
    "coefficients.csv": "report model --force --coefficients",
    "coefficients.parquet": "report model --force --coefficients",
    "predictions.csv": "predict model t.csv --key a --force --out",
    "predictions.parquet": "predict model t.csv --key a --force --out",
}


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: None)
    enter(tmp_path, monkeypatch)


def enter(folder, monkeypatch):
    folder.mkdir(exist_ok=True)
    monkeypatch.chdir(folder)
    np.savetxt("t.csv", ROWS, "%g", ",", header="a,b,y", comments="")
    Path("e.toml").write_text(EXPERIMENT)
    Path("s.toml").write_text('base = "e.toml"\ngrid = {ranks = [2]}\n')


def plant(names, random):
    """Create files and links where there are none yet; return a function that checks them."""
    planted = {}
    for path in map(Path, names):
        with contextlib.suppress(FileExistsError, NotADirectoryError):
            path.parent.mkdir(parents=True, exist_ok=True)
            content = json.dumps({"mine": random.bytes(8).hex()}).encode()
            if is_link := random.random() < 0.3:
                (target := Path(f"target-{random.bytes(4).hex()}").absolute()).write_bytes(content)
                path.symlink_to(target)
            else:
                with path.open("xb") as file:
                    file.write(content)
            planted[path] = is_link, content

    def check():
        assert {path: (path.is_symlink(), path.exists() and path.read_bytes()) for path in planted} == planted

    return check


class Killed(BaseException):
    """The end of a process, after which nothing is undone."""


@contextlib.contextmanager
def failing(monkeypatch, number, is_killed):
    """Let one of the renames into or out of a result fail; yield a list that is not empty once that has happened."""
    calls, failed, rename = itertools.count(), [], Path.rename

    def rename_or_fail(source, target):
        if ".status" not in str(source) and ((is_killed and failed) or next(calls) == number):
            failed.append(source)
            raise Killed if is_killed else OSError(errno.ENOSPC, "No space left on device")
        return rename(source, target)

    with monkeypatch.context() as patch, contextlib.suppress(GocoError, Killed):
        patch.setattr(Path, "rename", rename_or_fail)
        yield failed


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
@pytest.mark.parametrize("entry", DIRECTORIES)
def test_foreign_files_outlive_each_failure_and_the_next_write(entry, monkeypatch):
    write, random = DIRECTORIES[entry], np.random.default_rng(1)
    write()
    check = plant(HARMLESS, random)
    for number in itertools.count(0, 2):
        with failing(monkeypatch, number + random.integers(2), is_killed=random.random() < 0.5) as failed:
            write()
        check()
        write()
        check()
        if not failed:
            break
    assert entry not in ("run", "resume", "simulate", "shard") or number > 6


@pytest.mark.parametrize("entry", SINGLE_JOBS)
@pytest.mark.parametrize("has_output", [False, True])
def test_a_foreign_file_with_a_needed_name_is_kept(entry, has_output, tmp_path, monkeypatch):
    random = np.random.default_rng(2)
    if has_output:
        DIRECTORIES[entry]()
    for number, name in enumerate(name for name in NEEDED if not (tmp_path / name).exists()):
        enter(tmp_path / str(number), monkeypatch)
        for path in tmp_path.glob("out*"):
            shutil.copytree(path, path.name)
        check = plant([name], random)
        with contextlib.suppress(InputError):
            DIRECTORIES[entry]()
        check()


@pytest.mark.parametrize("name", FILES)
def test_a_file_replaces_only_its_own_kind(name, monkeypatch, capsys):
    import pandas as pd
    from matplotlib.figure import Figure

    goco("run e.toml --out model --quiet")
    command, path = f"{FILES[name]} {name}", Path(name)
    if name.startswith("figure"):
        (figure := Figure()).subplots().plot([1, 2])
        figure.savefig(path, dpi=110)
    elif path.suffix == ".parquet":
        pd.read_csv("t.csv").rename(columns={"y": "prediction"}).to_parquet(path)
    else:
        shutil.copy("t.csv", path)
    foreign = path.read_bytes()
    assert main(command.split()) == 2 and path.read_bytes() == foreign
    assert "does not recognise" in capsys.readouterr().err
    path.unlink()
    path.symlink_to(f"linked{path.suffix}")
    goco(command)
    own = path.read_bytes()
    with failing(monkeypatch, 0, is_killed=False) as failed:
        goco(command)
    assert failed and path.read_bytes() == own
    goco(command)
    assert path.is_symlink() and not list(Path().glob(".*"))


def test_an_svg_file_without_a_creator_is_known_by_its_salt():
    goco("run e.toml --out model --quiet")
    goco("report model --figure a.svg")
    Path("a.svg").write_text(Path("a.svg").read_text().replace("goco report", "Matplotlib"))
    goco("report model --figure a.svg")


@pytest.mark.parametrize("record", ["with a list", "of an earlier release", "damaged"])
def test_no_file_of_the_replaced_run_stays(record):
    goco("run e.toml --out first --quiet")
    for rounds in (4, 6):
        goco(f"run e.toml --out out --warm-start first --resume --set rounds={rounds} --quiet")
    assert {"start", "first_params.npy", "timeline.npz", "events.npz"} < set(names_in("out"))
    run = json.loads((file := Path("out/run.json")).read_text())
    if record != "with a list":
        del run["files"]
        file.write_text(json.dumps(run)[: 99 if record == "damaged" else None])
    for out in ("out", "new"):
        goco(f"simulate e.toml --ranks 2 --out {out} --force --quiet")
    assert names_in("out") == names_in("new")
    documents = [json.loads((one / "complete.json").read_text()) for one in Path("out.checkpoints").iterdir()]
    assert ["simulation" in one["metadata"] for one in documents] == [True, True]


def test_the_working_directory_may_be_the_run_directory(tmp_path, monkeypatch):
    goco("run e.toml --out out --quiet")
    monkeypatch.chdir("out")
    train(tmp_path / "e.toml", overrides=["rounds=6"], out=".", force=True)
    assert read_run(Path()).run["config"]["rounds"] == 6


def test_notes_in_the_place_of_a_crashed_run_do_not_stop_it():
    goco("run e.toml --out out --quiet")
    shutil.rmtree("out")
    check = plant(["out/notes"], np.random.default_rng(0))
    resume()
    check()
    assert read_run(Path("out")).run["result"]["resumed_from"]


def test_force_deletes_the_checkpoints_only_after_the_loading():
    def stored():
        return {path: path.read_bytes() for path in Path().glob("out*/**/*") if path.is_file()}

    def crash(*_):
        raise ZeroDivisionError

    goco("run e.toml --out out --quiet")
    before = stored()
    for mistake in ("--set data.target=z", "--set data.source=none.csv", "--warm-start none"):
        assert main(f"run e.toml --out out --force {mistake}".split()) == 2 and stored() == before
    with pytest.raises(ZeroDivisionError):
        train("e.toml", out="out", force=True, callback=crash)
    assert stored() == {path: content for path, content in before.items() if path.parts[0] == "out"}


def test_a_linked_checkpoint_is_never_deleted():
    goco("run e.toml --out out --quiet")
    path = checkpoint_files.complete_checkpoints(Path("out.checkpoints"))[0].path
    path.symlink_to(path.rename("archive").absolute())
    assert main(["run", "e.toml", "--out", "out", "--force"]) == 2
    for rounds in (10, 20):
        train("e.toml", overrides=[f"rounds={rounds}"], out="out", resume=True)
    assert path.is_symlink() and names_in("archive") == ["complete.json", "rank00000.npz"]


@pytest.mark.parametrize("entry", SINGLE_JOBS)
def test_a_full_disk_is_found_before_the_work(entry, monkeypatch, capsys):
    def full(_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", full)
    Path("t.csv").unlink()  # the error would name it, had the loading begun
    with pytest.raises(InputError) as raised:
        DIRECTORIES[entry]()
    assert "cannot be written: No space left" in f"{raised.value} {capsys.readouterr().err}"
    assert names_in() == ["e.toml", "s.toml"]


def test_a_run_without_an_intact_solver_begins_at_its_result(capsys):
    experiment = {"data": {"source": "breast_cancer"}, "model": {"kind": "logistic", "l2": 1e-3}}
    stopped = train(experiment | {"rounds": 8, "checkpoint": {"every": 100}}, out="out")
    for file in Path().glob("out.checkpoints/*/rank*.npz"):
        file.write_bytes(file.read_bytes()[:1000])
    resumed = train(experiment | {"rounds": 500}, out="out", resume=True)
    assert "begin again at the saved result" in capsys.readouterr().err
    np.testing.assert_array_equal(np.load("out/first_params.npy"), stopped.x)
    assert resumed.fun == pytest.approx(train(experiment | {"rounds": 500}).fun, rel=1e-6)


def test_no_record_or_page_has_the_arguments_of_a_program(monkeypatch):
    def has_password():
        return [path for path in Path().rglob("*") if path.is_file() and b"made-up" in path.read_bytes()]

    monkeypatch.setattr(sys, "argv", arguments := ["train.py", "run", "--password", "made-up"])
    for name, write in DIRECTORIES.items():
        write()
        assert not has_password()
        for path in Path().glob("out*"):
            path.rename(re.sub("^out", name, path.name))
    assert read_run(Path("run")).run["environment"]["command"][:3] == ["goco", "run", "e.toml"]
    for file in (Path("resume/run.json"), Path("loop/loop.json")):
        file.write_text(file.read_text().replace('"command": null', f'"command": {json.dumps(arguments)}'))
    goco("report resume run --html page.html")
    assert sorted(path.name for path in has_password()) == ["loop.json", "run.json"]
    assert loop_directory.read(Path("loop")).environment["command"] is None
