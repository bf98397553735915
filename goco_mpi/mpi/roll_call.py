"""Find out whether a rank has ended while the others still need it, for `goco_mpi.mpi.job_end`."""

from __future__ import annotations

import contextlib
import sys
import threading
import time
from array import array
from collections.abc import Callable

from mpi4py import MPI

from goco_mpi.mpi.aborting import FLUSH_S, abort_job, flush_output
from goco_mpi.mpi.polling import wait
from goco_mpi.mpi.process_failures import is_fault_tolerant
from goco_mpi.mpi.wait_notice import ADVICE, WaitNotice

ANSWER_LIMIT_S = 30.0
"""Longest wait at the end of a program without calls. A rank that has not imported goco_mpi never answers."""
POLL_S = 5e-3
MAX_UNREAD = 8
"""Counts on their way to a rank. A frozen rank would otherwise take all buffers of MPI."""


class RollCall:
    """Counts the calls that need all ranks.

    Each rank answers one reduction: at its first call, or else at its end. After that each rank sends the number of
    its calls to the next rank of a ring, without waiting. A rank that has ended reads these numbers until all have.

    Parameters
    ----------
    before_finalize : callable () -> None
        Called if the program itself finalizes MPI.
    """

    def __init__(self, before_finalize: Callable[[], None]) -> None:
        self._rank, self._size = MPI.COMM_WORLD.Get_rank(), MPI.COMM_WORLD.Get_size()
        self._comm: MPI.Intracomm | None = None
        self._ended_rank = array("i", [-1])
        self._n_calls = self._n_calls_of_other = 0
        self._other_has_ended = False
        self._sends: list[MPI.Request] = []
        self._ranks_may_fail = is_fault_tolerant()  # the protocols then continue without a rank
        MPI.COMM_SELF.Set_attr(MPI.Comm.Create_keyval(delete_fn=lambda *_: before_finalize()), True)

    def abort(self, message: str, code: int = 1) -> None:
        """Print a message about this rank, and end the job."""
        flush_output()
        with contextlib.suppress(OSError, ValueError):
            print(f"[rank {self._rank}/{self._size} on {MPI.Get_processor_name()}] {message}", file=sys.stderr)
        abort_job(MPI.COMM_WORLD, code)

    def begin_call(self) -> None:
        """Count a call. The first one waits for all ranks."""
        if self._ranks_may_fail:
            return
        self._n_calls += 1
        if self._comm is None:
            self._meet()
            return
        self._read_counts()
        self._sends = [send for send in self._sends if not send.Test()]
        if len(self._sends) < MAX_UNREAD:
            self._send_count(has_ended=False)

    def end(self, code: object, grace_s: float, last_actions: Callable[[], None]) -> None:
        """End this rank with the argument of ``sys.exit``; abort the job if other ranks would wait for it."""
        if self._ranks_may_fail:
            last_actions()
            return
        all_ended = self._answer(self._rank) if self._comm is None else self._comm.Ibarrier()
        if code and not wait(all_ended, time.perf_counter() + grace_s):
            self.abort(f"called sys.exit({code!r}), which ends the job.", code if isinstance(code, int) else 1)
        if self._comm is None:
            last_actions()
            wait(all_ended, time.perf_counter() + ANSWER_LIMIT_S)
            return
        self._send_count(has_ended=True)
        reader = threading.Thread(target=self._read_until_end, daemon=True)
        if MPI.Query_thread() == MPI.THREAD_MULTIPLE:
            with contextlib.suppress(RuntimeError):  # early releases of Python 3.12 start no thread at the exit
                reader.start()
        try:
            last_actions()
        except Exception as error:
            self.abort(f"{type(error).__name__}: {error}")
        if reader.is_alive():
            reader.join()
        self._read_until_end()
        for request in (*self._sends, all_ended):
            wait(request)

    def _answer(self, ended_rank: int) -> MPI.Request:
        self._ended_rank[0] = ended_rank
        return MPI.COMM_WORLD.Iallreduce(MPI.IN_PLACE, self._ended_rank, MPI.MAX)

    def _meet(self) -> None:
        WaitNotice().wait_for_all(self._answer(-1))
        if (ended := self._ended_rank[0]) >= 0:
            time.sleep(0.0 if self._rank == (ended + 1) % self._size else 4 * FLUSH_S)  # one message is enough
            self.abort(f"needs rank {ended}, which has ended. {ADVICE}")
        self._comm = MPI.COMM_WORLD.Dup()

    def _send_count(self, has_ended: bool) -> None:
        assert self._comm is not None
        self._sends.append(self._comm.issend((self._n_calls, has_ended), (self._rank + 1) % self._size))

    def _read_counts(self) -> None:
        assert self._comm is not None
        while (message := self._comm.improbe((self._rank - 1) % self._size)) is not None:
            self._n_calls_of_other, self._other_has_ended = message.recv()

    def _read_until_end(self) -> None:
        while not self._other_has_ended:
            time.sleep(POLL_S)
            self._read_counts()
            if self._n_calls_of_other > self._n_calls:
                self.abort(f"has ended, but rank {(self._rank - 1) % self._size} needs it. {ADVICE}")
