"""Tell a busy rank from an unresponsive one before the ranks have a private communicator.

A *ping* is an empty synchronous message on ``MPI.COMM_WORLD``. It completes when a thread of the other rank takes it.
A receive of the program with any source and any tag could take it instead. So ranks ping only shortly before they
would end the job, and the thread leaves MPI alone until then. This module does not start MPI.
"""

import atexit
import contextlib
import threading
import time
from collections.abc import Iterable
from typing import Any

from goco_mpi.mpi.process import rank_process
from goco_mpi.protocol.membership import limits

TAG = 32005
LOOK_S = 0.25

_lock = threading.Lock()
_has_ended = threading.Event()


def start_answering() -> None:
    """Start the thread that takes pings."""
    atexit.register(stop_answering)
    _thread.start()


def stop_answering() -> None:
    """End that thread, as this rank begins no further call."""
    if _thread.is_alive():  # in a forked child, the lock may be taken for good
        with _lock:
            _has_ended.set()


class Pings:
    """The pings of one wait for some ranks of the job. They are repeated as long as all ranks take them.

    A ping leaves ``limits.SILENCE_S`` before ``limit_s`` is over.
    """

    def __init__(self, ranks: Iterable[int], limit_s: float) -> None:
        self._limit_s = limit_s
        self._ranks, self._open = list(ranks), dict[int, Any]()
        self._waited_s, self._checked_s = 0.0, time.perf_counter()

    def unanswered(self) -> list[int]:
        """Count the time since the last call; return the ranks that have not answered within the limit."""
        _take()
        before_s, self._checked_s = self._checked_s, time.perf_counter()
        self._waited_s += min(self._checked_s - before_s, limits.SILENCE_S / 2)  # the job may have been suspended
        if self._waited_s < self._limit_s - limits.SILENCE_S:
            return []
        if not self._open:
            world = rank_process.loaded_mpi().COMM_WORLD
            self._open = {rank: world.Issend(b"", rank, TAG) for rank in self._ranks if rank != world.Get_rank()}
        self._open = {rank: request for rank, request in self._open.items() if not request.Test()}
        if not self._open:
            self._waited_s = 0.0
        return sorted(self._open) if self._waited_s >= self._limit_s else []


def _take() -> None:
    """Take the pings that have arrived. MPI must be running."""
    mpi = rank_process.loaded_mpi()
    with contextlib.suppress(mpi.Exception):  # with ULFM, after a failure
        while (message := mpi.COMM_WORLD.Improbe(mpi.ANY_SOURCE, TAG)) is not None:
            message.Recv(bytearray())


def _answer() -> None:
    began_s, is_watching = time.perf_counter(), False
    while not _has_ended.wait(LOOK_S):
        if time.perf_counter() - began_s < limits.SILENCE_S:
            continue
        with _lock, contextlib.suppress(AttributeError):  # the import of mpi4py may be under way
            mpi = rank_process.running_mpi()
            if _has_ended.is_set() or mpi is None or mpi.Query_thread() < mpi.THREAD_MULTIPLE:
                continue
            if not is_watching:  # the program may finalize MPI itself
                mpi.COMM_SELF.Set_attr(mpi.Comm.Create_keyval(delete_fn=lambda *_: stop_answering()), True)
                is_watching = True
            _take()


_thread = threading.Thread(target=_answer, name="goco_mpi.pings", daemon=True)
