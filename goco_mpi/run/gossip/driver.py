"""Drive a rank's rounds on MPI: compute gradients and transfer messages when the rounds ask for it."""

import math
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Protocol, override

from goco_mpi.core.gradient_work import Delay, GradientWork
from goco_mpi.core.local_objective import LocalObjective
from goco_mpi.core.stragglers import StragglerModel
from goco_mpi.mpi.membership.members import Members
from goco_mpi.mpi.membership.presence import LOOK_S, attend
from goco_mpi.mpi.progress_thread import ProgressThread
from goco_mpi.mpi.stop.signals import interruptible
from goco_mpi.protocol.actions import Compute, Wait
from goco_mpi.protocol.membership.limits import Phase
from goco_mpi.protocol.membership.verdicts import Needs
from goco_mpi.protocol.observed_rounds import Rounds

if TYPE_CHECKING:
    from goco_mpi.core.minibatches import Batch

SLEEP_S = 5e-4
"""Longest sleep between two checks for messages."""
PERIOD_S, SHORT_PERIOD_S, LONG_MESSAGE = 5e-3, 2e-3, 1 << 19
"""Time between two transfers during a gradient, and that for a message of more than so many numbers."""


class Sleep(Delay):
    """Sleeps until the work of a round has lasted as long as the straggler model says."""

    def __init__(self, stragglers: StragglerModel, rank: int) -> None:
        self._stragglers, self._rank = stragglers, rank
        self._factor = stragglers.real_slowness(rank)
        self._began_s = self._duration_s = self._resumed_s = 0.0

    @override
    def begin(self, round_: int) -> None:
        self._began_s, self._duration_s = time.perf_counter(), self._stragglers.duration_s(self._rank, round_)
        self._resumed_s = self._began_s

    @override
    def fill(self, part: float) -> Iterator[None]:
        computed_s = time.perf_counter() - self._resumed_s
        end_s = max(self._began_s + self._duration_s * part, self._resumed_s + self._factor * computed_s)
        while (left_s := end_s - time.perf_counter()) > 0.0:
            time.sleep(min(SLEEP_S, left_s))
            yield
        self._resumed_s = time.perf_counter()


class TimedGradientWork(GradientWork):
    """Gradient work in real time. A large block is a call of the user's code, which a signal may interrupt."""

    def __init__(
        self, rank: int, local: LocalObjective, stragglers: StragglerModel, late: str, batch: Batch | None = None
    ) -> None:
        super().__init__(rank, local, stragglers, late, batch)
        self.delay = Sleep(stragglers, rank)

    @override
    def compute_block(self) -> bool:
        if self._local.has_small_blocks:
            return super().compute_block()
        with interruptible():
            return super().compute_block()


class Transport(Protocol):
    """Carries the messages of an exchange over MPI."""

    def progress(self, until: float) -> bool:
        """Complete transfers; wait for the first until a time of `time.perf_counter`. Return whether one arrived."""

    def take_in_all(self) -> None:
        """Receive all messages that have arrived, without waiting."""

    def close(self, round_: int, step: int, diverged: bool, members: Members) -> None:
        """Send the last message, and complete all transfers with the ranks that remain. Collective."""


def progress_thread(transport: Transport, message_size: int) -> ProgressThread:
    """Return a thread that transfers messages during the gradients."""
    return ProgressThread(transport.take_in_all, SHORT_PERIOD_S if message_size > LONG_MESSAGE else PERIOD_S)


def _raise(error: Exception) -> None:
    raise error


def drive(
    rank: Rounds,
    transport: Transport,
    thread: ProgressThread | None = None,
    members: Members | None = None,
    needs: Needs = len,
    survive: Callable[[Exception], None] = _raise,
) -> None:
    """Go through all rounds of a rank.

    Parameters
    ----------
    rank : Rounds
    transport : Transport
        The transport of the rank's exchange.
    thread : ProgressThread, optional
        Receives messages while a block of the gradient is computed.
    members : Members, optional
        Reports the progress, and watches the waits without a deadline.
    needs : Needs
        Of these waits. By default they need all ranks.
    survive : callable (error) -> None
        Called with the error of a gradient. If it returns, it must have stopped the run.
    """
    waiting = None if members is None else members.waiting(Phase.ROUND)
    for action in rank.run():
        attend()
        if members is not None:
            members.step()
        if isinstance(action, Wait):
            if waiting is None or action.until < math.inf:
                transport.progress(action.until)
            elif transport.progress(time.perf_counter() + LOOK_S):
                waiting.restart()
            else:
                waiting.check(needs)
        elif isinstance(action, Compute):
            try:
                in_progress = action.block() if thread is None else thread.run(action.block)
            except Exception as error:
                survive(error)
                in_progress = True  # a rank that has stopped drops its unfinished gradient
            action.done = not in_progress
            if in_progress:
                transport.take_in_all()
                action.late = time.perf_counter() >= action.until
