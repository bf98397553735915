"""Decide for which neighbours a rank waits in a round, and for how long.

Messages carry the sender's working time, or a slow neighbour would look like a slow network. More rows are no slowness:
weights cannot make up for them without copies, and a placement cannot balance one large shard.
"""

import math
from collections.abc import Sequence
from typing import Protocol

from goco_mpi.core.exchange.channels import ReceiveChannel
from goco_mpi.core.exchange.failure_detector import FailureDetector
from goco_mpi.core.exchange.grace import Grace
from goco_mpi.core.exchange.slow_links import SlowLinks
from goco_mpi.core.methods.options import MESSAGE_DEADLINE
from goco_mpi.protocol.deadline import TIME_SLICES_S, Deadline

FIRST_GOSSIP_S = 0.05
"""Automatic deadline for messages in the first round, before any duration was measured."""
NETWORK_WEIGHT = 30.0
"""Weight of a second in the network relative to a second of work, for an automatic deadline.

With the factor 0.1 the deadline is a tenth of the work of a round plus three times the usual time in the network. It is
short if messages are quick, and always long enough for them. Time that a neighbour spends on longer work does not count
as network time. Otherwise the deadline would adapt to slow neighbours."""
MAX_START_SKEW_S = 0.02
"""Longest time between the starts of the first round on two ranks."""


def message_deadline(setting: float | None) -> Deadline:
    """Return the deadline for the messages of gossip."""
    return Deadline(setting, MESSAGE_DEADLINE, FIRST_GOSSIP_S)


class Neighbor(Protocol):
    """The properties of a neighbour that the policy uses."""

    @property
    def receive(self) -> ReceiveChannel:
        """The channel for its messages."""

    @property
    def detector(self) -> FailureDetector:
        """Its failure detector."""


