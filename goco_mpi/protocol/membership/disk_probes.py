"""Choose the rank that probes its disk, and find the disks that hang while others work.

A job begins one probe at a time, however many ranks it has. The awaited ranks take turns, less often as the wait goes
on. While such a probe is unanswered, other ranks probe as *witnesses*, and their successes are its clock. So a disk
that is slow for all makes no rank stuck.

The waiting ranks need no leader. They see the same probes in the reports, and thus ask the same rank for the same one.
"""

from collections import defaultdict
from collections.abc import Mapping
from typing import NamedTuple

PROBE_S = 0.5
"""Time between two probes while that of an awaited rank is unanswered."""
MIN_PROBE_GAP_S, MAX_PROBE_GAP_S, PROBE_GAP_PER_WAIT = 1.0, 15.0, 0.5
"""Time between two probes otherwise: its limits, and its part of the wait so far."""
MIN_POLLS_WITHOUT_PROGRESS = 3
"""A rank in the code of the package counts as awaited after so many polls."""
QUICK_POLLS, MAX_POLLS_PER_WITNESS = 2, 4
"""A probe that ends within the first number of polls shows that the file system has worked for at most the second."""


class Signs(NamedTuple):
    """Whether a process is in the code of the package, the number of probes of its disk, and the result of the last."""

    is_in_package: bool = False
    n_probes: int = 0
    disk_works: bool = False
    is_probing: bool = False


class DiskProbes:
    """The probes of a group, as one rank sees them. Its clock only runs while it waits.

    Attributes
    ----------
    stuck_s : dict of int to float
        The time for which the probe of each rank has been unanswered, while later ones have succeeded.
    """

    def __init__(self) -> None:
        self.stuck_s: dict[int, float] = defaultdict(float)
        self._seen: dict[int, Signs] = defaultdict(Signs)
        self._n_polls: dict[int, int] = defaultdict(int)
        self._began_s: dict[int, float] = {}  # of the unanswered probes
        self._now_s = self._last_began_s = self._witnessed_s = 0.0

    def note_progress(self, rank: int) -> None:
        """Note that a rank does not hang."""
        self.stuck_s[rank], self._n_polls[rank] = 0.0, 0

    def count(self, seconds: float, signs: Mapping[int, Signs]) -> None:
        """Count the time of one poll, with the signs of the ranks that have answered it."""
        succeeded_s = [began_s for rank, one in signs.items() if (began_s := self._see(rank, one)) is not None]
        self._now_s += seconds
        if not succeeded_s:
            return
        began_s = max(succeeded_s)
        if self._now_s - began_s <= (QUICK_POLLS + 0.5) * seconds:
            since_s = max(self._witnessed_s, self._now_s - MAX_POLLS_PER_WITNESS * seconds)
        elif began_s >= self._witnessed_s:
            since_s = self._now_s - PROBE_S
        else:  # slow probes that overlap count once, or the clock would run faster with more ranks
            return
        self._witnessed_s = self._now_s
        for rank in self._began_s.keys() & signs.keys():
            if self._began_s[rank] < began_s:
                self.stuck_s[rank] += self._now_s - max(since_s, self._began_s[rank])

    def due(self, signs: Mapping[int, Signs], waited_s: float) -> list[int]:
        """Return the rank that must probe now, if any."""
        awaited = [
            rank
            for rank, one in signs.items()
            if one.is_in_package and self._n_polls[rank] >= MIN_POLLS_WITHOUT_PROGRESS
        ]
        gap_s = min(max(PROBE_GAP_PER_WAIT * waited_s, MIN_PROBE_GAP_S), MAX_PROBE_GAP_S)
        if any(signs[rank].is_probing for rank in awaited):
            gap_s = PROBE_S
        if not awaited or min(waited_s, self._now_s - self._last_began_s) < gap_s:
            return []
        if idle := [rank for rank in awaited if not signs[rank].is_probing]:
            return [min(idle, key=lambda rank: (signs[rank].n_probes, rank))]
        witnesses = [rank for rank, one in signs.items() if not one.is_probing]
        return sorted(witnesses, key=lambda rank: (not signs[rank].disk_works, signs[rank].n_probes, rank))[:1]

    def _see(self, rank: int, signs: Signs) -> float | None:
        """Take in the signs of a rank. If a probe of it has just succeeded, return when that began."""
        before, self._seen[rank] = self._seen[rank], signs
        self._n_polls[rank] += 1
        has_ended = signs.n_probes != before.n_probes
        if (has_ended or signs.is_probing) and rank not in self._began_s:
            self._began_s[rank] = self._last_began_s = self._now_s
        if not has_ended:
            return None
        began_s = self._began_s.pop(rank)
        return began_s if signs.disk_works else None
