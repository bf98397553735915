"""Collective calls before the rounds that wait for every working rank, and go on without silent and stuck ones."""

import math
import sys
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import cast, override

from goco_mpi.mpi.membership.timely_ranks import SessionRanks, SomeRanks, TimelyRanks, Work
from goco_mpi.pieces.ranks import Failure, Ranks, tried


class AnsweringRanks(SomeRanks):
    """Makes each call an action of `TimelyRanks`. So `late` may grow in any call, and the ranks get new numbers.

    Parameters
    ----------
    session : SessionRanks
    can_spare : callable (ranks) -> bool
        Whether the work can be done without these ranks of the session.
    late : mapping of int to float
        The ranks that are late already, the same on all ranks.
    work : Work
    """

    def __init__(
        self,
        session: SessionRanks,
        can_spare: Callable[[Collection[int]], bool],
        late: Mapping[int, float],
        work: Work = Work.SET_UP,
    ) -> None:
        super().__init__(session, late)
        self._can_spare, self._work = can_spare, work

    @override
    def repeated[T](self, action: Callable[[Ranks], T]) -> T:
        return self._attempt(action)

    @override
    def gather[T](self, part: T) -> list[T]:
        return self._attempt(lambda ranks: ranks.gather(part), ends_in_gather=True)

    @override
    def gather_on_root[T](self, part: T) -> list[T]:
        parts = self.gather(part)
        return parts if self.root else []

    @override
    def broadcast[T](self, value: T, root: int = 0) -> T:
        sender = self.on_time[root]
        return self._attempt(lambda ranks: ranks.broadcast(value, ranks.on_time.index(sender)), needed=[sender])

    @override
    def from_root[T](self, action: Callable[[], T], any_error: bool = False) -> T:
        """Run an action on the root. If it fails, wait for a silent rank 0, which may have the file."""
        error: Exception | None = None

        def on_root(ranks: Ranks) -> tuple[T | None, Failure | None]:
            nonlocal error
            result, error, failure = tried(action, any_error) if ranks.root else (None, None, None)
            result, failure = ranks.gather((result, failure))[0]
            cast("TimelyRanks", ranks).bypass_faulty([failure])
            return result, failure

        result, failure = self._attempt(on_root, ends_in_gather=True)
        silent = {rank for rank, factor in self.late.items() if factor == math.inf}
        if failure is not None and 0 in silent:
            needed = silent - self._session.absent.keys()
            if needed and self.root:
                sys.stderr.write(f"goco: {failure[1]} This is tried again when the late ranks have come.\n")
            self._set_late({})
            result, failure = self._attempt(on_root, needed, ends_in_gather=True)
        self.raise_first([failure], error if self.root else None, any_error)
        return cast("T", result)

    @override
    def to_late[T](self, part: Callable[[int], T], senders: Iterable[int]) -> list[T]:
        return TimelyRanks(self._session, late=self.late).to_late(part, senders)

    def _attempt[T](
        self, action: Callable[[Ranks], T], needed: Collection[int] = (), ends_in_gather: bool = False
    ) -> T:
        def can_spare(ranks: Collection[int]) -> bool:
            return set(needed).isdisjoint(ranks) and self._can_spare(ranks)

        timely = TimelyRanks(self._session, can_spare, self.late, self._work)
        try:
            return cast("T", timely.attempt(action, ends_in_gather))
        finally:
            self._set_late(timely.late)
