"""Limit how far a program runs ahead of a late rank: the rules of one rank.

The program of a late rank needs each total, agreed value and result that it has missed, so the others keep these.
The ranks divide their calls into *windows* by the sizes of the results, which are the same on all ranks. Each rank
reports when it begins a window. It only does so after all ranks have begun the previous one, and therefore keeps at
most two windows. All ranks wait before the same call, so that no sum lacks the pieces of a waiting rank.
"""

import math
from collections.abc import Iterable, Iterator

from goco_mpi.exact_sums.rules.standby_sum import StandbySum
from goco_mpi.exact_sums.rules.sum_messages import Kind
from goco_mpi.protocol.actions import Wait
from goco_mpi.protocol.array_messages import Message

WINDOW_BYTES, MIN_WINDOW_CALLS = 1 << 25, 4
"""A window has so many bytes of results, and at least so many calls."""
BYTES_PER_CALL = 1 << 11
"""Memory that a kept result counts beside its numbers."""


class FlowControl:
    """The windows of one rank."""

    def __init__(self, rank: int, n_ranks: int, sums: StandbySum) -> None:
        self._rank, self._sums = rank, sums
        self._window_of = {other: 0 for other in range(n_ranks) if other != rank}
        self._window = self._newest_window = self._n_calls = self._n_bytes = 0

    @property
    def awaited(self) -> set[int]:
        """The ranks that have not begun the window of this one."""
        return {rank for rank, window in self._window_of.items() if window < self._window}

    def count(self, n_bytes: int) -> None:
        """Count the result of a call. All ranks must pass the same size."""
        self._n_calls += 1
        self._n_bytes += BYTES_PER_CALL + n_bytes

    def begin_call(self) -> Iterator[Wait]:
        """Begin the next window if this one is full, as soon as no rank is `awaited`."""
        if self._n_bytes >= WINDOW_BYTES and self._n_calls >= MIN_WINDOW_CALLS:
            while self.awaited:
                yield Wait(math.inf)
            self._n_calls = self._n_bytes = 0
            self._begin(self._window + 1)

    def follow(self) -> None:
        """Report the newest window of any rank if this one has left, so that no rank waits for it."""
        if self._newest_window > self._window and self._rank in self._sums.left:
            self._begin(self._newest_window)

    def _begin(self, window: int) -> None:
        self._window = window
        for rank in self._window_of:
            self._sums.put(rank, Message(Kind.WINDOW, self._sums.round, window))

    def receive(self, sender: int, message: Message) -> None:
        """Take in the report of another rank."""
        self._window_of[sender] = message.number
        self._newest_window = max(self._newest_window, message.number)

    def ranks_failed(self, ranks: Iterable[int]) -> None:
        """Continue without ranks that have failed or were excluded."""
        for rank in ranks:
            self._window_of.pop(rank, None)
