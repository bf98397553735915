"""Run the attempts of `goco_mpi.protocol.membership.attempts` on MPI.

Each collective call of an attempt is a *step*, in which the ranks exchange letters. So it can be given up.
"""

import contextlib
import enum
import math
import sys
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Protocol, cast, override

from goco_mpi.errors import DiskError, GocoError, hosts_text
from goco_mpi.mpi.membership.mailbox import Label
from goco_mpi.mpi.membership.members import Members
from goco_mpi.mpi.membership.own_signs import own
from goco_mpi.mpi.membership.presence import answers, attend, lock
from goco_mpi.mpi.membership.shared_tasks import share_tasks
from goco_mpi.mpi.membership.waiting import LONG_PAUSE_S
from goco_mpi.mpi.process.polling import MAX_PAUSE_S, MIN_PAUSE_S, pause
from goco_mpi.pieces.ranks import Failure, Ranks, tried
from goco_mpi.protocol.membership.attempts import Attempt, Attempts
from goco_mpi.protocol.membership.limits import Phase
from goco_mpi.protocol.membership.verdicts import SUSPECT_S

PAUSE_PER_WAIT = 0.2
"""Part of a wait by which sleeping may prolong it."""
_NEWS = Attempt(sys.maxsize)
"""Stands in the label of the messages of `Attempts`, which no new attempt throws away."""


class _Interruption(BaseException):
    """Ends the part of this rank in an attempt. No handler of errors must take it for one."""


class Work(enum.Enum):
    """The kinds of actions, by the ranks on which they give up."""

    SET_UP = "silent and stuck ones"
    FIRST_LOOK = "only excluded ones: the others may be writing the files"
    LOADING = "also slow ones; each rank has a result of its own"
    LOADING_BY_ROOT = "the same, but the root has all the work, and does not count as slow"


class SessionRanks(Protocol):
    """All ranks of a session, as far as `SomeRanks` needs them. `goco_mpi.mpi.session.Session` is such an object."""

    rank: int
    size: int
    members: Members

    @property
    def absent(self) -> dict[int, str]:
        """The hosts of the excluded ranks."""

    @property
    def share_cores(self) -> bool:
        """Whether the node has fewer cores than ranks."""

    @property
    def poll_s(self) -> float:
        """Seconds to sleep between two checks for messages."""

    def in_call(self) -> contextlib.AbstractContextManager[None]:
        """Mark a collective call that a rank may miss by its end."""


class SomeRanks(Ranks):
    """The ranks of a session that are not late, numbered among themselves."""

    def __init__(self, session: SessionRanks, late: Mapping[int, float]) -> None:
        self._session = session
        self._set_late(late)

    def _set_late(self, late: Mapping[int, float]) -> None:
        self.late = late
        self.size = self._session.size - len(late)
        self._on_time = self.on_time
        self.rank = -1 if self._session.rank in late else self._on_time.index(self._session.rank)

    @property
    @override
    def share_cores(self) -> bool:
        return self._session.share_cores

    @override
    def agreed(self, error: GocoError) -> GocoError:
        error.agreed, error.silent = True, not self.root
        return error

    @override
    def barrier(self) -> None:
        self.gather(None)


