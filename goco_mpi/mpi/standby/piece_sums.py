"""Add up a function over pieces of data on all ranks, without waiting for slow ones."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from mpi4py import MPI
from numpy.typing import NDArray

from goco_mpi.core import spare_memory
from goco_mpi.core.abandoning import while_needed
from goco_mpi.core.standby.piece_holders import PieceHolders, default_copies
from goco_mpi.core.standby.terms import Term, as_term, read_only
from goco_mpi.core.survivors import ranks_text
from goco_mpi.errors import InputError, RunError
from goco_mpi.mpi.broadcast_transport import BroadcastTransport, FaultTolerantBroadcast
from goco_mpi.mpi.progress_thread import ProgressThread
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.shrink import shrink
from goco_mpi.mpi.standby.answering import answering_thread
from goco_mpi.protocol.actions import ComputePiece
from goco_mpi.protocol.standby.patience import latency_s
from goco_mpi.protocol.standby.standby_sum import StandbySum

Array = NDArray[np.float64]

ROUNDING = 1e-6
"""Relative error of a sum of durations."""


class PieceSums:
    """Sums of a function over all pieces. Collective.

    A thread transfers messages while a piece is computed. It also answers late ranks between the sums, as the program
    may be in a call of MPI that waits for them.

    Parameters
    ----------
    session : Session
    function : callable (piece, *arguments) -> array_like
    pieces : sequence
        This rank only accesses the pieces that it holds.
    time_limit_s : float
        Time without a new piece after which the missing ones are an error.
    holders : PieceHolders, optional
        Default: as many copies as are advised for this number of ranks.

    Raises
    ------
    InputError
        If MPI does not allow calls from several threads.
    """

    def __init__(
        self,
        session: Session,
        function: Callable[..., Any],
        pieces: Sequence[Any],
        time_limit_s: float,
        holders: PieceHolders | None = None,
    ) -> None:
        if session.size > 1 and MPI.Query_thread() < MPI.THREAD_MULTIPLE:
            raise session.agreed(
                InputError(
                    "Sums without waiting need MPI with the thread level MPI.THREAD_MULTIPLE. The program has "
                    "initialized MPI with a lower one. Use that level, or leave the initialization to mpi4py."
                )
            )
        if holders is None:
            copies = default_copies(session.size)
            holders = PieceHolders(len(pieces), session.size, copies, ranks_per_node=session.ranks_per_node())
        self._function = function
        self._time_limit_s = time_limit_s
        self._holders = holders
        self._pieces = {piece: pieces[piece] for piece in holders.held(session.rank)}
        self._protocol = StandbySum(session.rank, holders, time.perf_counter, latency_s(session.share_cores))
        self._waited_s = 0.0
        self._has_failed = False
        self._session = session
        connect = FaultTolerantBroadcast if session.fault_tolerant else BroadcastTransport
        self._transport = connect(session.comm, self._protocol, session.poll_s, "time_limit_s")
        self._thread: ProgressThread | None = None
        if session.size > 1:
            self._thread = answering_thread(self._protocol, self._transport)
            self._thread.__enter__()
            self._thread.resume()

    @property
    def n_standby(self) -> int:
        """Number of pieces that this rank has computed for others."""
        return self._protocol.n_standby

    @property
    def bytes_sent(self) -> int:
        """Bytes that this rank has sent."""
        return self._protocol.counts.bytes_sent

    def needs(self, piece: int) -> bool:
        """Return whether a piece of the sum in progress is still missing."""
        return self._protocol.needs(piece)

    def __call__(self, *arguments: Any, copy: bool = True) -> Array:
        """Return the sum of ``function(piece, *arguments)`` over all pieces, with the same bits on every rank.

        Without a ``copy`` the sum is read-only, as a late rank may still ask for it.

        Raises
        ------
        RunError
            If pieces are missing, and none has arrived for the time limit, or all ranks that hold them have failed.
        """
        if self._has_failed:
            raise RunError("An earlier sum has ended with an error. Its pieces would be mixed with those of this one.")
        if self._thread is not None:
            self._thread.pause()
        self._has_failed = True
        total = self._sum(arguments)
        self._has_failed = False
        if self._thread is not None:
            self._thread.resume()
        return spare_memory.copy(total) if copy else read_only(total)

    def _sum(self, arguments: Sequence[Any]) -> Array:
        self._waited_s = 0.0
        actions = self._protocol.total()
        while True:
            try:
                action = next(actions)
            except StopIteration as end:
                self._transport.progress()
                total: Array = end.value
                return total
            if isinstance(action, ComputePiece):
                self._transport.progress()
                if action.is_needed:
                    action.value = self._compute(action, arguments)
                    self._waited_s = 0.0
            else:
                self._wait(action.until)
            if self._protocol.ended and (lost := self._protocol.lost()):
                raise self._loss(lost[0])

    def _compute(self, action: ComputePiece, arguments: Sequence[Any]) -> Term | None:
        def compute() -> Term:
            return as_term(self._function(self._pieces[action.piece], *arguments))

        return compute() if self._thread is None else self._thread.run(while_needed, lambda: action.is_needed, compute)

    def _loss(self, piece: int) -> RunError:
        """Return the error for a piece that no remaining rank can add."""
        if left := sorted(self._protocol.left):
            return RunError(
                f"A sum needs ranks that have ended: {ranks_text(left)}. Every rank must make the same calls."
            )
        failed = ranks_text(sorted(self._protocol.failed))
        return RunError(f"All ranks that hold piece {piece} have failed: {failed}. Run again.")

    def stop_answering(self) -> None:
        """End the thread that answers late ranks."""
        thread, self._thread = self._thread, None
        if thread is not None:
            thread.__exit__(None, None, None)

    def close(self, time_limit_s: float | None = None) -> None:
        """Answer the other ranks until all have their last total. Collective.

        Raises
        ------
        RunError
            If that takes longer than ``time_limit_s``, by default that of the sums.
        """
        self.stop_answering()
        self._protocol.left.add(self._session.rank)
        limit_s = self._time_limit_s if time_limit_s is None else time_limit_s
        self._transport.close(time_limit_s=limit_s)
        if self._session.fault_tolerant:
            shrink(self._session, limit_s)

    def _wait(self, until: float) -> None:
        """Wait until a message arrives or a time."""
        missing, began_s = self._protocol.missing(), time.perf_counter()
        end_s = min(until, began_s + self._time_limit_s - self._waited_s)
        self._transport.progress(end_s)
        # If this rank was stopped meanwhile, only the time until the planned end counts.
        self._waited_s += min(time.perf_counter(), end_s) - began_s
        if self._protocol.missing() != missing:
            self._waited_s = 0.0
        elif self._waited_s >= self._time_limit_s * (1.0 - ROUNDING):
            ranks = sorted(self._holders.holders(missing[0]))
            raise RunError(
                f"Ranks {ranks} did not compute piece {missing[0]} within {self._time_limit_s:g} s. They are "
                "frozen, or much slower than the others. Raise time_limit_s if that is expected."
            )
