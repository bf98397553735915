"""One job at a time uses a directory, and a job that has ended keeps no other from it."""

import contextlib
import json
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import numpy as np
import pytest
from experiment_tables import plain
from msgspec.structs import replace

from goco_mpi import LinearRegression, load_model, partial_mean, train
from goco_mpi.cli.main import main
from goco_mpi.config.reading import parse_config
from goco_mpi.errors import InputError, RunError
from goco_mpi.estimators.fit_run import FitRun
from goco_mpi.record import atomic_files, checkpoint_files, claim, loop_directory, status_files
from goco_mpi.record.claim import Claim
from goco_mpi.record.flatten import flatten

EXPERIMENT = plain({"rounds": 6, "method": {"kind": "allreduce"}, "checkpoint": {"every": 1}})
X = np.random.default_rng(0).normal(size=(40, 3))


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(claim, "POLL_S", 0.001)
    monkeypatch.setattr(claim, "ENDING_S", 0.003)


def taken_by(out, monkeypatch, renews=False, **owner):
    """Return the claim of a job on another node, or with other facts about its owner."""
    this_process = claim._this_process
    owner = owner or {"host": "node7", "machine": "node7"}
    with monkeypatch.context() as patch:
        patch.setattr(claim, "_this_process", lambda *given: replace(this_process(*given), **owner))
        if not renews:
            patch.setattr(Claim, "_renew", lambda *_: None)
        (other := Claim(out, "--out")).take()
    return other


def take_over(out, monkeypatch):
    """Do as a job that has found the present one silent."""
    (out.with_name(f"{out.name}.status") / "claim").unlink()
    return taken_by(out, monkeypatch)


def test_a_job_on_another_node_shows_that_it_runs(tmp_path, monkeypatch):
    monkeypatch.setattr(claim, "PERIOD_S", 0.01)
    monkeypatch.setenv("PBS_JOBID", "12.server")
    with taken_by(tmp_path / "run", monkeypatch, renews=True) as first:
        with pytest.raises(InputError, match=r"in use by job 12.server \(process \d+ on node7\)"):
            Claim(tmp_path / "run", "--out").take()
        assert not first.is_lost()


def test_a_link_to_the_directory_has_the_same_claim(tmp_path):
    (tmp_path / "latest").symlink_to(tmp_path / "run")
    with Claim(tmp_path / "run", "--out") as first, pytest.raises(InputError, match="in use"):
        assert first.take()
        Claim(tmp_path / "latest", "--out").take()


def test_a_silent_job_loses_its_claim_and_knows_it(tmp_path, monkeypatch):
    monkeypatch.setattr(claim, "SILENCE_S", 0.02)
    early, late = (taken_by(tmp_path / name, monkeypatch) for name in "ab")
    with Claim(tmp_path / "a", "--out") as second:
        assert second.take() and early.is_lost()
        early.close()
        assert not second.is_lost()
    with Claim(tmp_path / "b", "--out") as second:
        second.take()
    assert late.is_lost()  # although the other job has ended
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("case", ["killed", "pid used again", "requeued"])
def test_a_job_known_to_have_ended_is_not_awaited(case, tmp_path, monkeypatch):
    out = tmp_path / "run"
    if case == "killed":
        program = "import os, sys, pathlib, goco_mpi.record.claim as c; c.Claim(pathlib.Path(sys.argv[1]), '').take()"
        process = subprocess.Popen([sys.executable, "-c", f"{program}; os.kill(os.getpid(), 9)", out])
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)  # it stays a zombie
    elif case == "pid used again":
        taken_by(out, monkeypatch, started="1")
    else:
        monkeypatch.setenv("SLURM_JOB_ID", "5")
        taken_by(out, monkeypatch)
        monkeypatch.setenv("SLURM_RESTART_COUNT", "1")
    assert (tmp_path / "run.status" / "claim").exists()
    with monkeypatch.context() as patch, Claim(out, "--out") as second:
        patch.delattr(claim.time, "sleep")
        assert second.take()
    assert case != "killed" or process.wait() == -9


