"""Meetings that can leave ranks out: the rules of one rank, without MPI or a clock.

A rank that arrives at a meeting reports that to all others. A rank that waits asks the others for a report from time to
time, and counts how long each is silent. It may then *leave out* the silent ones. That is never undone, every report
passes it on, and reports of such ranks no longer count.

A rank passes a meeting when all remaining ranks have arrived and name the same missing ranks as it does, or when one of
them has passed. The missing ranks of a rank only grow, so that all remaining ranks pass with the same ones.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any, NamedTuple


class Missing(NamedTuple):
    """The ranks that were left out for their silence, and those that have failed."""

    absent: frozenset[int] = frozenset()
    failed: frozenset[int] = frozenset()

    @property
    def ranks(self) -> frozenset[int]:
        """Both kinds."""
        return self.absent | self.failed


class Report(NamedTuple):
    """The state of a rank, with the attributes of `Meetings`, and whether it asks for the receiver's."""

    notes: dict[str, Any]
    n_arrived: int = 0
    n_passed: int = 0
    missing: Missing = Missing()
    agreed: Missing = Missing()
    work: int = 0
    is_closed: bool = False
    asks: bool = False


class Meetings:
    """The meetings of one rank. Reports between two ranks must arrive in their order.

    Attributes
    ----------
    n_arrived, n_passed : int
        Numbers of meetings.
    missing : Missing
        As far as this rank knows. It may itself be among them.
    agreed : Missing
        Those of the last meeting that it has passed.
    notes : dict
        A few short facts for the other ranks.
    work : int
        Number of the stretch of rounds in which this rank computes; otherwise 0.
    awaits_rounds : bool
        Whether a rank counts as silent while it stays in the same stretch. Its thread may answer although it hangs.
    is_closed : bool
        Whether this rank has sent its last report.
    reports : dict of int to Report
        The newest one of each remaining other rank.
    outbox : list of (int, Report)
    """

    def __init__(self, rank: int, size: int) -> None:
        self.rank, self.size = rank, size
        self.n_arrived = self.n_passed = self.work = 0
        self.missing = self.agreed = Missing()
        self.notes: dict[str, Any] = {}
        self.awaits_rounds = self.is_closed = False
        self.reports = {other: Report({}) for other in range(size) if other != rank}
        self.outbox: list[tuple[int, Report]] = []
        self._asked: set[int] = set()
        self._silent_s: dict[int, float] = {}
        self._since_lower_asked_s = 0.0

    def arrive(self) -> None:
        """Arrive at the next meeting."""
        self.n_arrived += 1
        self.announce()

    def may_pass(self, awaits_closed: bool = True) -> bool:
        """Pass the meeting if that is possible; return whether this rank is past it."""
        if self.n_passed == self.n_arrived:
            return True
        awaited = (one for one in self.reports.values() if awaits_closed or not one.is_closed)
        if ahead := next((one for one in self.reports.values() if one.n_passed == self.n_arrived), None):
            self.agreed = ahead.agreed
        elif all(one.n_arrived == self.n_arrived and one.missing == self.missing for one in awaited):
            self.agreed = self.missing
        else:
            return False
        self.n_passed += 1
        if self.missing.ranks:  # otherwise the others need no news, or ask for it
            self.announce()
        return True

    def close(self) -> None:
        """Send the last report."""
        if not self.is_closed:
            self.is_closed = True
            self.outbox += [(rank, self._report()) for rank in self.reports]

    def announce(self) -> None:
        """Send a report to all remaining ranks."""
        self._send(self.reports)

    def receive(self, sender: int, report: Report) -> None:
        """Take in a report."""
        if sender not in self.reports:
            return
        if not (self.awaits_rounds and report.work and report.work == self.reports[sender].work):
            self._silent_s.pop(sender, None)
        self.reports[sender] = report
        self._asked.discard(sender)
        self.lose(*report.missing)
        if report.asks:
            self._send([sender])
            self._since_lower_asked_s *= sender > self.rank

    def lose(self, absent: Iterable[int] = (), failed: Iterable[int] = ()) -> None:
        """Go on without some ranks. They get a report, too, which they read if they wake up."""
        missing = Missing(self.missing.absent.union(absent), self.missing.failed.union(failed))
        if missing != self.missing:
            self.missing = missing
            self._send(self.reports.keys() - missing.failed)
            self.reports = {rank: one for rank, one in self.reports.items() if rank not in missing.ranks}

    def can_spare(self, ranks: Collection[int]) -> bool:
        """Return whether half of the living ranks remain without these. A rank that is cut off must not decide."""
        return 2 * (1 + len(self.reports.keys() - ranks)) >= self.size - len(self.missing.failed)

    # --- silence ---

    def begin_wait(self) -> None:
        """Count the silence of all ranks from now."""
        self._silent_s.clear()
        self._since_lower_asked_s = 0.0

    def waited(self, seconds: float) -> None:
        """Count time in which this rank has run and waited, and ask for reports. A frozen rank gets one question."""
        self._silent_s = {rank: self._silent_s.get(rank, -seconds) + seconds for rank in self.reports}
        self._send(self.reports.keys() - self._asked, asks=True)
        self._asked.update(self.reports)
        self._since_lower_asked_s += seconds

    def is_first_waiting(self, seconds: float) -> bool:
        """Return whether no lower rank has asked for so long. This one then speaks for the waiting ranks."""
        return self._since_lower_asked_s >= seconds

    def silent(self, seconds: float) -> list[int]:
        """Return the remaining ranks that have been silent for at least so long, which must be above 0."""
        awaited = (rank for rank, one in self.reports.items() if self.awaits_rounds or not one.is_closed)
        return [rank for rank in awaited if self._silent_s.get(rank, 0.0) >= seconds]

    def _send(self, ranks: Iterable[int], asks: bool = False) -> None:
        if not self.is_closed:
            report = self._report(asks)
            self.outbox += [(rank, report) for rank in ranks]

    def _report(self, asks: bool = False) -> Report:
        work = 0 if asks else self.work  # a rank that asks does not hang: it waits
        return Report(
            dict(self.notes), self.n_arrived, self.n_passed, self.missing, self.agreed, work, self.is_closed, asks
        )
