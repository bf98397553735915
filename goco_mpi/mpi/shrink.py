"""Continue with the remaining ranks when some fail after the rounds, in the evaluation or when files are written."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar, cast

import numpy as np

from goco_mpi.errors import GocoError
from goco_mpi.mpi.polling import shutdown_timeout, wait
from goco_mpi.mpi.process_failures import finalize_without_barrier, is_process_failure
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.start import MPI

T = TypeVar("T")


def retry_without_failed_ranks(session: Session, action: Callable[[], T], time_limit_s: float) -> T:
    """Run a collective action. If ranks fail in it, shrink the communicator and run it again. Collective.

    If MPI is not fault tolerant this is ``action()``.

    Parameters
    ----------
    session : Session
    action : callable () -> T
        Has the same result when it is run again.
    time_limit_s : float
        Time that the remaining ranks have to meet.

    Raises
    ------
    GocoError
        The error that ``action`` raised, or if the ranks do not meet in time.
    """
    if not session.fault_tolerant:
        return action()
    while True:
        result: T
        agreed: GocoError | None = None
        completed = True
        try:
            result = action()
        except GocoError as error:
            if not error.agreed:
                raise
            agreed = error
        except MPI.Exception as error:
            if not is_process_failure(error):
                raise
            completed = False
            session.comm.Revoke()  # ends the calls in which other ranks still wait
        if _all_completed(session.comm, completed):
            if agreed is not None:
                raise agreed
            return result
        shrink(session, time_limit_s)


def _all_completed(comm: MPI.Intracomm, completed: bool) -> bool:
    """Return whether the action completed on all ranks, and none has failed; the same on each of them. Collective."""
    try:
        return bool(comm.Agree(int(completed)))
    except MPI.Exception as error:
        if not is_process_failure(error):
            raise
        return False


def shrink(session: Session, time_limit_s: float) -> None:
    """Remove failed ranks from ``session.comm``; ``rank`` and ``size`` stay those of the layout. Collective.

    Raises
    ------
    RunError
        If the remaining ranks do not meet within ``time_limit_s``.
    """
    finalize_without_barrier()
    end = time.perf_counter() + time_limit_s
    while True:
        try:
            _wait_for_all(session.comm, end, time_limit_s)
            session.comm = cast("MPI.Intracomm", session.comm.Shrink())
            return
        except MPI.Exception as error:
            if not is_process_failure(error):
                raise


def _wait_for_all(comm: MPI.Intracomm, end: float, time_limit_s: float) -> None:
    """Wait for all remaining ranks without using the core: `Shrink` blocks, and Ishrink fails after a failure."""
    try:
        if not wait(comm.Iagree(np.ones(1, dtype=np.intc)), end):
            raise shutdown_timeout("Not all remaining ranks ended", time_limit_s)
    except MPI.Exception as error:
        if not is_process_failure(error):  # otherwise the ranks agree that one has failed
            raise