@pytest.mark.parametrize("content", [b"", b'{"token": "../x", "pid": 1}\n', b"\xff\0"])
def test_files_of_jobs_killed_while_claiming_block_nothing(content, tmp_path, monkeypatch):
    monkeypatch.setattr(claim, "SILENCE_S", 0.02)
    (tmp_path / "run.status").mkdir()
    for name in ("claim", "claim.unknown"):
        (tmp_path / "run.status" / name).write_bytes(content)
    with Claim(tmp_path / "run", "--out") as second:
        assert second.take()
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("after_a_kill", [False, True])
def test_one_of_many_simultaneous_jobs_gets_the_claim(after_a_kill, tmp_path, monkeypatch):
    start = threading.Barrier(6)

    def take(one):
        start.wait()
        try:
            return one.take() is not None
        except InputError:
            return False

    for trial in range(10):
        if after_a_kill:
            taken_by(tmp_path / str(trial), monkeypatch, started="1")
        claims = [Claim(tmp_path / str(trial), "--out") for _ in range(6)]
        with ThreadPoolExecutor(6) as pool:
            assert sum(pool.map(take, claims)) == 1
        assert not any(one.is_lost() for one in claims)
        for one in claims:
            one.close()


def test_a_deleted_claim_is_made_again(tmp_path):
    with Claim(tmp_path / "run", "--out") as first:
        file, _ = first.take()
        file.unlink()
        assert not first.is_lost() and file.exists()


def test_empty_parent_directories_are_deleted(tmp_path):
    with Claim(tmp_path / "runs" / "deep" / "mine", "--out") as first:
        first.take()
        (tmp_path / "runs" / "other").mkdir()
    assert [path.name for path in tmp_path.rglob("*")] == ["runs", "other"]
    (tmp_path / "runs" / "other").rmdir()
    with Claim(tmp_path / "runs" / "deep" / "mine", "--out") as second:
        second.take()
    assert [path.name for path in tmp_path.rglob("*")] == ["runs"]


def run_loop(out, meanwhile=lambda: None):
    with partial_mean(np.zeros(1), out=out, force=True) as means:
        meanwhile()
        means.average(np.ones(1))


