"""Compute pieces of a standby sum that last as long as the experiment's artificial slowness demands."""

from __future__ import annotations

import time
from contextlib import ExitStack
from functools import partial

from mpi4py import MPI

from goco_mpi.core.abandoning import while_needed
from goco_mpi.mpi.broadcast_transport import BroadcastTransport
from goco_mpi.mpi.standby.answering import answering_thread
from goco_mpi.protocol.actions import ComputePiece
from goco_mpi.protocol.rounds import RankRounds
from goco_mpi.protocol.standby.standby_exchange import StandbyExchange


class TimedPieces:
    """Computes the pieces that a rank's rounds ask for, and takes in messages meanwhile.

    Parameters
    ----------
    rank : RankRounds
    transport : BroadcastTransport
    threads : ExitStack
        Ends the thread that transfers messages while the method computes. There is none if MPI does not allow it.
    """

    def __init__(self, rank: RankRounds, transport: BroadcastTransport, threads: ExitStack) -> None:
        assert isinstance(rank.exchange, StandbyExchange)  # no other has pieces
        self._rank = rank
        self._progress = transport.progress
        if rank.worker.context.n_workers > 1 and MPI.Query_thread() >= MPI.THREAD_SERIALIZED:
            rank.run_step = threads.enter_context(answering_thread(rank.exchange.sums, transport)).run
        self._too_long_s = 0.0

    def compute(self, action: ComputePiece) -> None:
        """Compute a piece, unless another rank has finished it before."""
        self._progress(0.0)
        if not action.is_needed:
            return
        began_s = time.perf_counter()
        compute = partial(self._rank.compute_piece, action.piece)
        value = self._rank.run_step(while_needed, lambda: action.is_needed, compute)
        duration_s = self._rank.piece_s()
        if duration_s > 0.0:
            end_s = began_s + max(duration_s - self._too_long_s, 0.0)
            while time.perf_counter() < end_s:
                self._progress(end_s)
                if not action.is_needed:
                    return
            # A sleep often lasts too long. The next one is shorter by that.
            self._too_long_s = time.perf_counter() - end_s
        action.value = value
