"""Decide how long a rank waits for neighbours that are late although their nodes are healthy.

A learned deadline follows a rank's own work. With it alone, the rank with the fewest rows would use up the rounds, and
so would one that happens to have a core. Each rank therefore finds the longest work of a healthy round:

    limit = min_j usual_j (1 + SLACK (largest load / load_j - 1))        over itself and its neighbours j

``usual_j`` is the shortest of the last times that j has reported. A neighbour within the limit is *excused*: the rank
waits for it, even if it is a suspect, for as long as the further rows and a pause of the system may take. A slow node
is above the limit, and a frozen one is not excused again before it sends.
"""

import math
from collections import deque
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

from goco_mpi.core.exchange.channels import ReceiveChannel
from goco_mpi.protocol.deadline import INTERRUPT_S

ABOUT_EQUAL = 1.1
"""Largest ratio of loads, or of times, that the learned deadline covers."""
SLACK = 3.0
"""Factor by which further rows may take longer than a rank's own, which may fit into a cache."""
MAX_LOAD_RATIO = 1e4
"""The time of a rank with a smaller part of the largest load says nothing about the others."""
UNKNOWN_S = 0.5
"""The wait of such a rank if no neighbour has reported a time either."""
NOISE_S = 1e-3
"""Difference of two measured times that shows no slow node."""
SHORT_PAUSE_ROUNDS = 10
N_TIMES = 5
N_TRIES = 3
"""Waits in vain after which the number of messages until the next one doubles, as for a neighbour on a slow link."""


@dataclass(frozen=True)
class Unevenness:
    """The reasons for which healthy ranks need different times for a round.

    Attributes
    ----------
    loads : sequence of float
        The size of the data in a gradient of each rank, in any unit.
    pause_s : float
        Time for which the operating system may keep a rank from running.
    skips_short_pauses : bool
        Whether a rank goes on beside a pause that costs its neighbour at most `SHORT_PAUSE_ROUNDS`.
    """

    loads: Sequence[float]
    pause_s: float = 0.0
    skips_short_pauses: bool = False

    def awaited_pause_s(self, work_s: float) -> float:
        """Return for how long a rank waits for a neighbour that does not run, if a round takes so much work.

        Examples
        --------
        >>> [Unevenness([1, 1], 0.03, True).awaited_pause_s(work_s) for work_s in (0.001, 0.01)]
        [0.03, 0.002]
        """
        is_short = self.skips_short_pauses and self.pause_s <= SHORT_PAUSE_ROUNDS * work_s
        return min(self.pause_s, INTERRUPT_S) if is_short else self.pause_s

    @property
    def has_equal_loads(self) -> bool:
        """Whether all ranks have about the same work."""
        return max(self.loads) <= ABOUT_EQUAL * min(self.loads)

    def stretch(self, load: float) -> float:
        """Return how many times as long as this load the largest one may take; infinite if that is unknown.

        Examples
        --------
        >>> [Unevenness([0, 50, 100]).stretch(load) for load in (0, 50, 100)], Unevenness([99, 100]).stretch(99)
        ([inf, 4.0, 1.0], 1.0)
        """
        if self.has_equal_loads:
            return 1.0
        largest = max(self.loads)
        return math.inf if largest > MAX_LOAD_RATIO * load else 1.0 + SLACK * (largest / load - 1.0)


@dataclass(slots=True)
class _Peer:
    channel: ReceiveChannel
    stretch: float
    times_s: deque[float] = field(default_factory=lambda: deque(maxlen=N_TIMES))
    n_read: int = 0
    n_misses: int = 0
    excused_from: int = 0  # a number of its messages


class Grace:
    """The wait of one rank for its excused neighbours; see the module.

    Parameters
    ----------
    uneven : Unevenness
    rank : int
    channels : dict of int to ReceiveChannel
        By the ranks of the neighbours.
    max_lead : int
        Rounds by which a rank may be ahead of a healthy neighbour, and for whose further rows it then waits.

    Attributes
    ----------
    usual_s : float
        The usual time of this rank's own work.
    rows_s : float
        The time by which the work of a healthy round may be longer.
    """

    def __init__(self, uneven: Unevenness, rank: int, channels: dict[int, ReceiveChannel], max_lead: int = 1) -> None:
        self._peers = [_Peer(channel, uneven.stretch(uneven.loads[other])) for other, channel in channels.items()]
        self._stretch, self._uneven = uneven.stretch(uneven.loads[rank]), uneven
        self._times_s: deque[float] = deque(maxlen=N_TIMES)
        self._awaited: list[_Peer] = []
        self._missing: list[_Peer] = []  # the excused ones among them, until they have sent
        self._round, self._max_lead = 0, max_lead
        self.usual_s = self.rows_s = 0.0
        self._is_healthy = True

    def begin(self, round_: int, work_s: float, expected: Collection[ReceiveChannel] | None = None) -> None:
        """Begin to wait for the vectors of a round from all or some neighbours, after work of this duration."""
        self._times_s.append(work_s)
        self._round, self.usual_s = round_, min(self._times_s)
        limit_s = self._read_limit_s()
        self.rows_s = UNKNOWN_S if limit_s == math.inf else self._max_lead * max(limit_s - self.usual_s, 0.0)
        longest_s = ABOUT_EQUAL * limit_s + min(NOISE_S, self._uneven.pause_s)
        self._is_healthy = self.usual_s <= longest_s
        peers = self._peers if expected is None else [peer for peer in self._peers if peer.channel in expected]
        self._awaited = [peer for peer in peers if peer.n_read >= peer.excused_from]
        self._missing = [peer for peer in self._awaited if not peer.times_s or min(peer.times_s) <= longest_s]

    def is_awaited(self, lead: int) -> bool:
        """Return whether the others still wait for this rank, although a neighbour is so many rounds ahead."""
        return self._is_healthy and lead <= self._max_lead

    def _read_limit_s(self) -> float:
        """Take in the newest times of the neighbours, and return the longest work of a healthy round."""
        limit_s = self.usual_s * self._stretch if self._stretch < math.inf else math.inf
        for peer in self._peers:
            if peer.n_read != peer.channel.n_received:
                peer.n_read = peer.channel.n_received
                peer.times_s.append(peer.channel.work_s)
            if peer.times_s and peer.stretch < math.inf:
                limit_s = min(limit_s, min(peer.times_s) * peer.stretch)
        return limit_s

    def seconds(self) -> float:
        """Return how long the wait may last beyond its deadline; 0 if no excused neighbour is missing."""
        last_round = self._round + self._max_lead
        if not self._still_missing() or any(peer.channel.newest_round > last_round for peer in self._peers):
            return 0.0  # a neighbour that is so far ahead no longer waits for this rank
        # A neighbour that is out of step needs two gradients.
        return 2.0 * self.rows_s + self._uneven.awaited_pause_s(self.usual_s)

    def _still_missing(self) -> list[_Peer]:
        self._missing = [peer for peer in self._missing if peer.channel.delivered_round < self._round]
        return self._missing

    def end(self) -> None:
        """End the wait. A neighbour that is still missing has to send before it is excused again."""
        for peer in self._awaited:
            if peer.channel.delivered_round >= self._round:
                peer.n_misses = 0
        for peer in self._still_missing():
            peer.n_misses += 1
            peer.excused_from = peer.n_read + 2 ** max(peer.n_misses - N_TRIES, 0)
