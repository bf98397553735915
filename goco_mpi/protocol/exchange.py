"""The interface between a rank's rounds and the exchange of its vectors with other ranks."""

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from typing import Any

from goco_mpi.compute.vectors import Array
from goco_mpi.core.mixing import Received
from goco_mpi.protocol.actions import Wait
from goco_mpi.protocol.counters import ExchangeCounts

MAX_ROUNDS_BEHIND = 1
"""Rounds that a rank may be behind its neighbours. If it is further behind, it exchanges vectors in the middle of its
gradient."""


class Exchange(ABC):
    """A rank's knowledge of the other ranks, for observers: stops, checkpoints, failures and messages.

    An exchange never waits and never calls MPI. A *transport* carries its messages: that of `goco_mpi.mpi`, the event
    queue of `goco_mpi.simulate.timed`, or a test.

    Attributes
    ----------
    degree : int
        Number of neighbours whose vectors are mixed.
    newest_round : int
        Newest round that any neighbour is known to have reached, -1 before the first message.
    diverged : bool
        Whether the parameters of some rank grew without bound, which ends the run.
    stopped : bool
        Whether the run ends on this rank now, because some rank has stopped it.
    peer_left : bool
        Whether another rank left the run while this rank waited for it.
    checkpoint_id : int
        Newest checkpoint that this rank has written its part of, or resumed from.
    newest_checkpoint_id : int
        Newest checkpoint that this rank knows of. If it is newer than `checkpoint_id`, the rank must write its part
        before it mixes the messages that it has received.
    final_checkpoint_id : int
        Last checkpoint of a finished neighbour, 0 for none.
    """

    degree: int = 0
    newest_round: int = -1
    diverged: bool = False
    stopped: bool = False
    peer_left: bool = False
    checkpoint_id: int = 0
    newest_checkpoint_id: int = 0
    final_checkpoint_id: int = 0

    @property
    def is_mixed(self) -> bool:
        """Whether the ranks have found that they round differently."""
        return False

    def received_steps(self) -> list[int]:
        """Return the senders' steps of the vectors that were mixed, -1 where there is none."""
        return []

    def n_completed_rounds(self) -> float:
        """Return the number of rounds of which all neighbours have sent a vector; infinite if no rank can lag."""
        return math.inf

    def oldest_round(self) -> float:
        """Return the round of the neighbour that is furthest behind, by its messages; infinite if there is none."""
        return math.inf

    def total_loss(self) -> float:
        """Return the sum of the newest parts of the loss of all ranks; NaN as long as one is missing."""
        return math.nan

    @abstractmethod
    def stop(self) -> None:
        """Stop the run. `stopped` becomes true on this rank, and on the others when a message reports it."""

    def request_checkpoint(self) -> bool:
        """Request a checkpoint from all ranks; return whether this rank writes its part before its next round."""
        return True

    @property
    def n_failed(self) -> int:
        """Number of failed ranks that this rank has removed from the run."""
        return 0

    def newly_failed(self) -> list[int]:
        """Return the ranks that have failed since the last call, and remove them from the run."""
        return []

    @abstractmethod
    def counts(self) -> ExchangeCounts:
        """Return the counts so far."""

    def suspects(self) -> list[int]:
        """Return the neighbours that this rank does not wait for."""
        return []

    def arrivals(self) -> tuple[list[float], list[bool]]:
        """Return the arrival time of each neighbour's newest message (NaN: none), and whether it is a suspect."""
        return [], []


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

    @property
    def must_flush(self) -> bool:
        """Whether earlier messages have to leave before the next one is sent."""
        return False

    is_muted = False
    """Whether gossip leaves out the sending, as the rank's parameters are far behind."""

    @property
    def n_hops(self) -> int:
        """Number of vectors that the rank sends in a round, each to other neighbours."""
        return 1

    def begin_hop(self, hop: int) -> None:
        """Send to the neighbours of this hop, wait for them, and receive from them, until the next call."""
        return

    def pause(self, round_: int, has_news: Callable[[list[Received]], bool], action: Wait) -> Iterator[None]:
        """Wait before a round in which the rank has nothing to compute. Each yield asks for the action."""
        return iter(())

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
