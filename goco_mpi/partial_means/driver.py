"""Average gradients over the ranks that are ready, on MPI."""

import sys
import time
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.errors import InputError, RunError
from goco_mpi.mpi.broadcast_transport import BroadcastTransport, FaultTolerantBroadcast
from goco_mpi.mpi.loop_files import LoopFiles
from goco_mpi.mpi.membership.presence import LOOK_S, attend
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.stop.signals import exit_after_signal
from goco_mpi.partial_means.rules.partial_mean import PartialMean, Review
from goco_mpi.partial_means.rules.state_transfer import State
from goco_mpi.partial_means.rules.step_orders import Waiting
from goco_mpi.partial_means.rules.step_sum import Gradient
from goco_mpi.protocol.actions import Wait
from goco_mpi.protocol.membership.limits import Phase
from goco_mpi.protocol.own_data import NOTICE, OwnData
from goco_mpi.record.loop_directory import OWN_DATA_ADVICE, low_count_text

SEND_LIMIT_S = 0.05
"""Time after a step, beside that of a usual exchange, for which a rank waits until its last messages are taken."""
SEND_POLL_S = 1e-4

ALONE_NOTICE = (
    "goco: more than half of the ranks have failed at once. The others continue with step {step}, and repeat any later "
    "step that only the failed ranks had ended.\n"
)

TRANSFER_PERIOD_S = 1e-3
"""Time between two transfers during a gradient unless a bucket is new. Many small layers would otherwise take long."""


