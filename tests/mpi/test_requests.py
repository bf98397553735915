"""Requests from outside to stop a run: signals, a file, and the end of the job."""

import errno
import os
import signal
import subprocess
import sys
import threading
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import pytest
from experiment_tables import plain

from goco_mpi.mpi.stop import signals, stop_requests
from goco_mpi.mpi.stop.signals import StopSignals
from goco_mpi.mpi.stop.stop_requests import StopRequests

TIMEOUT_S = 30
"""Time limit for a process."""


@pytest.fixture(autouse=True)
def forget_signals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signals, "_unhandled", [])


def handlers() -> list[object]:
    return [signal.getsignal(number) for number in signals.STOP_SIGNALS]


@pytest.mark.parametrize("number", signals.STOP_SIGNALS)
def test_signals_are_recorded_and_handlers_restored(number: signal.Signals) -> None:
    before = handlers()
    with StopSignals() as stop:
        assert not stop.received
        assert signal.getsignal(number) != before[signals.STOP_SIGNALS.index(number)]
        os.kill(os.getpid(), number)
        assert stop.received
    assert handlers() == before


@pytest.mark.parametrize("number", signals.STOP_SIGNALS)
def test_own_handlers_run_once_after_the_record_is_written(number, tmp_path):
    from mpi4py import MPI

    from goco_mpi import train

    seen = []
    before = signal.signal(number, lambda got, _: seen.append((got, sorted(path.name for path in tmp_path.iterdir()))))
    try:
        experiment = plain({"rounds": 50, "method": {"kind": "allreduce"}})
        result = train(
            experiment, out=tmp_path / "run", comm=MPI.COMM_SELF, callback=lambda *_: signal.raise_signal(number)
        )
        train({**experiment, "rounds": 1}, comm=MPI.COMM_SELF)
    finally:
        signal.signal(number, before)
    assert result.nit < 50
    assert seen == [(number, ["run", "run.checkpoints"])]


def test_a_second_sigterm_soon_after_the_first_is_ignored() -> None:
    with StopSignals() as stop:
        for _ in range(2):
            os.kill(os.getpid(), signal.SIGTERM)
        assert stop.received  # and this process continues


def test_signals_are_not_handled_outside_the_main_thread() -> None:
    before, seen = handlers(), []

    def enter() -> None:
        with StopSignals() as stop:
            seen.extend([*handlers(), stop.received])

    thread = threading.Thread(target=enter)
    thread.start()
    thread.join()
    assert seen == [*before, False]


def test_handlers_of_other_libraries_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    before = handlers()
    with monkeypatch.context() as patch:
        patch.setattr(signals.signal, "getsignal", lambda number: None)
        with StopSignals():
            patch.undo()
            assert handlers() == before


def program(body: str) -> tuple[int, str]:
    """Run a program; return its exit code and its output."""
    ended = subprocess.run([sys.executable, "-c", body], capture_output=True, text=True, timeout=TIMEOUT_S)
    assert ended.stderr == ""
    return ended.returncode, ended.stdout


def test_a_later_sigterm_ends_the_process() -> None:
    body = (
        "from signal import SIGTERM, SIGUSR1, raise_signal\n"
        "from goco_mpi.mpi.stop import signals\n"
        "signals.MIN_REPEAT_S = 0.0\n"
        "with signals.StopSignals() as stop:\n"
        "    for number in (SIGUSR1, SIGUSR1, SIGTERM, SIGUSR1):\n"
        "        raise_signal(number)\n"
        "    print(stop.received, flush=True)\n"
        "    raise_signal(SIGTERM)\n"
        "    print('never')\n"
    )
    assert program(body) == (-signal.SIGTERM, "True\n")


def test_signals_are_ignored_while_a_process_ends() -> None:
    body = (
        "from signal import SIGTERM, SIGUSR1, raise_signal\n"
        "from goco_mpi.mpi.stop.signals import StopSignals\n"
        "with StopSignals(ignore_afterwards=True):\n"
        "    pass\n"
        "raise_signal(SIGTERM)\n"
        "raise_signal(SIGUSR1)\n"
        "print('alive')\n"
    )
    assert program(body) == (0, "alive\n")


class Clock:
    """A clock that a test sets, with the time of day and that of `time.perf_counter`."""

    def __init__(self, now: float = 0.0, wall: float = 0.0) -> None:
        self.now, self.wall = now, wall

    def perf_counter(self) -> float:
        return self.now

    def time(self) -> float:
        return self.wall


def checking_threads() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name == "goco_mpi.stop_file"]