class WaitPolicy:
    """Decides how long a rank waits for its neighbours' vectors. The caller passes all times.

    Parameters
    ----------
    neighbors : sequence of Neighbor
    deadline : Deadline
        Longest wait in a round. If it is infinite the exchange is synchronous.
    now : float
        Time at which the work of the first round begins.
    grace : Grace, optional
        The longer wait for healthy neighbours.
    links : SlowLinks, optional
        The longer wait on slow links.

    Attributes
    ----------
    grace : Grace or None
    synchronous : bool
        Whether each rank mixes exactly the vectors of its round, and waits for all of them.
    missed : int
        Number of times that a neighbour's message was missing when mixing, over all rounds and neighbours.
    suspected : int
        Number of times that a neighbour became a suspect.
    """

    _network_weight = NETWORK_WEIGHT

    def __init__(
        self,
        neighbors: Sequence[Neighbor],
        deadline: Deadline,
        now: float,
        grace: Grace | None = None,
        links: SlowLinks | None = None,
    ) -> None:
        self._neighbors = neighbors
        self._deadline = deadline
        self.grace = grace
        self._links = links
        self._has_missed = False
        self._work_began_s = now
        self._work_s = self._grace_s = 0.0
        self._round = 0
        self._wait_began_s = self._until = now
        self._paused_from = math.inf  # a rank that still waits at this time has not run meanwhile
        self._has_looked_again = False
        self._prompt_s: float | None = None
        self._trusted: list[ReceiveChannel] = []
        self._missing: list[ReceiveChannel] = []
        self.synchronous = math.isinf(deadline.seconds)
        self.missed = self.suspected = 0

    def expect(self, neighbors: Sequence[Neighbor]) -> None:
        """Wait only for these neighbours from now on, and judge only these."""
        self._neighbors = neighbors

    def start_work(self, now: float) -> None:
        """Begin the work of the first round. The setup before it does not count as work."""
        self._work_began_s = now

    def end_work(self, now: float) -> float:
        """End the work of a round; return its seconds since the last wait, for the neighbours.

        With a grace they are at least the usual ones, as the rank may be in the middle of its gradient.
        """
        self._work_s = now - self._work_began_s
        if self._links is not None and (self._has_missed or self._links.pace_s):
            self._links.update(now, self._work_s)
        return self._work_s if self.grace is None else max(self._work_s, self.grace.usual_s)

    def begin(self, round_: int, now: float) -> float:
        """Begin to wait for the vectors of a round; return the end of the wait."""
        self._round, self._wait_began_s, self._prompt_s = round_, now, None
        self._trusted = [neighbor.receive for neighbor in self._neighbors if not neighbor.detector.suspect]
        self._missing = self._trusted
        wait_s = self._longest_wait_s()
        if self.grace is not None:
            self.grace.begin(round_, self._work_s, [neighbor.receive for neighbor in self._neighbors])
        self._until = now + wait_s
        self._paused_from = self._until + TIME_SLICES_S + (0.0 if self.grace is None else self.grace.seconds())
        self._has_looked_again = False
        return self._until

    def _longest_wait_s(self) -> float:
        if self._deadline.guesses:
            # A neighbour that takes more than twice as long is slow. Waiting for it would delay the first rounds.
            return min(self._deadline.seconds, max(self._work_s, MAX_START_SKEW_S))
        return self._deadline.seconds

    def _prompt_work_s(self) -> float | None:
        """Return the work from which the deadline follows once half of the neighbours have sent; None if it stays."""
        return self._work_s if self._deadline.guesses else None

    def until(self, now: float) -> float:
        """Return the end of the wait. In the first round it becomes earlier when half of the neighbours have sent.

        The other neighbours then get the time that the automatic deadline would be after this round. A slow neighbour
        must not delay the first rounds, as some methods need few rounds.
        """
        has_half = self._prompt_s is None and 0 < 2 * len(self._missing) <= len(self._trusted)
        if has_half and (work_s := self._prompt_work_s()) is not None:
            self._prompt_s = self._network_s(now)
            self._until = min(self._until, now + self._deadline.after(work_s + self._network_weight * self._prompt_s))
        if self._links is not None and self._deadline.guesses:
            first_until = self._wait_began_s + self._links.first_wait_s(now)
            self._until = max(self._until, first_until)
            self._paused_from = max(self._paused_from, first_until + TIME_SLICES_S)
        return self._until + self._grace_s

    def paced_until(self) -> float:
        """Return the time before which slow links do not let this round end; 0 if all messages are there."""
        if self._pace_s and any(neighbor.receive.delivered_round < self._round for neighbor in self._neighbors):
            return self._work_began_s + self._pace_s
        return 0.0

    @property
    def _pace_s(self) -> float:
        return 0.0 if self._links is None else self._links.pace_s

    def looks_again(self, now: float) -> bool:
        """Return True once if this rank has paused beyond its wait. The missing vectors may have come meanwhile."""
        if now <= self._paused_from or self._has_looked_again:
            return False
        self._has_looked_again = True
        return True

    def _network_s(self, now: float) -> float:
        """Return the time that messages have taken: the wait, without the time that neighbours worked longer.

        A pause of this rank only counts until shortly after the planned end of the wait.
        """
        longer_work_s = max(max(channel.work_s for channel in self._trusted) - self._work_s, 0.0)
        if self.grace is not None:  # the neighbours may have waited for a rank with more rows
            longer_work_s = max(longer_work_s, self.grace.rows_s)
        return max(min(now, self._paused_from) - self._wait_began_s - longer_work_s, 0.0)

    def is_missing_any(self) -> bool:
        """Return whether the vector of a trusted or excused neighbour for this round is still missing."""
        round_ = self._round
        self._missing = [channel for channel in self._missing if channel.delivered_round < round_]
        self._grace_s = 0.0 if self.grace is None else self.grace.seconds()
        return bool(self._missing) or self._grace_s > 0.0

    def end(self, now: float) -> None:
        """End the wait, and update the automatic deadline and the failure detectors."""
        self._work_began_s = now
        round_ = self._round
        if self.grace is not None:
            self.grace.end()
        if self._trusted and self._deadline.learns:
            # If a neighbour is late in the first wait, only the time until half of the neighbours had sent counts.
            prompt_s = self._prompt_s if any(c.delivered_round < round_ for c in self._trusted) else None
            network_s = self._network_s(now) if prompt_s is None else prompt_s
            self._deadline.observe(self._work_s + self._network_weight * max(network_s, self._pace_s))
        elif self._pace_s:
            self._deadline.observe(self._work_s + self._network_weight * self._pace_s)
        missed_before = self.missed
        for neighbor in self._neighbors:
            late = neighbor.receive.delivered_round < round_
            if late or not neighbor.detector.settled:
                self._update(neighbor, late)
        self._has_missed = self.missed > missed_before

    def _update(self, neighbor: Neighbor, late: bool) -> None:
        detector = neighbor.detector
        was_suspect = detector.suspect
        self.missed += late
        detector.update(neighbor.receive.newest_round, late, missed=late and not was_suspect)
        self.suspected += detector.suspect and not was_suspect
