"""``inject.freezes`` on MPI."""

import math

from goco_mpi.core.stragglers import Injection
from goco_mpi.mpi.membership import presence
from goco_mpi.mpi.process import polling, process_failures
from goco_mpi.mpi.process.start import MPI
from goco_mpi.mpi.session import Session
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer


class Freezer(Observer):
    """Keeps a frozen rank asleep until all others have reached its next round, have ended, or sleep too. Collective.

    Each round in which a rank wakes has a barrier. All ranks enter it, and only the frozen ones wait for it.
    """

    def __init__(self, session: Session, inject: Injection) -> None:
        self._inject, self._comm, self._reached = inject, session.comm.Dup(), 0.0
        self._ends = sorted({end for _, _, end in inject.frozen_spans})
        self._barriers: list[MPI.Request] = []

    def poll(self, rank: Rounds) -> None:
        """Report the round of this rank, and sleep if it is frozen."""
        round_ = max(rank.round, self._reached)
        self._reach(self._inject.first_awake(rank.context.worker, round_))
        if self._reached > round_ and not rank.exchange.stopped:
            with presence.lock, process_failures.ignored():  # the lock keeps the thread from answering
                polling.wait(self._barriers[-1])

    def finish(self, rank: Rounds) -> None:
        """Report the end of this rank's rounds."""
        self._reach(math.inf)

    def close(self, session: Session) -> None:
        """Complete the barriers, after all ranks have ended their rounds."""
        if session.comm.Get_size() == session.size and self._comm:
            session.comm.complete(self._barriers)
            self._comm.Free()

    def _reach(self, round_: float) -> None:
        self._reached = round_
        while self._ends and self._ends[0] <= round_:
            del self._ends[0]
            self._barriers.append(self._comm.Ibarrier())