@pytest.mark.parametrize("kind", ["run", "forced run", "fit", "loop", "simulation"])
def test_a_second_job_is_refused_and_changes_nothing(kind, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(claim, "PERIOD_S", 0.01)
    out, file = tmp_path / "out", tmp_path / "experiment.toml"
    file.write_text('rounds = 2\ndata.source = "synthetic"')
    start = {
        "run": lambda: train(EXPERIMENT, out=out, resume=True),
        "forced run": lambda: train(EXPERIMENT, out=out, force=True),
        "fit": lambda: LinearRegression(out=out).fit(X, X[:, 0]),
        "loop": lambda: run_loop(out),
        "simulation": lambda: main(["simulate", str(file), "--ranks", "2", "--out", str(out), "--force"]),
    }[kind]

    def files():
        return {path: path.stat().st_mtime_ns for path in tmp_path.rglob("*") if path.name != "claim"}

    start()
    with taken_by(out, monkeypatch, renews=True):
        before = files()
        if kind == "simulation":
            assert start() == 2 and "is in use" in capsys.readouterr().err
        else:
            with pytest.raises(InputError, match="is in use by another job"):
                start()
        assert files() == before
    start()
    assert not (tmp_path / "out.status").exists()


def test_a_displaced_run_keeps_its_result_and_replaces_nothing(tmp_path, monkeypatch):
    out = tmp_path / "run"
    train({**EXPERIMENT, "rounds": 2}, out=out)
    record, checkpoints = (out / "run.json").read_bytes(), checkpoint_files.directory_of(out)

    def displace(round_, _):
        if round_ == 3:
            take_over(out, monkeypatch)
            checkpoint_files.remove_all(checkpoints)
            (tmp_path / "run.stop").mkdir()
            monkeypatch.setattr("goco_mpi.mpi.stop.stop_requests.StopRequests.pending", lambda *_: None)

    with pytest.raises(RunError, match=r"taken by another job .* The complete result is in"):
        train({**EXPERIMENT, "checkpoint": {"every": 5}}, out=out, resume=True, callback=displace)
    (saved,) = tmp_path.glob("run.saved-*")
    np.testing.assert_array_equal(np.load(saved / "params.npy")[0], train({**EXPERIMENT, "checkpoint": {}}).x)
    assert (out / "run.json").read_bytes() == record and not checkpoint_files.newest_number(checkpoints)
    assert json.loads((tmp_path / "run.status" / "claim").read_text())["host"] == "node7"


def test_a_displaced_fit_saves_its_model_elsewhere(tmp_path, monkeypatch, capsys):
    out, enter = tmp_path / "fit", FitRun.__enter__
    monkeypatch.setattr(FitRun, "__enter__", lambda run: (take_over(out, monkeypatch), enter(run))[1])
    model = LinearRegression(out=out).fit(X, X[:, 0])
    (saved,) = tmp_path.glob("fit.saved-*")
    np.testing.assert_array_equal(load_model(saved).coef_, model.coef_)
    assert str(saved) in capsys.readouterr().err and [path.name for path in out.iterdir()] == ["fit.json"]


def test_a_displaced_loop_saves_its_record_elsewhere(tmp_path, monkeypatch):
    run_loop(tmp_path / "loop", lambda: take_over(tmp_path / "loop", monkeypatch))
    (saved,) = tmp_path.glob("loop.saved-*")
    assert loop_directory.read(saved).steps == 1 and not (tmp_path / "loop").exists()


JOBS = {
    "run": lambda out: train({**EXPERIMENT, "checkpoint": {}}, out=out),
    "fit": lambda out: LinearRegression(out=out).fit(X, X[:, 0]),
    "loop": run_loop,
}


@pytest.mark.parametrize("kind", JOBS)
def test_a_job_displaced_while_it_saves_replaces_nothing(kind, tmp_path, monkeypatch):
    out, temporary = tmp_path / "out", atomic_files._temporary

    def displace(path):
        if path.name in ("out", "model.npz", "loop.json"):
            monkeypatch.setattr(atomic_files, "_temporary", temporary)
            take_over(out, monkeypatch)
        return temporary(path)

    monkeypatch.setattr(atomic_files, "_temporary", displace)
    with pytest.raises(RunError, match="taken by another job") if kind == "run" else contextlib.nullcontext():
        JOBS[kind](out)
    result = "model.npz" if kind == "fit" else f"{kind}.json"
    assert len(list(tmp_path.glob(f"out.saved-*/{result}"))) == 1 and not (out / result).exists()
    assert (tmp_path / "out.status" / "claim").exists() and (tmp_path / "out.status" / "job").exists()


@pytest.mark.parametrize("kind", JOBS)
def test_files_that_appear_during_a_job_are_kept(kind, tmp_path, monkeypatch):
    out = tmp_path / "out"
    monkeypatch.setattr(status_files, "begin", lambda *_: (out.mkdir(exist_ok=True), (out / "notes").touch()))
    JOBS[kind](out)
    assert (out / "notes").exists() and list(tmp_path.glob(f"out*/{kind}.json")) == [out / f"{kind}.json"]


@pytest.mark.parametrize(("kind", "name"), [("run", "params.npy"), ("fit", "model.npz"), ("loop", "loop.json")])
@pytest.mark.variants("all")
def test_a_file_that_takes_a_needed_name_diverts_the_result(kind, name, tmp_path, monkeypatch):
    out = tmp_path / "out"
    monkeypatch.setattr(status_files, "begin", lambda *_: (out.mkdir(exist_ok=True), (out / name).write_text("mine")))
    with pytest.raises(RunError, match="has changed") if kind == "run" else contextlib.nullcontext():
        JOBS[kind](out)
    assert (out / name).read_text() == "mine" and len(list(tmp_path.glob(f"out.saved-*/{name}"))) == 1


@pytest.mark.parametrize("kind", JOBS)
def test_a_job_interrupted_at_its_start_releases_the_directory(kind, tmp_path, monkeypatch):
    monkeypatch.setattr(status_files, "begin", mock.Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        JOBS[kind](tmp_path / "out")
    assert not (tmp_path / "out.status").exists()


def test_a_loop_follows_an_unfinished_one_of_its_program(tmp_path):
    with Claim(tmp_path / "loop", "out") as unfinished:
        unfinished.take()
        run_loop(tmp_path / "loop")
    assert loop_directory.read(tmp_path / "loop").steps == 1


def test_files_of_two_jobs_make_no_checkpoint(tmp_path):
    config, state = parse_config(EXPERIMENT), flatten({"params": np.zeros(2)})
    with Claim(tmp_path / "a", "") as killed, Claim(tmp_path / "b", "") as requeued:
        assert killed.take() and requeued.take()
        old, new = (checkpoint_files.CheckpointFiles(tmp_path, config, 2, {}, claim=job) for job in (killed, requeued))
        old.write(1, 0, 7, *state)
        new.write(1, 1, 3, *state)
        assert not checkpoint_files.complete_checkpoints(tmp_path)
        new.write(1, 0, 3, *state)
        old.write(1, 1, 7, *state)
    (found,) = checkpoint_files.complete_checkpoints(tmp_path)
    assert "params" in checkpoint_files.read_rank(found.path, 0, job=found.document["job"])
    with pytest.raises(checkpoint_files.DamagedError, match="another job"):
        checkpoint_files.read_rank(found.path, 1, job=found.document["job"])
