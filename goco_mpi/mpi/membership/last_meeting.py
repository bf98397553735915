"""End the job: finalize MPI if all ranks are there, and otherwise abort or exit, as a finalize waits for all.

Some cases remain open:

- A rank may stop while MPI makes a communicator, or after the last meeting. The job then ends without naming it,
  with the code 75 or by SIGALRM. That signal also ends a healthy job whose shutdown takes 9 s longer than the timeout.
- If a program only uses communicators of some ranks, one group's abort waits for the others under ``mpiexec``, but not
  under ``srun``. With ULFM, the job may hang instead.
- An abort only flushes the files that a module other than the script keeps open, or a group without absent ranks.
- With ULFM, a job hangs after an exception if three or more ranks are unresponsive, or make no call on all ranks.
"""

import contextlib
import gc
import math
import signal
import sys
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from types import MappingProxyType
from typing import NoReturn

from goco_mpi.errors import SilenceError, hosts_text
from goco_mpi.mpi.membership.presence import Presence, absent, answers, hosts_of, look_all, presences
from goco_mpi.mpi.membership.waiting import RankWait
from goco_mpi.mpi.membership.watchdog import watchdog
from goco_mpi.mpi.process import launcher, process_failures
from goco_mpi.mpi.process.mpi_abort import abort_job, exit_delay_s, flush_output
from goco_mpi.mpi.process.polling import MAX_PAUSE_S
from goco_mpi.mpi.process.shutdown import after_exit_functions, delete_variables, flush_files
from goco_mpi.mpi.process.start import MPI, REQUESTED_LEVEL
from goco_mpi.protocol.membership.limits import NEEDED_S, VARIABLE, Phase

EXCLUSION_CODE = 75
"""Exit code of a program that has excluded ranks, whose own work may be missing: EX_TEMPFAIL of sysexits.h."""
LAST_REPORTS_S = 2.0
"""Longest wait for the last reports of other ranks. Some MPIs warn of messages that no rank has received."""
SPARE_S = 4.0
"""Time beyond the limit for a blocking call of MPI, and for the first rank's abort."""
EXIT_S = 9.0
"""Time beyond the limit in which all ranks must shut Python down and finalize MPI."""
WRITE_LIMIT_S = 2.0


class Job:
    """The settings for the end of this process.

    Attributes
    ----------
    end_file : Path or None
        Gets the exit code and the absent ranks before an abort, for job scripts: srun loses that code.
    faulty : mapping of int to str
        The hosts of further ranks that this file names, as their disks have failed.
    """

    end_file: Path | None = None
    faulty: Mapping[int, str] = MappingProxyType({})


def finalize_or_abort(code: int, is_command: bool, is_finalizing: bool, meet_others: Callable[[], object]) -> None:
    """Meet the other ranks for the last time. End the job if ranks were excluded, and otherwise prepare the finalize.

    Parameters
    ----------
    code : int
        The exit code of this rank.
    is_command : bool
        Whether this is ``goco run``, whose result is complete without the absent ranks.
    is_finalizing : bool
        Whether the program is in its own call of the finalize.
    meet_others : callable () -> None
        Reports to the ranks that share no group with this one, and waits for them if this group is going to abort.
    """
    groups = [one for one in presences if one.meets_at_exit]
    has_whole_job = any(one.rules.size == MPI.COMM_WORLD.Get_size() > 1 for one in groups)
    code = _meet(groups, code)
    if not has_whole_job:
        meet_others()
    if absent:
        flush_files()
        if is_command:
            _abort_together(groups, code)
        _abort_after_exit_functions(groups, code or EXCLUSION_CODE, is_finalizing)
        return
    answers.end()
    for presence in tuple(presences):
        presence.close()
    end_s = time.perf_counter() + LAST_REPORTS_S
    while presences and time.perf_counter() < end_s:
        time.sleep(MAX_PAUSE_S)
        look_all()
    if is_finalizing:
        return
    if is_command:  # Python's last collections would take longer than the evaluation, and the job waits for each rank
        flush_files()
        if "triton" not in sys.modules:  # which PyTorch's optimizers load; it would report frozen objects as leaks
            gc.freeze()
    if has_whole_job:  # no thread of Python runs during the finalize
        # A program may still have to run the `atexit` functions from before its import of goco_mpi.
        _set_alarm(groups, Phase.EXIT if is_command else Phase.SET_UP)
    # With ULFM, mpi4py does not finalize. Open MPI 5.0 may wait there for failed ranks forever (its issue 11404). If a
    # process ends without it, mpiexec counts it as failed, too, and returns the exit code of the others.
    is_ours = REQUESTED_LEVEL is not None and launcher.requests_fault_tolerance()
    has_failures = any(one.rules.missing.failed for one in groups)
    if is_ours and not (has_failures or process_failures.failed_in_job()):
        MPI.Finalize()
    elif is_ours:
        time.sleep(exit_delay_s(MPI.COMM_WORLD.Get_rank()))


