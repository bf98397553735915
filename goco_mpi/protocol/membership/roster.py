"""The state of each rank of a group, as one of them sees it, and their meetings.

A rank that waits asks the others for a report from time to time. It counts how long each is silent, or makes no
progress. An exclusion is never undone, every report passes it on, and reports of excluded ranks no longer count.

A rank that arrives at a meeting reports that to all others. It passes when all remaining ranks have arrived and name
the same missing ranks as it does, or when one of them has passed. The missing ranks of a rank only grow, so that all
remaining ranks pass with the same ones.
"""

import enum
from collections.abc import Collection, Iterable
from typing import Any, NamedTuple

from goco_mpi.protocol.membership.disk_probes import DiskProbes, Signs


class Standing(enum.Enum):
    """The state of a rank. A stuck one answers, but makes no progress in the code of the package."""

    WORKING = "works"
    STUCK_IN_ROUNDS = "made no progress"
    STUCK_ON_DISK = "got no answer from its file system"
    SILENT = "did not answer"
    ENDED = "has ended"
    FAILED = "has failed"
    EXCLUDED = "was excluded"


class Missing(NamedTuple):
    """The ranks that were excluded, and those that have failed."""

    absent: frozenset[int] = frozenset()
    failed: frozenset[int] = frozenset()

    @property
    def ranks(self) -> frozenset[int]:
        """Both kinds."""
        return self.absent | self.failed


class RankReport(NamedTuple):
    """Attributes of a `Roster`, whether the sender asks for the receiver's report, and for which probe of its disk."""

    notes: dict[str, Any]
    n_arrived: int = 0
    n_passed: int = 0
    missing: Missing = Missing()
    agreed: Missing = Missing()
    n_steps: int | None = None
    signs: Signs = Signs()
    last_call: int | None = None
    is_closed: bool = False
    asks: bool = False
    wanted_probe: int = 0


