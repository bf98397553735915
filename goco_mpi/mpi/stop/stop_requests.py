"""Requests from outside to stop a run: a signal, a file, or the end of the batch job.

Schedulers signal all ranks, one, or only the launcher, so any rank may spread a request. A few ranks look for the stop
file in turn: all would load the file system, and rank 0 may be frozen. A stop file at the start is an error. Deleting
it would overrule a user who stopped a queued job, and a success would let it use up a chain of jobs.
"""

import contextlib
import math
import os
import threading
import time
from collections.abc import Mapping
from pathlib import Path

from goco_mpi.errors import InputError
from goco_mpi.mpi.stop.signals import StopSignals
from goco_mpi.record.atomic_files import refresh

FILE_CHECK_PERIOD_S = 1.0
"""Seconds between two checks for the stop file, by any of the ranks."""
MAX_CHECKING_RANKS = 10
"""Ranks that check for the stop file in turn. More would slow down the file system, and a single one might freeze."""
FIRST_WAIT_S = 0.2
"""Longest wait for the check of the first call, which comes before the rounds. No later call waits."""

END_VARIABLES = ("GOCO_JOB_END_TIME", "SLURM_JOB_END_TIME")
"""Variables with the end of the job in Unix seconds. A job script may set the first if the scheduler sets none."""
JOB_VARIABLES = ("SLURM_JOB_ID", "PBS_JOBID", "LSB_JOBID")
"""Variables that are set in a batch job."""
DURATION_VARIABLES = ("PBS_WALLTIME",)
"""Variables with the duration of the whole job in seconds (Torque). It is counted from now, so a little too long."""


class StopRequests:
    """The requests to stop the run that one rank has noticed. It is enough if any one rank notices a request.

    Each check for the file has a thread of its own, so that a file system that hangs delays no rank.

    Parameters
    ----------
    rank, size : int
        This rank, and the number of ranks; some of them check for the file.
    signals : StopSignals, optional
    stop_file : Path, optional
        A file that stops the run when it is created.
    margin_s : float, optional
        Seconds before the end of the batch job at which the run stops. None: the end of the job is ignored.
    """

    def __init__(
        self,
        rank: int = 0,
        size: int = 1,
        signals: StopSignals | None = None,
        stop_file: Path | None = None,
        margin_s: float | None = None,
    ) -> None:
        self._signals = signals or StopSignals()
        self._stop_file = stop_file
        self._reasons: list[str] = []
        self._checking = threading.Lock()
        self._next_check_s, self._wait_s = math.inf, FIRST_WAIT_S
        now = time.perf_counter()
        if stop_file is not None:
            stride = -(-size // MAX_CHECKING_RANKS)  # ranks far apart, as successive ranks are on the same node
            self._period_s = FILE_CHECK_PERIOD_S * -(-size // stride)
            if rank % stride == 0:
                self._next_check_s = now + FILE_CHECK_PERIOD_S * (rank // stride)
        self._end_s = math.inf
        wall = time.time()
        end = job_end(os.environ, wall)
        if margin_s is not None and end is not None:
            # Converted to a clock that is never adjusted.
            self._end_s = now + stop_time(end, margin_s, wall) - wall

    def pending(self, now: float) -> str | None:
        """Return the kind of a request to stop the run: ``signal``, ``stop_file`` or ``scheduler``; None without one.

        Any thread may call this, and the first request stays the answer. A call starts the check for the file if that
        is due, and a later call has its result.

        Parameters
        ----------
        now : float
            Time of `time.perf_counter`.
        """
        if not self._reasons:
            if self._signals.received:
                self._reasons.append("signal")
            elif now >= self._end_s:
                self._reasons.append("scheduler")
            elif now >= self._next_check_s and self._checking.acquire(blocking=False):
                self._next_check_s = now + self._period_s
                self._start_check()
            self._wait_s = 0.0
        return self._reasons[0] if self._reasons else None

    def _start_check(self) -> None:
        thread = threading.Thread(target=self._check, args=[self._stop_file], name="goco_mpi.stop_file", daemon=True)
        try:
            thread.start()
        except RuntimeError:  # Python is ending, or has no thread left
            self._checking.release()
        else:
            thread.join(self._wait_s)

    def _check(self, file: Path) -> None:
        with contextlib.suppress(OSError):  # an error of the file system does not end the run
            refresh(file.parent)
            if file.exists():
                self._reasons.append("stop_file")
        self._checking.release()


def stop_file(out: Path) -> Path:
    """Return the path of the file that stops the run of a run directory when it is created.

    Examples
    --------
    >>> stop_file(Path("/runs/mine"))
    PosixPath('/runs/mine.stop')
    """
    return Path(f"{out.absolute()}.stop")


def check_no_stop_file(out: Path) -> None:
    """Check that there is no stop file before a run starts.

    The run does not delete it: it may have been created while the job was waiting in the queue.

    Raises
    ------
    InputError
        If the stop file exists.
    """
    if stop_file(out).exists():
        raise InputError(f"The stop file {str(stop_file(out))!r} exists, which stops this run. Delete it to start.")


# --- the end of the batch job, from the environment ---


def job_end(environment: Mapping[str, str], now: float) -> float | None:
    """Return when the scheduler ends the job; None if unknown.

    Parameters
    ----------
    environment : mapping of str to str
    now : float
        In Unix seconds, as the result.

    Notes
    -----
    An end in the past is ignored: the variable is left over from an earlier job.

    Examples
    --------
    >>> job_end({"SLURM_JOB_END_TIME": "1700003600"}, now=1.7e9)
    1700003600.0
    >>> job_end({"PBS_WALLTIME": "600"}, now=1.7e9)
    1700000600.0
    """
    for names, start in ((END_VARIABLES, 0.0), (DURATION_VARIABLES, now)):
        for name in names:
            end = start + _number(environment.get(name, ""))
            if now < end < math.inf:
                return end
    return None


def stop_time(end: float, margin_s: float, now: float) -> float:
    """Return when a run must stop so that it has ended ``margin_s`` before ``end``.

    The margin is at most half of the remaining time, so that a short job also computes something.

    Examples
    --------
    >>> stop_time(end=3600.0, margin_s=120.0, now=0.0), stop_time(end=60.0, margin_s=120.0, now=0.0)
    (3480.0, 30.0)
    """
    return end - min(margin_s, 0.5 * (end - now))


def _number(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        return math.nan
