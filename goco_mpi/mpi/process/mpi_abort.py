"""Abort a job so that its last message reaches the user, and no rank stays behind."""

import contextlib
import os
import stat
import sys
import time
from typing import NoReturn

from goco_mpi.mpi.process import launcher
from goco_mpi.mpi.process.start import MPI

READ_LIMIT_S = 5.0
"""Longest wait for the launcher to read the error output of this rank. An abort discards what it has not read."""
FLUSH_S = 0.3
"""Time that the launcher then has to pass it on."""
SAFE_PART_OF_SECOND = (0.05, 0.7)
"""When to abort within a second of the clock. If a new second begins while MPICH's mpiexec handles an abort, it kills
the process that would end the ranks (HYDT_bscu_wait_for_completion). They then run on, and mpiexec may hang."""
POLL_S = 0.01
STDERR = 2
EXIT_GAP_S, N_EXIT_TIMES = 0.05, 32
"""With ULFM, the time between the exits of successive ranks, and the number of ranks after which it repeats. Many
aborts or exits at a time can make the mpiexec of Open MPI 5.0 hang for ever."""
CODE_NAME = f"goco_mpi.code.{os.environ.get('PMIX_NAMESPACE')}"
"""With ULFM, where MPI's name service keeps an exit code other than 1. mpiexec may return the code of any rank."""

alarms: list[MPI.Intracomm] = []
"""With ULFM, a communicator without messages for each session. Open MPI 5.0 then neither ends the job after an abort,
nor reports that rank as failed. So `abort_job` revokes these, and the other ranks end in `exit_if_aborted`."""


def abort_job(comm: MPI.Intracomm, code: int = 1, only_exits: bool = False) -> NoReturn:
    """End the ranks of ``comm`` with an exit code, after the launcher has passed on what this rank has printed.

    If it ``only_exits``, another rank ends the job, or each ends itself.
    """
    flush_output()
    deadline = time.perf_counter() + READ_LIMIT_S
    while _has_unread_errors() and time.perf_counter() < deadline:
        time.sleep(POLL_S)
    time.sleep(FLUSH_S)
    earliest, latest = SAFE_PART_OF_SECOND
    if not only_exits and not earliest <= (part := time.time() % 1.0) <= latest:
        time.sleep((earliest - part) % 1.0)
    try:
        if launcher.requests_fault_tolerance():
            _raise_alarms(code)
        if not only_exits:
            comm.Abort(code)
    finally:
        os._exit(code)  # MPICH may return from an abort (its issue 7716)


def _raise_alarms(code: int) -> None:
    """Revoke the `alarms`, and the world for the ranks that have no session yet."""
    revoked = [*alarms, MPI.COMM_WORLD]
    alarms.clear()  # another thread would exit before the abort
    if code not in (0, 1):
        with contextlib.suppress(MPI.Exception):
            MPI.Publish_name(CODE_NAME, str(code))
    with contextlib.suppress(MPI.Exception, NotImplementedError):
        for comm in revoked:
            comm.Revoke()
        pass_on_alarms(FLUSH_S)


def pass_on_alarms(seconds: float) -> None:
    """Let MPI send and receive for some time. A rank that still watches the `alarms` may end here."""
    end = time.perf_counter() + seconds
    while time.perf_counter() < end:
        MPI.COMM_SELF.Iprobe()
        exit_if_aborted()
        time.sleep(POLL_S)


def exit_if_aborted() -> None:
    """End this rank if another one has revoked the `alarms`. That rank has printed the reason. Local."""
    if alarms and any(comm.Is_revoked() for comm in tuple(alarms)):
        flush_output()
        code = 1
        with contextlib.suppress(MPI.Exception):
            code = int(MPI.Lookup_name(CODE_NAME))
        time.sleep(2 * FLUSH_S + exit_delay_s(MPI.COMM_WORLD.Get_rank()))
        os._exit(code)


def exit_delay_s(rank: int) -> float:
    """Return the time by which a rank puts off its exit, so that the ranks end one after another."""
    return EXIT_GAP_S * (rank % N_EXIT_TIMES)


def flush_output() -> None:
    """Hand what this rank has printed to the launcher, unless the program has closed the streams."""
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(AttributeError, OSError, ValueError):
            stream.flush()


def _has_unread_errors() -> bool:
    """Return whether the error output is a pipe with unread bytes. Only Linux tells that to the writer."""
    with contextlib.suppress(ImportError, OSError):
        import fcntl
        import termios

        return stat.S_ISFIFO(os.fstat(STDERR).st_mode) and any(fcntl.ioctl(STDERR, termios.FIONREAD, bytes(4)))
    return False