class Roster:
    """The knowledge of one rank about its group. Reports between two ranks must arrive in their order.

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
    n_steps : int or None
        Grows with the progress of this rank in the rounds of this group; None outside of them.
    signs : Signs
    n_calls : int
        Number of the calls that this rank has begun, and that every rank must make.
    is_closed : bool
        Whether this rank has sent its last report.
    awaits_closed : bool
        Whether it still needs a rank that has done so, which then counts as silent.
    wanted_probe : int
        The highest number of a probe of this rank's disk for which any rank has asked.
    probes_all : bool
        Whether its waits ask all ranks for probes, as its own disk has failed.
    reports : dict of int to RankReport
        The newest one of each remaining other rank.
    outbox : list of (int, RankReport)
    """

    def __init__(self, rank: int, size: int) -> None:
        self.rank, self.size = rank, size
        self.n_arrived = self.n_passed = self.n_calls = 0
        self.missing = self.agreed = Missing()
        self.notes: dict[str, Any] = {}
        self.n_steps: int | None = None
        self.signs = Signs()
        self.is_closed = self.awaits_closed = self.probes_all = False
        self.wanted_probe = 0
        self.reports = {other: RankReport({}) for other in range(size) if other != rank}
        self.outbox: list[tuple[int, RankReport]] = []
        self._last_call: int | None = None
        self._silent_s: dict[int, float] = {}  # of the ranks with an open question
        self._step_s = dict.fromkeys(self.reports, 0.0)
        self._probes = DiskProbes()
        self._since_lower_asked_s = 0.0

    # --- states ---

    def standing(self, rank: int, seconds: float, step_s: float) -> Standing:
        """Return the state of another rank. It has lasted some ``seconds`` above 0, or ``step_s`` in the rounds."""
        if rank in self.missing.ranks:
            return Standing.FAILED if rank in self.missing.failed else Standing.EXCLUDED
        report = self.reports[rank]
        if report.is_closed and not self.awaits_closed:
            return Standing.ENDED
        if self._silent_s.get(rank, 0.0) >= seconds:
            return Standing.SILENT
        if report.signs.is_in_package and self._probes.stuck_s[rank] >= seconds:
            return Standing.STUCK_ON_DISK
        if report.signs.is_in_package and self._step_s[rank] >= step_s:
            return Standing.STUCK_IN_ROUNDS
        return Standing.WORKING

    def suspects(self, seconds: float, step_s: float = float("inf")) -> dict[int, Standing]:
        """Return the ranks that are silent or stuck; see `standing`."""
        found = {rank: self.standing(rank, seconds, step_s) for rank in self.reports}
        return {rank: one for rank, one in found.items() if one not in (Standing.WORKING, Standing.ENDED)}

    def silent(self, seconds: float) -> list[int]:
        """Return the ranks that have been silent for so long, also in earlier waits."""
        return [rank for rank, standing in self.suspects(seconds).items() if standing is Standing.SILENT]

    def in_long_step(self, seconds: float) -> list[int]:
        """Return the ranks that have been in one step of their rounds for so long, also in a callback."""
        return [rank for rank in self.reports if self._step_s[rank] >= seconds]

    def ended(self) -> dict[int, int]:
        """Return the number of calls of each other rank that will begin no further one."""
        return {rank: one.last_call for rank, one in self.reports.items() if one.last_call is not None}

    def ended_early(self) -> list[int]:
        """Return the ranks that have ended without a call that this one has begun."""
        return [rank for rank, n_calls in self.ended().items() if n_calls < self.n_calls]

    def is_first_waiting(self, seconds: float) -> bool:
        """Return whether no lower rank has asked for so long. This one then speaks for the waiting ranks."""
        return self._since_lower_asked_s >= seconds

    def can_spare(self, ranks: Collection[int]) -> bool:
        """Return whether half of the living ranks remain without these."""
        return self._lead_without(ranks) >= 0

    def has_majority_without(self, ranks: Collection[int]) -> bool:
        """Return whether the other ranks are the majority. Of two halves, it is that with the lowest remaining rank."""
        lead = self._lead_without(ranks)
        return lead > 0 or (lead == 0 and min([self.rank, *self.reports]) not in ranks)

    def _lead_without(self, ranks: Collection[int]) -> int:
        n_remaining = self.size - len(self.missing.ranks.union(ranks))
        return 2 * n_remaining - (self.size - len(self.missing.failed))

    # --- events ---

    def begin_wait(self) -> None:
        """Note that this rank begins to wait."""
        self._since_lower_asked_s = 0.0

    def waited(self, seconds: float, on_files_s: float | None = None) -> None:
        """Count time in which this rank has run and waited, and ask for reports. A frozen rank gets one question.

        ``on_files_s`` is the time of the wait so far, if the other ranks may be using files. It then asks for probes.
        """
        self._since_lower_asked_s += seconds
        answering = self.reports.keys() - self._silent_s
        for rank in self._silent_s:
            self._silent_s[rank] += seconds
        for rank in answering:
            self._silent_s[rank] = 0.0
            if self.reports[rank].n_steps is not None:
                self._step_s[rank] += seconds
        signs = {rank: self.reports[rank].signs for rank in answering} | {self.rank: self.signs}
        due: list[int] = []
        if on_files_s is not None:
            self._probes.note_progress(self.rank)
            self._probes.count(seconds, signs)
            due = list(signs) if self.probes_all else self._probes.due(signs, on_files_s)
        self._send(answering.difference(due), asks=True)
        for rank in due:
            if rank == self.rank:
                self.wanted_probe = self.signs.n_probes + 1
            else:
                self._send([rank], asks=True, wanted_probe=signs[rank].n_probes + 1)

    def receive(self, sender: int, report: RankReport) -> None:
        """Take in a report. A rank that asks is not stuck: it waits."""
        if (before := self.reports.get(sender)) is None:
            return
        self.reports[sender] = report
        self._silent_s.pop(sender, None)
        if report.asks or (report.n_steps, report.signs.is_in_package) != (before.n_steps, before.signs.is_in_package):
            self._step_s[sender] = 0.0
            self._probes.note_progress(sender)
        if report.signs.n_probes != before.signs.n_probes:
            self._probes.stuck_s[sender] = 0.0
        self.lose(*report.missing)
        if report.asks:
            self._send([sender])
            self.wanted_probe = max(self.wanted_probe, report.wanted_probe)
            if sender < self.rank:
                self._since_lower_asked_s = 0.0

    def lose(self, absent: Iterable[int] = (), failed: Iterable[int] = ()) -> None:
        """Go on without some ranks. They get a report, too, which they read if they wake up."""
        missing = Missing(self.missing.absent.union(absent), self.missing.failed.union(failed))
        if missing != self.missing:
            self.missing = missing
            self._send(self.reports.keys() - missing.failed)
            self.reports = {rank: one for rank, one in self.reports.items() if rank not in missing.ranks}

    def end_calls(self) -> None:
        """Report that this rank begins no further call."""
        self._last_call = self.n_calls
        self._send(self.reports)

    def close(self) -> None:
        """Send the last report."""
        self._send(self.reports, is_closed=True)
        self.is_closed = True

    # --- meetings ---

    def arrive(self) -> None:
        """Arrive at the next meeting."""
        self.n_arrived += 1
        self._send(self.reports)

    def may_pass(self) -> bool:
        """Pass the meeting if that is possible; return whether this rank is past it."""
        if self.n_passed == self.n_arrived:
            return True
        awaited = (one for one in self.reports.values() if self.awaits_closed or not one.is_closed)
        if ahead := next((one for one in self.reports.values() if one.n_passed == self.n_arrived), None):
            self.agreed = ahead.agreed
        elif all(map(self._is_ready, awaited)):
            self.agreed = self.missing
        else:
            return False
        self.n_passed += 1
        if self.missing.ranks:  # otherwise the others need no news, or ask for it
            self._send(self.reports)
        return True

    def _is_ready(self, report: RankReport) -> bool:
        """Return whether another rank has arrived at this meeting, and can leave it with the same missing ranks.

        A waiting rank may save its state, and hang on its disk. After a loss it is awaited until it has saved, because
        the remaining ranks then make a new communicator, in a call that blocks.
        """
        if report.signs.is_in_package and self.missing != self.agreed:
            return False
        return report.n_arrived == self.n_arrived and report.missing == self.missing

    def _send(self, ranks: Iterable[int], is_closed: bool = False, asks: bool = False, wanted_probe: int = 0) -> None:
        if not self.is_closed:
            report = RankReport(
                notes=dict(self.notes),
                n_arrived=self.n_arrived,
                n_passed=self.n_passed,
                missing=self.missing,
                agreed=self.agreed,
                n_steps=self.n_steps,
                signs=self.signs,
                last_call=self._last_call,
                is_closed=is_closed,
                asks=asks,
                wanted_probe=wanted_probe,
            )
            self.outbox += [(rank, report) for rank in ranks]
