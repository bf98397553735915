"""The ranks that are on time: their collective calls go on without *late* ranks, which may follow when they can.

A call is a *step*, in which the ranks exchange letters. An *attempt* runs an action of many steps. A rank that has
waited for some others as long as the attempt has taken begins a new attempt without them. It tells all ranks, and each
takes up the highest attempt that it hears of from a rank which it counts as on time.

An attempt ends with a step in which no rank gives up. If one rank passes it, all have reached it, so that none can
leave the attempt any more. Each attempt begins with a majority of the ranks, and thus only one can end. From then on
the late ranks get the results of all steps, and add nothing to them.
"""

from __future__ import annotations

import contextlib
import math
import sys
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar, cast

from goco_mpi.errors import GocoError, hosts_text
from goco_mpi.mpi.membership.mailbox import Label, Mailbox
from goco_mpi.mpi.membership.presence import answers
from goco_mpi.mpi.membership.waiting import SUSPECT_S
from goco_mpi.mpi.polling import MAX_PAUSE_S, MIN_PAUSE_S, pause
from goco_mpi.mpi.shared_tasks import share_tasks
from goco_mpi.pieces.ranks import Failure, Ranks, tried

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

MIN_WAIT_S = 5.0
"""Shortest wait for a rank before a new attempt. A shared file system may hold up a healthy one for seconds."""
MAX_SILENCE_S = 60.0
"""Longest wait for a rank that does not even answer."""

T = TypeVar("T")


class _Attempt(NamedTuple):
    """The number of an attempt, and the ranks without which it begins."""

    number: float = 0
    without: tuple[int, ...] = ()


_ENDED = _Attempt(math.inf)
_NEW_ATTEMPT, _RESULT = 0, 1
"""The steps in the labels of `_ENDED` that carry news instead of a collective call."""


class _Interruption(BaseException):
    """Ends the part of this rank in an attempt. No handler of errors must take it for one."""