class TimelyRanks(SomeRanks):
    """The ranks of the attempts at one action. Collective, but it waits for no rank.

    Parameters
    ----------
    session : SessionRanks
    can_spare, late
        See `Attempts`.
    work : Work
    """

    def __init__(
        self,
        session: SessionRanks,
        can_spare: Callable[[Collection[int]], bool] = lambda ranks: False,
        late: Mapping[int, float] = Ranks.late,
        work: Work = Work.SET_UP,
    ) -> None:
        super().__init__(session, late)
        self._members, self._can_spare = session.members, can_spare
        self._presence = presence = session.members.presence
        self._root_reads = work is Work.LOADING_BY_ROOT
        self._is_loading = self._root_reads or work is Work.LOADING
        self._excludes = work is Work.FIRST_LOOK
        self._rules = Attempts(presence.rules, can_spare, late)
        self._mail = session.members.mailbox
        self._series = self._mail.first_label[0] + 1
        self._begin()

    def attempt[T](self, action: Callable[[Ranks], T], ends_in_gather: bool = False) -> T | None:
        """Return the result of a collective action. Say if it ``ends_in_gather`` and cannot fail, to save a step."""
        result = None
        with self._session.in_call(), own.in_package():
            while self._rules.last is None:
                with contextlib.suppress(_Interruption):
                    self._follow_news()
                    if self.is_late:
                        self._wait(lambda: set(self._on_time) - self._members.missing.absent, gives_up=False)
                    result = self._go_through(action, ends_in_gather)
                self._begin()
        self._members.unseen.intersection_update(self.late)
        shared, failure = self._rules.last.result
        if failure is not None:
            raise self.agreed(cast("GocoError", failure[0](failure[1])))
        return cast("T", shared) if self.is_late else result

    def _begin(self) -> None:
        self._n_steps = 0
        self._began_s = time.perf_counter()
        self._mail.first_label = self._series, self._rules.current
        self._set_late(self._rules.late)

    def _go_through[T](self, action: Callable[[Ranks], T], ends_in_gather: bool) -> T | None:
        """Run the action, and end this attempt."""
        self._name_late()
        result, _, failure = tried(lambda: action(self))
        failures = [] if ends_in_gather else self.gather(failure)
        self._confirm()
        self._rules.end((None if self._is_loading else result, next(filter(None, failures), None)))
        self._transfer()
        return result

    def _name_late(self) -> None:
        named, given_up = self._members.named_late, {rank for rank, factor in self.late.items() if factor == math.inf}
        if self._rules.current.number and (new := given_up - named - self._members.missing.absent):
            named.update(new)
            if self.root:
                what = "the loading begins again" if self._is_loading else "this call goes on"
                hosts = hosts_text(self._presence.hosts_of(new))
                sys.stderr.write(f"goco: {what} without {hosts}, which may join later.\n")

    @override
    def can_spare(self, ranks: Collection[int]) -> bool:
        return self._can_spare({*self.late, *(self._on_time[rank] for rank in ranks)})

    @override
    def bypass(self, slowness: Mapping[int, float]) -> None:
        self._confirm()
        self._rules.late = {**self.late, **{self._on_time[rank]: factor for rank, factor in slowness.items()}}
        self._set_late(self._rules.late)
        if self.is_late:
            raise _Interruption

    @override
    def raise_first(self, failures: Sequence[Failure | None], own: Exception | None, any_error: bool) -> None:
        self.bypass_faulty(failures)
        super().raise_first(failures, own, any_error)

    def bypass_faulty(self, failures: Sequence[Failure | None]) -> None:
        """Begin a new attempt without the ranks whose disk has failed, if that is possible."""
        faults = {self._on_time[place]: one[1] for place, one in enumerate(failures) if one and one[0] is DiskError}
        if faults and self._rules.can_give_up(set(faults)):
            if self.root:
                sys.stderr.write(f"goco: {faults[min(faults)]}\n")
            self._give_up(set(faults))

    def _confirm(self) -> None:
        """Wait until all ranks have passed the last step, and give up on none."""
        self._wait(self._rules.confirm, gives_up=False, phase=Phase.EVALUATION)
        self._transfer()

    # --- collective calls ---

    @override
    def gather[T](self, part: T) -> list[T]:
        return self._step([(self._on_time, part)], self._on_time)

    @override
    def gather_on_root[T](self, part: T) -> list[T]:
        return list(self.exchange({0: part}).values())

    @override
    def broadcast[T](self, value: T, root: int = 0) -> T:
        sent = [(self._on_time, value)] if self.rank == root else []
        return self._step(sent, [self._on_time[root]], is_alone=True)[0]

    @override
    def exchange[T](self, parts: Mapping[int, T]) -> dict[int, T]:
        sent = [([rank], [parts[place]] if place in parts else []) for place, rank in enumerate(self._on_time)]
        return {place: part for place, own in enumerate(self._step(sent, self._on_time)) for part in own}

    @override
    def scatter[T](self, part: Callable[[int], T]) -> T:
        label = self._next_label()
        if not self.root:
            return cast("T", self._collect(label, {}, self._on_time[:1], is_alone=True)[0])
        for place in range(1, self.size):
            self._mail.send([self._on_time[place]], label, part(place))
            self._collect(label, {}, [])
        return part(0)

    @override
    def to_late[T](self, part: Callable[[int], T], senders: Iterable[int]) -> list[T]:
        label = self._next_label()
        if self.is_late:
            return self._collect(label, {}, list(senders))
        for rank in self.late.keys() - self._members.missing.ranks:
            self._mail.send([rank], label, part(rank), copies=True)
        self._transfer()
        return []

    @override
    def share_tasks[T](self, holders: Sequence[Sequence[int]], do: Callable[[int], T]) -> dict[int, T]:
        """Divide tasks among their holders, so that fast ranks do the tasks of slow ones."""
        label = self._next_label()

        def announce(task: int, ranks: Iterable[int]) -> None:
            self._mail.send([self._on_time[rank] for rank in ranks], label, (self.rank, task))
            self._transfer()

        def announced() -> list[tuple[int, int]]:
            self._follow_news()
            return [begun for _, begun in self._mail.take(label)]

        return share_tasks(self, holders, do, announce, announced)

    # --- steps ---

    def _next_label(self) -> Label:
        self._n_steps += 1
        return self._series, self._rules.current, self._n_steps

    def _step[T](
        self, sent: Iterable[tuple[Sequence[int], T]], senders: Sequence[int], is_alone: bool = False
    ) -> list[T]:
        """Send each object to its ranks; return the objects of the senders."""
        label, own, found = self._next_label(), self._session.rank, {}
        for ranks, value in sent:
            self._mail.send((rank for rank in ranks if rank != own), label, value)
            if own in ranks:
                found[own] = value
        return self._collect(label, found, senders, is_alone)

    def _collect[T](
        self, label: Label, found: dict[int, T], senders: Sequence[int], is_alone: bool = False
    ) -> list[Any]:
        """Return the objects of the senders, when the ranks that are on time have got those of this one."""

        def awaited() -> set[int]:
            found.update(self._mail.take(label))
            receivers = () if self.is_late else self._mail.receivers().difference(self.late)
            return set(senders).difference(found).union(receivers)

        self._wait(awaited, is_alone=is_alone, phase=Phase.EXIT if self._excludes else Phase.SET_UP)
        return [found[sender] for sender in senders]

    def _wait(
        self,
        awaited: Callable[[], set[int]],
        gives_up: bool = True,
        is_alone: bool = False,
        phase: Phase = Phase.SET_UP,
    ) -> None:
        """Wait until no rank is awaited. If one ``is_alone`` with some work, it does not count as slow."""
        waiting, ranks, since_s, pause_s, n_tests = self._members.waiting(phase), set[int](), 0.0, MIN_PAUSE_S, 0

        def needs(suspects: set[int]) -> bool:
            needed = suspects.intersection(self._on_time if gives_up else ranks)
            return bool(needed) and not (phase is Phase.SET_UP and self._can_give_up(needed))

        with answers.turn(False), own.in_package(False):
            while True:
                self._follow_news()
                if (remaining := awaited()) != ranks:
                    ranks, since_s, pause_s = remaining, waiting.waited_s, MIN_PAUSE_S
                if not ranks:
                    return
                missing = self._members.missing
                if ranks & missing.failed or not self._can_spare_excluded(ranks & missing.absent):
                    self._members.require_all()
                self._members.check_calls()
                waiting.check(needs)
                waited_s, n_tests = waiting.waited_s - since_s, n_tests + 1
                if gives_up and (overdue := self._overdue(ranks, waited_s, is_alone)) and self._can_give_up(overdue):
                    self._give_up(overdue)
                if self._mail.is_moving and not (waited_s > SUSPECT_S and self._presence.rules.silent(SUSPECT_S)):
                    pause(n_tests, self._session.poll_s)
                else:
                    pause_s = min(1.5 * pause_s, self._longest_pause_s(waited_s))
                    time.sleep(max(pause_s, self._session.poll_s))

    def _longest_pause_s(self, waited_s: float) -> float:
        """Return the most that this rank sleeps between two tests. On shared cores they slow the awaited rank."""
        return max(MAX_PAUSE_S, min(PAUSE_PER_WAIT * waited_s, LONG_PAUSE_S)) if self.share_cores else MAX_PAUSE_S

    def _transfer(self) -> None:
        with answers.turn(False):
            while self._rules.outbox:
                ranks, news = self._rules.outbox.pop(0)
                self._mail.send(ranks, (self._series, _NEWS), news, copies=True)
            self._mail.transfer(self._members.missing)
            attend()

    # --- new attempts ---

    def _overdue(self, awaited: set[int], waited_s: float, is_alone: bool) -> set[int]:
        if self._excludes:
            return awaited & self._members.missing.absent
        worked_s = time.perf_counter() - self._began_s - waited_s if self._is_loading else None
        if is_alone or (self._root_reads and self._on_time[0] in awaited):
            waited_s = 0.0
        with lock:
            return self._rules.overdue(awaited, waited_s, worked_s, self._presence.limit_s(Phase.SET_UP))

    def _can_spare_excluded(self, ranks: set[int]) -> bool:
        return not ranks or self._can_spare(ranks.union(self._rules.current.without))

    def _can_give_up(self, ranks: set[int]) -> bool:
        if self._root_reads and not answers.are_possible and self._on_time[0] in ranks:
            return False  # it is silent while it reads
        return self._rules.can_give_up(ranks) and not self._presence.is_stopped()

    def _give_up(self, ranks: set[int]) -> None:
        self._rules.give_up(ranks)
        raise _Interruption

    def _follow_news(self) -> None:
        self._transfer()
        for sender, news in self._mail.take((self._series, _NEWS)):
            self._rules.receive(sender, news)
        if self._rules.is_interrupted():
            raise _Interruption
