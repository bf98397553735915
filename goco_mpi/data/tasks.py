"""Running the tasks of reading on the cores of a rank, in order and in bounded memory."""

from __future__ import annotations

import sys
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

from goco_mpi.compute import threads

T = TypeVar("T")

PROGRESS_PERIOD_S = 10.0
quiet = False
"""Whether this process prints neither progress nor notices about the data, as with ``--quiet``."""


def in_order(tasks: Iterable[Callable[[], T]]) -> Iterator[T]:
    """Yield the results of tasks in their order. Each thread works at most one task ahead of the caller.

    Examples
    --------
    >>> list(in_order([lambda: 1, lambda: 2]))
    [1, 2]
    """
    if threads.count() == 1:
        yield from (task() for task in tasks)
        return
    from concurrent.futures import Future, ThreadPoolExecutor

    with ThreadPoolExecutor(threads.count()) as pool:
        started: deque[Future[T]] = deque()
        for task in tasks:
            started.append(pool.submit(task))
            if len(started) > threads.count():
                yield started.popleft().result()
        while started:
            yield started.popleft().result()


def notify(text: str) -> None:
    """Print a line about the data on standard error."""
    if not quiet:
        print(f"goco: {text}", file=sys.stderr, flush=True)


class Progress:
    """Prints now and then how far a long step is, on rank 0 only."""

    def __init__(self, step: str, rank: int) -> None:
        self._step, self._rank, self._last = step, rank, time.monotonic()

    def show(self, state: str) -> None:
        """Print the state, unless the last line is recent."""
        if self._rank == 0 and time.monotonic() - self._last >= PROGRESS_PERIOD_S:
            self._last = time.monotonic()
            notify(f"{self._step}: {state}")
