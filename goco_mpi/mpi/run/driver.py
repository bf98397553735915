"""Drive a rank's rounds on MPI: compute gradients and transfer messages when the rounds ask for it."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from goco_mpi.mpi.standby.piece_sums import SumDriver
from goco_mpi.mpi.start import MPI
from goco_mpi.protocol.actions import Call, Compute, ComputePiece, Wait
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
    if isinstance(transport, SumDriver):
        _drive_sums(rank, transport)
        return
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


def _drive_sums(rank: RankRounds, driver: SumDriver) -> None:
    """Go through the rounds of a method on exact sums, whose pieces last as long as the artificial slowness demands."""

    def run_callback(function: Callable[..., object], *arguments: object) -> object:
        # Mixed ranks need the answers of one that is slow in the user's code.
        answers = driver.rules.is_mixed and MPI.Query_thread() >= MPI.THREAD_MULTIPLE
        return driver.call(function, *arguments) if answers else function(*arguments)

    rank.run_step, rank.run_callback = driver.call, run_callback
    try:
        for action in rank.run():
            if isinstance(action, ComputePiece):
                driver.compute(action, rank.compute_piece, rank.piece_s())
            elif isinstance(action, Call):
                driver.call(action.function)
            else:
                driver.progress(action.until)
    finally:
        driver.stop_answering()
