"""Counters of one rank's rounds, gradients and messages: columns of ``ranks.csv``."""

from dataclasses import dataclass
from typing import NamedTuple


class CumulativeCost(NamedTuple):
    """The costs of a rank so far, or their mean over all ranks."""

    bytes_sent: float
    shard_gradients: float


@dataclass
class RunCounts:
    """Counters of a rank's rounds.

    Attributes
    ----------
    rounds : int
        Rounds in which the rank has mixed, including those without a gradient of its own.
    repeated : int
        Rounds in which an earlier gradient was used again (late_gradients = 'reuse').
    jumped : int
        Rounds skipped to catch up with the neighbours, less those that ``rounds`` has counted more than once.
    compute_s, wait_s, wall_s : float
        Seconds spent on gradients, on waiting for neighbours, and in total.
    """

    rounds: int = 0
    repeated: int = 0
    jumped: int = 0
    compute_s: float = 0.0
    wait_s: float = 0.0
    wall_s: float = 0.0


@dataclass
class GradientCounts:
    """Counters of a rank's gradients.

    Attributes
    ----------
    gradients : int
        Complete gradients. All were used, except for one at the end of the run.
    partial_gradients : int
        Gradients of which only some shards were computed and used (late_gradients = 'partial').
    late_gradients : int
        Gradients dropped at the deadline, by a straggler script, or at the end of the run.
    shard_gradients : int
        Gradients of single shards in the complete and partial gradients.
    """

    gradients: int = 0
    partial_gradients: int = 0
    late_gradients: int = 0
    shard_gradients: int = 0

    def add_pieces(self, n_computed: int, n_own: int) -> None:
        """Count the shards of a standby sum that this rank computed, of which it owns ``n_own``."""
        self.gradients += n_computed >= n_own
        self.partial_gradients += 0 < n_computed < n_own
        self.late_gradients += n_computed == 0
        self.shard_gradients += n_computed


@dataclass
class ExchangeCounts:
    """Counters of a rank's messages.

    Attributes
    ----------
    messages_sent, messages_received : int
    bytes_sent : int
    superseded : int
        Messages that were replaced by a newer one before they were sent.
    missed : int
        Number of times that a neighbour's message was missing when mixing, over all rounds and neighbours.
    suspected : int
        Number of times that a neighbour became a suspect.
    """

    messages_sent: int = 0
    messages_received: int = 0
    bytes_sent: int = 0
    superseded: int = 0
    missed: int = 0
    suspected: int = 0

    def __add__(self, other: ExchangeCounts) -> ExchangeCounts:
        """Return the sums of both counters."""
        return ExchangeCounts(**{name: count + getattr(other, name) for name, count in vars(self).items()})
