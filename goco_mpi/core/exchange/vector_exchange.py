"""The interface between a rank's rounds and the exchange of its vectors with other ranks."""

from abc import abstractmethod
from collections.abc import Iterator
from typing import Any

from goco_mpi.compute.vectors import Array
from goco_mpi.core.mixing import Received
from goco_mpi.protocol.actions import Wait
from goco_mpi.protocol.exchange import Exchange

MAX_ROUNDS_BEHIND = 1
"""Rounds that a rank may be behind its neighbours. If it is further behind, it exchanges vectors in the middle of its
gradient."""


class VectorExchange(Exchange):
    """An exchange in which the rank sends one vector per round, which its method writes."""

    @property
    def gradient_obsolete(self) -> bool:
        """Whether no rank needs the gradient that this rank is computing."""
        return False

    def begin_round(self, round_: int, step: int, params: Array) -> None:
        """Begin a round, before its gradient is computed at ``params``; ``step`` counts the rounds of this rank."""
        return

    def begin_step(self, round_: int) -> None:
        """Turn to the neighbours of a round, before its vector is written."""
        return

    def is_behind(self, round_: int) -> bool:
        """Return whether the other ranks have gone on without a rank in this round, which then skips to theirs."""
        return self.newest_round > round_ + MAX_ROUNDS_BEHIND

    def age_on_arrival(self) -> int:
        """Return the rounds by which this rank's own slow links delay its messages."""
        return 0

    @property
    def must_flush(self) -> bool:
        """Whether earlier messages have to leave before the next one is sent."""
        return False

    mixes_neighbors = False
    """Whether each rank mixes the vectors that it has from its neighbours, of whatever round."""
    is_muted = False
    """Whether gossip leaves out the sending, as the rank's parameters are far behind."""

    @abstractmethod
    def send_buffer(self) -> Array:
        """Return the vector to fill and then send with `start_send`, shape (message_size,)."""

    @abstractmethod
    def start_send(self, round_: int, step: int) -> None:
        """Start to send the vector that `send_buffer` returned."""

    def wait(self, round_: int, action: Wait) -> Iterator[Wait]:
        """Wait for the vectors of a round; ``action`` is the object to yield for that."""
        until: float | None = self.begin_wait(round_)
        while until is not None:
            action.until = until
            yield action
            until = self.still_waiting()
        self.end_wait()

    @abstractmethod
    def begin_wait(self, round_: int) -> float:
        """Begin to wait for the vectors of a round; return the end of the wait, which is now if nothing is missing."""

    @abstractmethod
    def still_waiting(self) -> float | None:
        """Return the end of the wait, or None if the wait is over."""

    def end_wait(self) -> None:
        """End the wait and update the deadline and the failure detector."""
        return

    @abstractmethod
    def submit_loss(self, round_: int, value: float) -> None:
        """Send this rank's part of the loss to all ranks, together with the next vectors."""

    @abstractmethod
    def received(self, round_: int) -> tuple[Array, list[Received]]:
        """Return this rank's own message, and the newest vector of each neighbour or the mean over all ranks.

        Both are valid until the next call of any other method.
        """

    def start_leaving(self) -> bool:
        """Report that this rank leaves to those that wait for its vector; return whether to wait for their answer."""
        return False

    def state_dict(self) -> dict[str, Any]:
        """Return what a checkpoint stores of the exchange (`goco_mpi.record.flatten`)."""
        return {}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned, before the first round."""
        return
