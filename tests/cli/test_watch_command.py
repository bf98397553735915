"""``goco watch`` with a real job of two ranks, and without a job."""

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from goco_mpi.cli import watch
from goco_mpi.cli.main import main
from goco_mpi.cluster import watching
from goco_mpi.record import status_files

N_RANKS = 2
EXPERIMENT = """\
rounds = 400
[data]
source = "synthetic"
shards = 4
[data.synthetic]
n_samples = 200
n_features = 4
[model]
kind = "least_squares"
[method]
message_deadline_s = inf
gradient_deadline_s = inf
preconditioned = false
[inject]
kind = "slow"
work_s = 5e-3
"""


@pytest.fixture(scope="module")
def recorded(run_experiment: Callable[..., Path]) -> Path:
    """A finished run."""
    return run_experiment("finished", "rounds=20")


@pytest.mark.medium
def test_watch_follows_a_job_to_its_end(
    recorded: Path, mpiexec: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(watch, "LINE_PERIOD_S", 0.5)
    monkeypatch.setattr(watch, "POLL_PERIOD_S", 0.1)
    out = recorded.with_name("followed")
    line = watching.line

    def line_until_rate(view: watching.JobView) -> str:
        """Return the line, and stop the job when the line has all that is asserted below."""
        text = line(view)
        if "left" in text and "loss about" in text:
            out.with_name("followed.stop").touch()
        return text

    monkeypatch.setattr(watching, "line", line_until_rate)
    words = [sys.executable, "-m", "goco_mpi", "run", "experiment.toml", "--out", "followed", "--quiet"]
    words += ["--set", "rounds=1_000_000"]
    job = subprocess.Popen(
        [*mpiexec, "-n", "2", *words], cwd=recorded.parent, env={**os.environ, "OMP_NUM_THREADS": "1"}
    )
    try:
        while status_files.read(status_files.directory_of(out)) is None:
            assert job.poll() is None
        assert main(["watch", str(out)]) == 0
        assert job.wait(60) == 3
    finally:
        job.kill()
    printed = capsys.readouterr().out.splitlines()
    assert any("of 1000000" in text and "rounds/s" in text and "left" in text for text in printed)
    assert printed[-5].startswith("stopped in round")
    assert printed[-4].startswith("in effect: ")
    assert printed[-3].startswith("The whole job took")
    assert printed[-2] == f"record in {out}"
    assert printed[-1].endswith("Continue it by goco run --resume.")
    assert not status_files.directory_of(out).exists()


def test_finished_run_prints_its_result(recorded: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert not status_files.directory_of(recorded).exists()
    for words in (["watch", str(recorded)], ["watch", str(recorded), "--once"]):
        assert main(words) == 0
        assert capsys.readouterr().out.splitlines()[-1] == f"record in {recorded}"


def test_watch_works_inside_the_run_directory(
    recorded: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(recorded)
    assert main(["watch", "."]) == 0
    assert capsys.readouterr().out.splitlines()[-1] == "record in ."


@pytest.mark.parametrize("name", ["nowhere", ".", "..", "/", ""])
def test_missing_run_prints_one_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], name: str
) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(["watch", name]) == 2
    said = capsys.readouterr().err
    assert said.startswith("goco: ")
    assert said.count("\n") == 1
    assert "There is no run in" in said


def test_watch_on_a_terminal_waits_for_a_queued_job(
    recorded: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    out = tmp_path / "queued"
    monkeypatch.setattr(watch.sys.stdout, "isatty", lambda: True)
    monkeypatch.setattr(watch.time, "sleep", lambda seconds: shutil.copytree(recorded, out))
    assert main(["watch", str(out)]) == 0
    first, *_, last = capsys.readouterr().out.splitlines()
    assert first.startswith("Waiting for a job that writes to ")
    assert last == f"record in {out}"


def test_once_prints_one_line_with_silent_ranks(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    directory = status_files.directory_of(tmp_path / "run")
    status_files.begin(directory, {"n_ranks": 2, "rounds": 50, "period_s": 1.0})
    values = {"host": "n", "state": "running", "noted_s": 2.0, "up_s": 2.0, "round": 10, "gradients": 9}
    values |= {"late": 0, "wait_s": 0.5, "suspects": []}
    for rank in (0, 1):
        status_files.write(directory, rank, values)
    now = (directory / "rank0").stat().st_mtime
    os.utime(directory / "rank1", (now - 100.0, now - 100.0))
    assert main(["watch", str(tmp_path / "run"), "--once"]) == 0
    printed = capsys.readouterr().out
    assert printed.startswith("round 10 of 50, 5 rounds/s, about 8 s left")
    assert "rank 1 silent for 1 min 40 s" in printed
    assert printed.count("\n") == 1


def test_job_without_result_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = status_files.directory_of(tmp_path / "run")
    status_files.begin(directory, {"n_ranks": 2, "rounds": 50, "period_s": 1.0})
    monkeypatch.setattr(watch, "RESULT_TIMEOUT_S", 0.0)
    monkeypatch.setattr(watch.time, "sleep", lambda seconds: status_files.end(directory))
    assert main(["watch", str(tmp_path / "run")]) == 1
    assert "ended without a result" in capsys.readouterr().out


def test_result_must_be_newer_than_the_job(
    recorded: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    out = tmp_path / "run"
    shutil.copytree(recorded, out)
    directory = status_files.directory_of(out)
    monkeypatch.setattr(watch, "RESULT_TIMEOUT_S", 0.0)
    monkeypatch.setattr(watch.time, "sleep", lambda seconds: status_files.end(directory))
    for age_s, code in ((10.0, 0), (-10.0, 1)):  # written after the job began, or by an earlier job
        status_files.begin(directory, {"n_ranks": 2, "rounds": 50, "period_s": 1.0})
        begun_s = (out / "run.json").stat().st_mtime - age_s
        os.utime(directory / "job", (begun_s, begun_s))
        assert main(["watch", str(out)]) == code
        assert ("ended without a result" in capsys.readouterr().out) == bool(code)