class PartialMeans:
    """Means of the gradients that are ready. Collective.

    Parameters
    ----------
    session : Session
    state : State
        See `goco_mpi.partial_mean`.
    halves : bool
        Whether gradients are sent as bfloat16 numbers.
    out : path, optional
        Directory for the record of the run.
    force : bool
        Whether to replace an earlier record.
    has_replicas : bool
        Whether other ranks are known to draw the samples of a late one.

    Attributes
    ----------
    protocol : PartialMean
    siblings : list of PartialMeans
        Other means of the same ranks in the same loop. Their messages move while this one waits.
    """

    def __init__(
        self,
        session: Session,
        state: State,
        halves: bool = False,
        out: str | Path | None = None,
        force: bool = False,
        has_replicas: bool = False,
    ) -> None:
        exit_after_signal()
        self._session = session
        self.protocol = PartialMean(session.rank, session.size, state, clock=time.perf_counter, halves=halves)
        self.protocol.own_data = None if has_replicas else OwnData()
        connect = FaultTolerantBroadcast if session.fault_tolerant else BroadcastTransport
        self._transport = connect(session.comm.Dup(), self.protocol, session.poll_s, room_for=self.protocol.room_for)
        self.siblings: list[PartialMeans] = []
        self._waiting = session.members.waiting(Phase.END)
        self._next_transfer_s = 0.0
        self._n_counted = 0
        self._is_over = self._is_closed = self._has_said_alone = False
        self._files = None if out is None else LoopFiles(session, self.protocol, "partial mean", Path(out), force)

    @property
    def step(self) -> int:
        """Number of steps that have been made, the same on all ranks that took part in the last one."""
        return self.protocol.step

    @property
    def members(self) -> tuple[int, ...]:
        """The ranks that took part in the last step."""
        return self.protocol.members

    @property
    def leader(self) -> int:
        """The lowest rank of the last step whose gradient was not slow."""
        return self.protocol.leader

    @property
    def n_gradients(self) -> int:
        """Number of gradients in the last mean."""
        return self.protocol.n_counted

    @property
    def bytes_sent(self) -> int:
        """Number of bytes that this rank has sent."""
        return self.protocol.counts.bytes_sent

    @property
    def finished(self) -> bool:
        """Whether another rank has finished, so that there are no more steps."""
        return self.protocol.finished

    @property
    def n_catch_ups(self) -> int:
        """Number of times that this rank was late and received the state of the others."""
        return self.protocol.n_catch_ups

    def begin(self, gradient: Gradient, n_ready: int) -> None:
        """Send the first ``n_ready`` numbers of a gradient while the others are computed; `average` does the rest.

        Call it several times during a gradient: messages only move during calls.
        """
        if self.protocol.begin(gradient, n_ready) or time.perf_counter() >= self._next_transfer_s:
            self._transport.progress()
            self._next_transfer_s = time.perf_counter() + TRANSFER_PERIOD_S

    def average(self, gradient: NDArray[Any]) -> bool:
        """Replace a gradient by the mean of those that are ready, and bring the state up to date.

        Returns
        -------
        bool
            False if the other ranks have finished. There is no mean then, and the state is the final one.

        Raises
        ------
        InputError
            If the gradient is no vector of floating-point numbers.
        RunError
            If this method has returned False before: there will be no more steps.
        """
        if gradient.ndim != 1 or gradient.dtype not in (np.float32, np.float64):  # others would be misread elsewhere
            raise InputError("gradient must be a one-dimensional array of float32 or float64 numbers.")
        return self.average_with_note(gradient, bytes, None)

    def average_with_note(self, gradient: Gradient, note: Callable[[], bytes], review: Review | None) -> bool:
        """Do what `average` does, and send a note to all members; see `PartialMean.average`."""
        if self._is_over:
            raise RunError(f"The other ranks have finished after {self.step} steps. Leave the loop when they have.")
        if self._files is not None:
            self._files.average_begins()
        is_mean = self._drive(self.protocol.average(gradient, note, review))
        self._is_over = not is_mean
        if is_mean:
            self._n_counted += 1
            self._send_rest()
        if self.protocol.own_data is not None and self.protocol.own_data.is_found:
            self.protocol.own_data = None
            sys.stderr.write(NOTICE.format(rank=self._session.rank))
        if self._files is not None:
            self._files.average_ended(is_mean)
        return is_mean

    def exchange(self, note: bytes) -> dict[int, bytes] | None:
        """Wait for all ranks between two steps, and return their notes; None if one of them has finished."""
        self.protocol.waiting = Waiting.ALWAYS
        if not self._drive(self.protocol.average(np.empty(0), lambda: note)):
            return None
        self._send_rest()
        return self.protocol.notes

    def _send_rest(self) -> None:
        """Wait a little until the other members have taken this rank's last messages."""
        end_s = time.perf_counter() + SEND_LIMIT_S + self.protocol.exchange_s
        while self._has_unsent() and (time.perf_counter() < end_s or self.protocol.has_awaited_messages):
            self._wait(time.perf_counter() + SEND_POLL_S)

    def _has_unsent(self) -> bool:
        return bool(set(self._transport.receivers()).intersection(self.members))

    def finish(self, lets_others_end: bool = False, warns: bool = True) -> None:
        """Wait for all remaining ranks, which then have the same state. Another call has no effect."""
        if self._is_closed:
            return
        self._is_closed = True
        for sibling in self.siblings:
            sibling.siblings.remove(self)
        self.siblings = []
        self._drive(self.protocol.finish(lets_others_end))
        self._transport.close(self._session.members)
        if warns:
            self.warn_of_low_count(OWN_DATA_ADVICE)
        if self._files is not None:
            self._files.finish()

    def warn_of_low_count(self, advice: str) -> None:
        """Print a warning if this rank has hardly counted."""
        if text := low_count_text(self._session.rank, self._n_counted, self.step):
            sys.stderr.write(f"goco: {text}. {advice}\n")

    def final_mean(self, values: NDArray[np.float64]) -> NDArray[np.float64]:
        """Return the mean over all ranks, after `finish`. Collective."""

        def mean() -> NDArray[np.float64]:
            total: NDArray[np.float64] = self._session.comm.allreduce(values)
            return total / self._session.comm.Get_size()

        return self.together(mean)

    def together[T](self, action: Callable[[], T]) -> T:
        """Run a collective action, and again if ranks freeze or fail in it."""
        return self._session.together(action)

    def _wait(self, until: float) -> None:
        """Wait for a message until a time. The loop goes on without ranks that hold it up for the user's limit."""
        if not self._transport.drop(self._session.members.missing.absent):
            self._transport.progress(until)
            self._waiting.check()

    def _drive(self, actions: Generator[Wait, None, bool]) -> bool:
        """Do what the protocol asks for."""
        self._waiting.restart()
        attend()
        while True:
            try:
                action = next(actions)
            except StopIteration as end:
                self._transport.progress()
                if self.protocol.has_gone_on_alone and not self._has_said_alone:
                    self._has_said_alone = True
                    sys.stderr.write(ALONE_NOTICE.format(step=self.step))
                return bool(end.value)
            self._wait(min(action.until, time.perf_counter() + (1e-2 if self.siblings else LOOK_S)))
            for sibling in self.siblings:
                sibling._transport.progress()
                if self.protocol.is_blocked_by(sibling.protocol):
                    return False