def answer(requests: StopRequests, now: float) -> str | None:
    """Return the answer after the check that is due at a time."""
    requests.pending(now)
    for thread in checking_threads():
        thread.join()
    return requests.pending(now)


@pytest.mark.parametrize(("size", "watchers"), [(1, 1), (3, 3), (10, 10), (11, 6), (64, 10), (1000, 10)])
def test_any_number_of_ranks_checks_the_stop_file_every_second(
    monkeypatch: pytest.MonkeyPatch, size: int, watchers: int
) -> None:
    clock = Clock(now=500.0)
    monkeypatch.setattr(stop_requests, "time", clock)
    looks: list[tuple[int, float]] = []

    def ask(rank: int) -> StopRequests:
        stop_file = SimpleNamespace(parent=Path(), exists=lambda: looks.append((rank, clock.now)))
        return StopRequests(rank, size, stop_file=stop_file)

    requests = [ask(rank) for rank in range(size)]
    for tenth in range(300):
        clock.now = 500.0 + 0.1 * tenth
        assert not any(request.pending(clock.now) for request in requests)
        assert not answer(requests[0], clock.now)
    assert len(looks) == pytest.approx(30, abs=watchers)
    assert len({rank for rank, _ in looks}) == watchers
    # Each of these ranks checks often enough if all others are frozen, and rank 0 is one of them.
    for rank in {rank for rank, _ in looks} | {0}:
        times = [500.0, *(at for who, at in looks if who == rank), 530.0]
        assert max(b - a for a, b in pairwise(times)) <= 11.0


def test_a_new_stop_file_is_noticed(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    clock = Clock()
    monkeypatch.setattr(stop_requests, "time", clock)
    requests = StopRequests(stop_file=tmp_path / "out.stop")
    assert answer(requests, 0.0) is None
    (tmp_path / "out.stop").touch()
    assert answer(requests, 0.5) is None  # the file is only checked once per second
    assert answer(requests, 1.0) == "stop_file"
    (tmp_path / "out.stop").unlink()
    assert answer(requests, 1.5) == answer(requests, 9.0) == "stop_file"


def test_a_file_system_that_hangs_holds_only_one_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stop_requests, "time", Clock())
    answers = threading.Event()
    requests = StopRequests(stop_file=SimpleNamespace(parent=Path(), exists=lambda: answers.wait(TIMEOUT_S)))
    assert not any(map(requests.pending, range(9))) and len(checking_threads()) == 1
    answers.set()
    assert answer(requests, 9.0) == "stop_file" and not checking_threads()


def test_errors_of_the_file_system_do_not_stop_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stop_requests, "time", Clock())
    looks = iter([OSError(errno.ESTALE, "Stale file handle"), PermissionError(errno.EACCES, "Permission denied"), True])

    def exists() -> bool:
        found = next(looks)
        if isinstance(found, OSError):
            raise found
        return found

    requests = StopRequests(stop_file=SimpleNamespace(parent=Path(), exists=exists))
    assert [answer(requests, now) for now in (1.0, 2.0, 3.0)] == [None, None, "stop_file"]


@pytest.mark.parametrize(
    ("environment", "margin_s", "stops_after"),
    [
        ({"SLURM_JOB_END_TIME": "1700003600"}, 120.0, 3480.0),
        ({"SLURM_JOB_END_TIME": "1700000100"}, 120.0, 50.0),  # at least half of a short job remains for the run
        ({"PBS_WALLTIME": "7200"}, 0.0, 7200.0),
        ({"GOCO_JOB_END_TIME": "1700001000", "SLURM_JOB_END_TIME": "1700003600"}, 100.0, 900.0),
        ({"SLURM_JOB_END_TIME": "1600000000"}, 120.0, None),  # the end of an earlier job
        ({"SLURM_JOB_END_TIME": "soon", "PBS_WALLTIME": ""}, 120.0, None),
        ({"SLURM_JOB_END_TIME": "1700003600"}, None, None),
        ({}, 120.0, None),
    ],
)
def test_a_run_stops_before_the_scheduler_ends_the_job(
    monkeypatch: pytest.MonkeyPatch, environment: dict[str, str], margin_s: float | None, stops_after: float | None
) -> None:
    for name in (*stop_requests.END_VARIABLES, *stop_requests.DURATION_VARIABLES):
        monkeypatch.delenv(name, raising=False)
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(stop_requests, "time", Clock(now=50.0, wall=1.7e9))
    requests = StopRequests(margin_s=margin_s)
    if stops_after is None:
        assert requests.pending(1e12) is None
    else:
        assert requests.pending(50.0 + stops_after - 1e-3) is None
        assert requests.pending(50.0 + stops_after + 1e-3) == "scheduler"
