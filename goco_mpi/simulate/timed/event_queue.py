"""A queue of events in simulated time."""

import contextlib
import gc
import heapq
import math
from collections.abc import Callable, Iterator
from enum import IntEnum


class Kind(IntEnum):
    """The order of events at the same time.

    A message that arrives exactly at a deadline is in time, and work that ends exactly at its deadline is late. This is
    also so on a real rank, which checks the clock after each block of work.
    """

    ARRIVAL = 0
    DEADLINE = 1
    FINISH = 2


class Queue:
    """Events in the order of their times. Those at the same time are ordered by kind, then as they were added.

    Attributes
    ----------
    now : float
        Time of the last event that `next` returned; never decreases.
    n_done : int
        Number of events that `next` returned.

    Examples
    --------
    >>> queue, calls = Queue(), []
    >>> queue.add(2.0, Kind.FINISH, lambda: calls.append("finish"))
    >>> queue.add(2.0, Kind.ARRIVAL, lambda: calls.append("arrival"))
    >>> while (action := queue.next()): action()
    >>> calls, queue.now
    (['arrival', 'finish'], 2.0)
    """

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, int, Callable[[], None]]] = []
        self._n_added = 0
        self.now = 0.0
        self.n_done = 0

    def add(self, time_s: float, kind: Kind, action: Callable[[], None]) -> None:
        """Add an event with the function to call then. An infinite time adds nothing."""
        assert time_s >= self.now, "an event in the past"
        if time_s < math.inf:
            self._n_added += 1
            heapq.heappush(self._heap, (time_s, kind, self._n_added, action))

    @property
    def next_s(self) -> float:
        """Time of the next event; infinite if there is none."""
        return self._heap[0][0] if self._heap else math.inf

    def next(self) -> Callable[[], None] | None:
        """Advance to the next event, and return its function; None if there is no event."""
        if not self._heap:
            return None
        self.now, _, _, action = heapq.heappop(self._heap)
        self.n_done += 1
        return action


@contextlib.contextmanager
def rare_garbage_collection() -> Iterator[None]:
    """Let Python search for garbage rarely. With the events of 1,000 ranks, it would take a third of the time."""
    thresholds = gc.get_threshold()
    gc.set_threshold(1_000_000)
    try:
        yield
    finally:
        gc.set_threshold(*thresholds)