def abort(message: str, code: int = 1, silent: Mapping[int, str] | None = None) -> NoReturn:
    """Print a message, and end the job at once. ``silent`` has the hosts of the ranks that are the cause."""
    answers.end()
    flush_output()
    may_abort = not process_failures.is_fault_tolerant() or process_failures.stagger_abort_messages(MPI.COMM_WORLD)
    _print(message)
    write_end_file(code, silent or {})
    others = set(range(MPI.COMM_WORLD.Get_size())) - {MPI.COMM_WORLD.Get_rank()}  # each may work alone, for ever
    aborts = may_abort and process_failures.needs_abort(code, others)
    # MPICH asks the launcher to end the job only for the world. For other groups it relies on their ranks.
    abort_job(MPI.COMM_WORLD, code, only_exits=not aborts)


def fail(error: SilenceError) -> NoReturn:
    """End the job, as it cannot go on without some silent ranks."""
    abort(f"goco: {error}", silent=error.hosts)


def making_communicator(limit_s: Callable[[], float]) -> AbstractContextManager[None]:
    """Guard a short call of MPI that blocks, in which a rank may freeze."""
    return watchdog(
        lambda: limit_s() + SPARE_S, "a rank became unresponsive while MPI made a communicator.", EXCLUSION_CODE
    )


def _set_alarm(groups: list[Presence], phase: Phase) -> threading.Timer:
    """End this rank by a signal after the timeout of a phase; return the timer that explains it shortly before."""
    seconds = min((one.limit_s(phase) for one in groups), default=NEEDED_S) + EXIT_S
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.alarm(math.ceil(min(seconds, 1e9)))
    text = f"goco: SIGALRM ends this rank, as its exit takes {seconds:g} s. Raise {VARIABLE} if that is expected."
    timer = threading.Timer(min(seconds - 1.0, threading.TIMEOUT_MAX), _print, [text])
    timer.daemon = True
    with contextlib.suppress(RuntimeError):  # Python may start no thread at its exit
        timer.start()
    return timer


def _meet(groups: list[Presence], code: int) -> int:
    """Meet in each group, and return the highest exit code."""
    flush_output()
    for group in groups:
        group.rules.notes = group.rules.notes | {"code": code}
        RankWait(group, Phase.EXIT, fail).meet()
        code = max([code, *(one.notes.get("code", 0) for one in group.rules.reports.values())])
    return code


def _abort_after_exit_functions(groups: list[Presence], code: int, is_finalizing: bool) -> None:
    """Let the `atexit` functions from before the import of goco_mpi run, close the program's files, and abort."""

    def end(*_: object) -> NoReturn:
        delete_variables()
        flush_files()
        signal.alarm(0)  # the meeting has its own timeout
        notice.cancel()
        _abort_together(groups, code)

    notice = _set_alarm(groups, Phase.EXIT)  # a function or a finalizer may wait for an absent rank
    if is_finalizing:  # that call would never return
        end()
    MPI.COMM_SELF.Set_attr(MPI.Comm.Create_keyval(delete_fn=end), True)  # an exit function may make that call
    after_exit_functions(end)


def _abort_together(groups: list[Presence], code: int) -> NoReturn:
    """Meet, and end the job on the first rank. The others stay, as the launcher would take their exit for a failure."""
    _meet(groups, code)
    is_first = all(one.rules.rank < min(one.rules.reports, default=math.inf) for one in groups)
    answers.end()
    has_ulfm = process_failures.is_fault_tolerant()  # an abort then ends only its own rank
    aborts = (is_first or not has_ulfm) and process_failures.needs_abort(code, absent)
    if is_first:
        way = "by MPI_Abort " if aborts else ""
        _print(f"goco: the job ends without {hosts_text(hosts_of(absent))}, {way}with the exit code {code}.")
        write_end_file(code, {})
    else:
        time.sleep((SPARE_S / 2 if has_ulfm else SPARE_S) + exit_delay_s(MPI.COMM_WORLD.Get_rank()))
    abort_job(MPI.COMM_WORLD, code, only_exits=not aborts)


def write_end_file(code: int, silent: Mapping[int, str]) -> None:
    """Write `Job.end_file`. Job scripts restart a failed run without the hosts of the absent and ``silent`` ranks."""
    if (path := Job.end_file) is None:
        return
    from goco_mpi.record.atomic_files import atomic_file

    def write() -> None:
        lines = [str(code), *(f"{rank} {host}" for rank, host in {**hosts_of(absent), **Job.faulty, **silent}.items())]
        with contextlib.suppress(OSError), atomic_file(path) as file:
            file.write("".join(f"{line}\n" for line in lines).encode())

    try:
        (thread := threading.Thread(target=write, daemon=True)).start()
        thread.join(WRITE_LIMIT_S)  # the file system may hang
    except RuntimeError:  # Python starts no thread at its exit
        write()


def _print(message: str) -> None:
    with contextlib.suppress(OSError, ValueError):
        print(f"{message}\n", end="", file=sys.stderr, flush=True)
