"""Repeat a collective action without *late* ranks, which get its result and may follow when they can.

A rank that has waited too long for others begins a new *attempt* without them. It reports that to all ranks, and each
takes up the highest attempt that it hears of from a rank which it counts as on time.

An attempt ends with a *confirmation*, in which no rank gives up. If one rank passes it, all have reached it, so that
none can leave the attempt any more. Each attempt begins with a majority of the ranks, and thus only one can end. A rank
that freezes in a confirmation must be excluded. As in a meeting, the others then pass when they all know that.

Slow ranks that are late from the start take part in no attempt. A majority of the other ranks is enough then.
"""

import math
from collections.abc import Callable, Collection, Mapping
from typing import Any, NamedTuple

from goco_mpi.protocol.membership.roster import Roster
from goco_mpi.protocol.membership.verdicts import UNREACHED_S

MIN_WAIT_S = 5.0
"""Shortest wait for a rank before a new attempt. A shared file system may hold up a healthy one for seconds."""
MAX_SILENCE_S = 60.0
"""Longest wait for a rank that is silent or stuck."""
BUSY_S = 15.0
"""Wait for a silent rank that may still be in the program's code, where Python's lock can keep it from answering."""


class Attempt(NamedTuple):
    """The number of an attempt, and the ranks without which it begins."""

    number: int = 0
    without: tuple[int, ...] = ()


class Confirmation(NamedTuple):
    """The attempt and the number of a confirmation, and the excluded ranks; None if the sender has passed it."""

    attempt: Attempt
    number: int
    excluded: frozenset[int] | None


class LastAttempt(NamedTuple):
    """The late ranks of the attempt that has ended, and its result for them."""

    late: Mapping[int, float]
    result: Any


News = Attempt | Confirmation | LastAttempt


class Attempts:
    """The attempts of one rank at one action. Messages between two ranks must arrive in their order.

    Parameters
    ----------
    roster : Roster
    can_spare : callable (ranks) -> bool
        Whether the work can be done without these ranks.
    late : mapping of int to float
        The ranks that are late from the start, the same on all ranks.

    Attributes
    ----------
    current : Attempt
    late : mapping of int to float
        Their times relative to the median rank, or infinity.
    last : LastAttempt or None
        None until an attempt has ended.
    outbox : list of (ranks, message)
    """

    def __init__(self, roster: Roster, can_spare: Callable[[Collection[int]], bool], late: Mapping[int, float]) -> None:
        self._roster, self._can_spare = roster, can_spare
        self.current = Attempt(0, tuple(sorted(late)))
        self.late = self._first_late = late
        self.last: LastAttempt | None = None
        self.outbox: list[tuple[set[int], News]] = []
        self._heard: dict[int, Attempt] = {}
        self._confirmed: dict[Confirmation, set[int]] = {}
        self._n_passed = 0

    def receive(self, sender: int, news: News) -> None:
        """Take in a message."""
        if isinstance(news, Attempt):
            self._heard[sender] = news
        elif isinstance(news, Confirmation):
            self._confirmed.setdefault(news, set()).add(sender)
        else:
            self.last = news
            self.late = news.late

    def is_interrupted(self) -> bool:
        """Return whether the others have ended without this rank, or have begun a higher attempt. Take that one up."""
        if self.last is not None:
            return True
        highest = max((self._heard[rank] for rank in self._heard.keys() & self._remaining), default=self.current)
        if is_higher := highest > self.current:
            self._take_up(highest)
        return is_higher

    def overdue(self, awaited: set[int], waited_s: float, worked_s: float | None, limit_s: float) -> set[int]:
        """Return the ranks for which this one has waited as long as a new attempt would take to come here.

        Without ``worked_s`` it waits for every rank that is working. ``limit_s`` is that of the wait.
        """
        patience_s = BUSY_S if worked_s is None else max(MIN_WAIT_S, worked_s)
        step_s = limit_s if worked_s is None else math.inf  # of a rank that is still in the last call
        suspects = self._roster.suspects(min(patience_s, MAX_SILENCE_S, limit_s / 2), step_s)
        if gone := awaited & {*suspects, *self._roster.missing.absent}:
            return gone
        return awaited if worked_s is not None and waited_s >= patience_s else set()

    def can_give_up(self, ranks: set[int]) -> bool:
        """Return whether an attempt can begin without further ranks. For excluded ones a majority has decided so."""
        without = ranks.union(self.current.without)
        unreached = [] if ranks <= self._roster.missing.absent else self._roster.silent(UNREACHED_S)
        return self._has_majority_without(without.union(unreached)) and self._can_spare(without)

    def _has_majority_without(self, ranks: set[int]) -> bool:
        slow = {rank for rank, factor in self._first_late.items() if factor < math.inf}
        size = self._roster.size
        if 2 * (size - len(ranks)) > size - len(slow):
            ranks = ranks - slow.difference(self._roster.silent(UNREACHED_S))
        return self._roster.has_majority_without(ranks)

    def give_up(self, ranks: set[int]) -> None:
        """Begin an attempt without further ranks."""
        self._take_up(Attempt(self.current.number + 1, tuple(sorted(ranks.union(self.current.without)))))

    def confirm(self) -> set[int]:
        """Return the ranks whose next confirmation is missing. Call it until there are none."""
        own = Confirmation(self.current, self._n_passed, self._roster.missing.absent)
        passed = own._replace(excluded=None)
        confirmed = self._confirmed.setdefault(own, set())
        if self._roster.rank not in confirmed:
            confirmed.add(self._roster.rank)
            self._send(self._remaining, own)
        if passed not in self._confirmed and (awaited := self._remaining - confirmed):
            return awaited
        self._n_passed += 1
        self._send(self._remaining, passed)
        return set()

    def end(self, result: Any) -> None:
        """End this attempt after its confirmation. Two ranks send the result, as one may freeze."""
        self.last = LastAttempt(self.late, result)
        if self._roster.rank in (min(self._remaining), max(self._remaining)):
            self._send(set(self.late), self.last)

    @property
    def _remaining(self) -> set[int]:
        return set(range(self._roster.size)).difference(self.late, self._roster.missing.absent)

    def _take_up(self, attempt: Attempt) -> None:
        self.current = attempt
        self.late = {rank: self._first_late.get(rank, math.inf) for rank in attempt.without}
        self._n_passed = 0
        self._send(set(range(self._roster.size)), attempt)

    def _send(self, ranks: set[int], news: News) -> None:
        self.outbox.append((ranks - {self._roster.rank}, news))