class TimelyRanks(Ranks):
    """The ranks of a session that are not late, numbered among themselves. Collective, but it waits for no rank.

    Parameters
    ----------
    session : Session
    can_spare : callable (ranks) -> bool
        Whether the work can be done without these ranks of the session.
    """

    def __init__(self, session: Session, can_spare: Callable[[Collection[int]], bool] = lambda ranks: False) -> None:
        self._session, self._members, self._can_spare = session, session.members, can_spare
        presence = session.members.presence
        self._mail = presence.mailbox = presence.mailbox or Mailbox(presence.comm)
        self._series = self._mail.first_label[0] + 1
        self._news: dict[int, _Attempt] = {}
        self._failure: Failure | None = None
        self._begin(_Attempt())

    def attempt(self, action: Callable[[Ranks], T]) -> T | None:
        """Return the result of a collective action, or None on a late rank; see `Ranks.without_late`."""
        result = None
        while self._attempt != _ENDED:
            with contextlib.suppress(_Interruption):
                if self.is_late:
                    self._wait(lambda: set(self._on_time), gives_up=False)
                result = self._go_through(action)
        if self._failure is not None:
            raise self.agreed(cast("GocoError", self._failure[0](self._failure[1])))
        return result

    def _go_through(self, action: Callable[[Ranks], T]) -> T | None:
        """Run the action, and end this attempt."""
        if self._attempt.without and self.root:
            hosts = hosts_text(self._members.presence.hosts_of(self._attempt.without))
            sys.stderr.write(f"goco: the loading begins again without {hosts}, which may join later.\n")
        result, _, failure = tried(lambda: action(self))
        failure = next(filter(None, self.gather(failure)), None)
        self._confirm()
        if self.root:
            self._mail.send(self.late, (self._series, _ENDED, _RESULT), (self.late, failure))
            self._transfer()
        self._end(self.late, failure)
        return result

    def can_spare(self, ranks: Collection[int]) -> bool:
        """See `Ranks`."""
        return self._can_spare({*self.late, *(self._on_time[rank] for rank in ranks)})

    def leave_out(self, slowness: Mapping[int, float]) -> None:
        """See `Ranks`."""
        self._confirm()
        self._set_late({**self.late, **{self._on_time[rank]: factor for rank, factor in slowness.items()}})
        if self.is_late:
            raise _Interruption

    def _confirm(self) -> None:
        """Wait until all ranks have passed the last step, and give up on none."""
        self._step([(self._on_time, None)], self._on_time, gives_up=False)

    def _begin(self, attempt: _Attempt) -> None:
        self._attempt, self._n_steps, self._began_s = attempt, _RESULT, time.perf_counter()
        self._mail.first_label = self._series, attempt
        self._set_late(dict.fromkeys(attempt.without, math.inf))

    def _end(self, late: Mapping[int, float], failure: Failure | None) -> None:
        self._begin(_ENDED)
        self._set_late(late)
        self._failure = failure

    def _set_late(self, late: Mapping[int, float]) -> None:
        self.late, self.size = late, self._session.size - len(late)
        self._on_time, own = self.on_time, self._session.rank
        self.rank = -1 if own in late else self._on_time.index(own)

    # --- collective calls ---

    @property
    def share_cores(self) -> bool:
        """See `Ranks`."""
        return self._session.share_cores

    def agreed(self, error: GocoError) -> GocoError:
        """See `Ranks`."""
        error.agreed, error.silent = True, not self.root
        return error

    def barrier(self) -> None:
        """See `Ranks`."""
        self.gather(None)

    def gather(self, part: T) -> list[T]:
        """See `Ranks`."""
        return self._step([(self._listeners, part)], self._on_time)

    def gather_on_root(self, part: T) -> list[T]:
        """See `Ranks`."""
        return list(self.exchange({0: part}).values())

    def broadcast(self, value: T, root: int = 0) -> T:
        """See `Ranks`."""
        return self._step([(self._listeners, value)] * (self.rank == root), [self._on_time[root]], is_alone=True)[0]

    def from_root(self, action: Callable[[], T], any_error: bool = False) -> T:
        """See `Ranks`. The others only wait for the root."""
        result, error, failure = tried(action, any_error) if self.root else (None, None, None)
        result, failure = self.broadcast((result, failure))
        self.raise_first([failure], error, any_error)
        return cast("T", result)

    def exchange(self, parts: Mapping[int, T]) -> dict[int, T]:
        """See `Ranks`."""
        sent = [([rank], [parts[place]] if place in parts else []) for place, rank in enumerate(self._on_time)]
        found = self._step(sent, [] if self.is_late else self._on_time)
        return {place: part for place, own in enumerate(found) for part in own}

    def scatter(self, part: Callable[[int], T]) -> T:
        """See `Ranks`."""
        label = self._next_label()
        if not self.root:
            return cast("T", self._collect(label, {}, self._on_time[:1], is_alone=True)[0])
        for place in range(1, self.size):
            self._mail.send([self._on_time[place]], label, part(place))
            self._collect(label, {}, [])
        return part(0)

    def to_late(self, part: Callable[[int], T]) -> list[T]:
        """See `Ranks`."""
        return self._step((([rank], part(rank)) for rank in self.late), self._on_time if self.is_late else [])

    def share_tasks(self, holders: Sequence[Sequence[int]], do: Callable[[int], T]) -> dict[int, T]:
        """See `Ranks`. Fast ranks do the tasks of slow ones."""
        label = self._next_label()

        def announce(task: int, ranks: Iterable[int]) -> None:
            self._mail.send([self._on_time[rank] for rank in ranks], label, (self.rank, task))
            self._transfer()

        def announced() -> list[tuple[int, int]]:
            self._transfer()
            self._follow_news()
            return [begun for _, begun in self._mail.take(label)]

        return share_tasks(self, holders, do, announce, announced)

    # --- steps ---

    @property
    def _listeners(self) -> Sequence[int]:
        return range(self._session.size) if self._attempt == _ENDED else self._on_time

    def _next_label(self) -> Label:
        self._n_steps += 1
        return self._series, self._attempt, self._n_steps

    def _step(self, sent: Iterable[tuple[Sequence[int], T]], senders: Sequence[int], **options: bool) -> list[T]:
        """Send each object to its ranks, unless this one is late; return the objects of the senders."""
        label, own, found = self._next_label(), self._session.rank, {}
        for ranks, value in () if self.is_late else sent:
            self._mail.send((rank for rank in ranks if rank != own and rank not in self.late), label, value)
            self._mail.send((rank for rank in ranks if rank in self.late), label, value, copies=True)
            if own in ranks:
                found[own] = value
        return self._collect(label, found, senders, **options)

    def _collect(self, label: Label, found: dict[int, Any], senders: Sequence[int], **options: bool) -> list[Any]:
        """Return the objects of the senders, when the ranks that are on time have got those of this one."""

        def awaited() -> set[int]:
            found.update(self._mail.take(label))
            receivers = () if self.is_late else self._mail.receivers().difference(self.late)
            return set(senders).difference(found).union(receivers)

        self._wait(awaited, **options)
        return [found[sender] for sender in senders]

    def _wait(self, awaited: Callable[[], set[int]], gives_up: bool = True, is_alone: bool = False) -> None:
        """Wait until no rank is awaited. If one ``is_alone`` with some work, only its silence counts against it."""
        waiting, ranks, since_s, pause_s, n_tests = self._members.waiting(), set[int](), 0.0, MIN_PAUSE_S, 0
        gives_up &= self._attempt != _ENDED

        def is_held_up_by(silent: set[int]) -> bool:
            needed = silent.intersection(ranks if self._attempt == _ENDED else self._on_time)
            return bool(needed) and not (gives_up and self._can_give_up(needed))

        with answers.turn(False):
            while True:
                self._transfer()
                self._follow_news()
                if (remaining := awaited()) != ranks:
                    ranks, since_s, pause_s = remaining, waiting.waited_s, MIN_PAUSE_S
                if not ranks:
                    return
                if ranks & self._members.missing.ranks:
                    self._members.require_all()
                waiting.check(is_held_up_by)
                waited_s, n_tests = waiting.waited_s - since_s, n_tests + 1
                if gives_up and (overdue := self._overdue(ranks, waited_s, is_alone)) and self._can_give_up(overdue):
                    self._take_up(_Attempt(self._attempt.number + 1, tuple(sorted({*self._attempt.without, *overdue}))))
                if self._mail.is_moving and not (waited_s > SUSPECT_S and self._silent(SUSPECT_S)):
                    pause(n_tests, self._session.poll_s)
                else:
                    time.sleep(pause_s := min(1.5 * pause_s, MAX_PAUSE_S))

    def _transfer(self) -> None:
        with answers.turn(False):
            self._mail.transfer(self._members.missing)

    # --- new attempts ---

    def _overdue(self, awaited: set[int], waited_s: float, is_alone: bool) -> set[int]:
        """Return the ranks for which this one has waited as long as a new attempt would take to come here."""
        limit_s = max(MIN_WAIT_S, time.perf_counter() - self._began_s - waited_s)
        if waited_s <= SUSPECT_S:  # the silence may be that of an earlier wait
            return set()
        silent = awaited & self._silent(min(limit_s, MAX_SILENCE_S, self._members.patience.seconds() / 2))
        return silent or (awaited if waited_s >= limit_s and not is_alone else set())

    def _silent(self, seconds: float) -> set[int]:
        return set(self._members.presence.rules.silent(seconds))

    def _can_give_up(self, ranks: set[int]) -> bool:
        """Return whether an attempt can begin without further ranks. Of two halves, that of rank 0 is the majority."""
        without, is_stopped = ranks.union(self._attempt.without), self._members.patience.is_stopped
        has_majority = 2 * len(without) + (0 in without) <= self._session.size
        return has_majority and self._can_spare(without) and not (is_stopped and is_stopped())

    def _follow_news(self) -> None:
        """Interrupt this attempt if the others have ended without this rank, or have begun a higher one."""
        if self._attempt == _ENDED:
            return
        for _, result in self._mail.take((self._series, _ENDED, _RESULT)):
            self._end(*result)
            raise _Interruption
        self._news.update(self._mail.take((self._series, _ENDED, _NEW_ATTEMPT)))
        highest = max((one for rank, one in self._news.items() if rank not in self.late), default=self._attempt)
        if highest > self._attempt:
            self._take_up(highest)

    def _take_up(self, attempt: _Attempt) -> None:
        others = set(range(self._session.size)) - {self._session.rank}
        self._mail.send(others, (self._series, _ENDED, _NEW_ATTEMPT), attempt)
        self._begin(attempt)
        self._transfer()
        raise _Interruption
