"""The view of observers on the other ranks, whatever the engine."""

import math
from abc import ABC, abstractmethod

from goco_mpi.protocol.counters import ExchangeCounts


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
