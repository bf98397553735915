"""An abort keeps the last message, comes when the launcher can handle it, and never returns."""

import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from goco_mpi.mpi.process import mpi_abort

# The launcher's process on this node is frozen until after an abort that would not wait for it.
LATE_LAUNCHER = """
import os, signal, subprocess, sys
from goco_mpi.errors import RunError
from goco_mpi.mpi.membership import exit_hooks
from goco_mpi.mpi.session import Session
try:
    with Session() as session:
        session.barrier()
        if session.rank == 1:
            subprocess.Popen(["sh", "-c", f"sleep 1.5; kill -CONT {os.getppid()}"], start_new_session=True)
            os.kill(os.getppid(), signal.SIGSTOP)
            exec(sys.argv[1])
        session.barrier()
finally:
    if session.rank == 1:
        open(sys.argv[2], "w").close()
"""


class Rank:
    """A rank with a scripted clock, whose launcher reads the error output at a given time."""

    def __init__(self, now, read_at, pipe):
        self.now, self.read_at, self.pipe = now, read_at, pipe
        self.events = []
        self.aborted_at = None

    def time(self):
        return self.now

    perf_counter = time

    def sleep(self, seconds):
        self.now += seconds
        if self.now >= self.read_at and not self.events:
            self.events.append(os.read(self.pipe, 100))

    def abort(self, code):
        self.aborted_at = self.now
        self.events.append(("abort", code))


@pytest.fixture
def aborted(monkeypatch):
    """Abort a scripted rank that has printed a message; its MPI returns from the abort."""
    reading, writing = os.pipe()

    def abort(now, read_at):
        rank = Rank(now, read_at, reading)
        os.write(writing, b"message")
        with monkeypatch.context() as patch:
            patch.setattr(mpi_abort, "time", rank)
            patch.setattr(mpi_abort, "STDERR", writing)
            patch.setattr(os, "_exit", lambda code: rank.events.append(("exit", code)))
            mpi_abort.abort_job(SimpleNamespace(Abort=rank.abort), 3)
        return rank

    yield abort
    os.close(reading)
    os.close(writing)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells the writer of a pipe what is unread")
def test_a_rank_aborts_after_its_message_is_read_and_then_exits(aborted):
    assert aborted(0.0, read_at=3.0).events == [b"message", ("abort", 3), ("exit", 3)]


def test_a_launcher_that_does_not_read_cannot_prevent_the_abort(aborted):
    assert aborted(0.0, read_at=60.0).events == [("abort", 3), ("exit", 3)]


def test_no_abort_comes_near_the_start_of_a_second(aborted):
    parts = [aborted(start / 100, read_at=0.0).aborted_at % 1.0 for start in range(100)]
    assert 0.04 < min(parts) < max(parts) < 0.71


@pytest.mark.variants(1)
@pytest.mark.parametrize(
    "statement",
    ["raise RunError('no way on')", "exit_hooks.abort('no way on')"],
    ids=["in a session", "in the roll call"],
)
def test_a_late_launcher_gets_one_message_and_the_program_does_not_continue(mpiexec, tmp_path, statement):
    continued = tmp_path / "continued"
    command = [*mpiexec, "-n", "2", sys.executable, "-c", LATE_LAUNCHER, statement, str(continued)]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert ended.returncode == 1
    assert ended.stderr.count("no way on") == 1, ended.stderr
    assert "Traceback" not in ended.stderr
    assert not continued.exists()
