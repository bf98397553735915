"""Drive a rank's rounds on MPI: compute gradients and transfer messages when the rounds ask for it."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Protocol

from goco_mpi.protocol.actions import Compute, Wait
from goco_mpi.protocol.rounds import RankRounds

if TYPE_CHECKING:
    from goco_mpi.mpi.progress_thread import ProgressThread


class Transport(Protocol):
    """Carries the messages of an exchange over MPI."""

    def progress(self, until: float) -> bool:
        """Complete transfers; wait for the first until a time of `time.perf_counter`. Return whether one arrived."""

    def take_in_all(self) -> None:
        """Receive all messages that have arrived, without waiting."""

    def close(self, round_: int, step: int, diverged: bool, time_limit_s: float) -> None:
        """Send the last message, and complete all transfers. Collective."""


def drive(rank: RankRounds, transport: Transport, progress_thread: ProgressThread | None = None) -> None:
    """Go through all rounds of a rank.

    Parameters
    ----------
    rank : RankRounds
    transport : Transport
        The transport of the rank's exchange.
    progress_thread : ProgressThread, optional
        Receives messages while a block of the gradient is computed.
    """
    compute_block = rank.worker.gradients.compute_block
    for action in rank.run():
        if isinstance(action, Wait):
            transport.progress(action.until)
        elif isinstance(action, Compute):
            in_progress = compute_block() if progress_thread is None else progress_thread.run(compute_block)
            action.done = not in_progress
            if in_progress:
                transport.take_in_all()
                action.late = time.perf_counter() >= action.until
