"""Slow the rounds down if links between healthy ranks need longer than the work of a round.

Otherwise each message would arrive too old to count, and the ranks would train alone. A send to a suspect completes
when it is received, which a slow rank also does during its gradient. So the time of a send is that of its link.

    A round that lacks a message lasts at least as long as the slowest of the slow links.

Messages carry this *pace* to the ranks without a slow link, such as those inside a rack. A rank that has no quick link
is *cut off*. It keeps its own pace, but sets none for the others: if they have quick links, it is a straggler.
"""

import math
from collections import deque
from collections.abc import Sequence
from statistics import median_low

from goco_mpi.core.exchange.channels import ReceiveChannel
from goco_mpi.protocol.deadline import INTERRUPT_S

N_SENDS = 3
"""The quickest of so many sends counts, as a rank may stall during the others."""
SLOW = 1.25
"""A link is slow if a send takes this multiple of the work of both its ranks."""
OVERDUE = 3.0
"""The receiver counts as unresponsive if a send takes this multiple of its usual time."""
FADING = 0.9
"""Factor on a pace that a rank passes on, so that it ends with its cause."""
CUT_OFF = math.inf
"""The pace in the messages of a rank that is cut off."""
LEAST_BYTES_PER_S = 12.5e6
"""The slowest bandwidth for which the first round waits, before any time is known: 100 Mbit/s."""


class Link:
    """The times of the sends to one neighbour.

    Attributes
    ----------
    began_s : float or None
        Of the send in progress.
    times_s : deque of float
        Of the last sends.
    lag : int
        Rounds for which the neighbour's newest message was under way, by the messages that it has replaced.
    """

    def __init__(self, receive: ReceiveChannel) -> None:
        self.receive = receive
        self.began_s: float | None = None
        self.times_s = deque([0.0], maxlen=N_SENDS)
        self.lag = 0

    def begin_send(self, now: float) -> None:
        """Note a send, unless it waits behind an earlier one."""
        if self.began_s is None:
            self.began_s = now

    def end_send(self, now: float, has_next: bool) -> None:
        """Note that a send is complete, and whether the next one begins."""
        self.times_s.append(self.newest_s(now))
        self.began_s = now if has_next else None

    def newest_s(self, now: float) -> float:
        """Return the time of the newest send, which may be in progress."""
        return self.times_s[-1] if self.began_s is None else now - self.began_s

    def usual_s(self, now: float) -> float | None:
        """Return the time of a send; None if the neighbour has ended, or does not answer."""
        seconds = min(self.times_s)
        is_overdue = self.began_s is not None and now - self.began_s > max(OVERDUE * seconds, INTERRUPT_S)
        return None if is_overdue or self.receive.delivered_round == math.inf else seconds


class SlowLinks:
    """The rule of the module, for one rank.

    Parameters
    ----------
    links : sequence of Link
    n_bytes : int
        Of all messages that the rank sends in a round.
    pause_s : float
        Time for which a healthy rank may not run.

    Attributes
    ----------
    pace_s : float
        Shortest time of a round that lacks a message.
    is_cut_off : bool
    """

    def __init__(self, links: Sequence[Link], n_bytes: int, pause_s: float) -> None:
        self._links, self._longest_first_s = links, n_bytes / LEAST_BYTES_PER_S
        self._least_s = max(pause_s, INTERRUPT_S)
        self.pace_s, self.is_cut_off = 0.0, False

    def first_wait_s(self, now: float) -> float:
        """Return how long the first round waits at least: for its own sends, and as long again."""
        return min(2.0 * max((link.newest_s(now) for link in self._links), default=0.0), self._longest_first_s)

    def update(self, now: float, work_s: float) -> None:
        """Judge the links after the work of a round."""
        quick_s, slow, has_quick, heard_s = max(SLOW * work_s, self._least_s), [], False, 0.0
        for link in self._links:
            if (seconds := link.usual_s(now)) is None:
                continue
            their_pace_s = link.receive.status.pace_s
            has_quick |= seconds <= quick_s
            if seconds > max(quick_s, SLOW * link.receive.work_s):
                slow.append((seconds, their_pace_s == CUT_OFF))
            if their_pace_s != CUT_OFF:
                heard_s = max(heard_s, FADING * their_pace_s)
        self.is_cut_off = bool(slow) and not has_quick
        pace_s = max([heard_s, *(seconds for seconds, is_cut_off in slow if self.is_cut_off or not is_cut_off)])
        self.pace_s = pace_s if pace_s > self._least_s else 0.0

    @property
    def sent_pace_s(self) -> float:
        """The pace for this rank's messages."""
        return CUT_OFF if self.is_cut_off else self.pace_s

    def age_on_arrival(self) -> int:
        """Return the age at which most neighbours get a message of this rank; 0 if they wait for it.

        Those that are cut off too do wait. The round in the message is already old, by the time that the news of it
        has needed.
        """
        if not self.is_cut_off:
            return 0
        return median_low(0 if one.receive.status.pace_s == CUT_OFF else 2 * one.lag - 1 for one in self._links)
