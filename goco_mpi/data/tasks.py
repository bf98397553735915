"""Running the tasks of reading on the cores of a rank, in order and in bounded memory."""

import contextlib
import itertools
import queue
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from contextvars import ContextVar

from goco_mpi.compute import threads

RESULTS_AHEAD = 8
"""Results per thread that may wait in `in_lanes`. If each is as large as its text, parsing needs more than these."""
PROGRESS_PERIOD_S, TERMINAL_PERIOD_S = 10.0, 0.5
"""Between two lines of progress, and between two updates of one line on a terminal."""
_ERASE = "\x1b[2K"
quiet = False
"""Whether this process prints neither progress nor notices about the data, as with ``--quiet``."""
_is_muted = ContextVar("is_muted", default=False)


def in_order[T](tasks: Iterable[Callable[[], T]]) -> Iterator[T]:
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


def in_lanes[T](lanes: Iterable[Iterable[Callable[[], T]]], n_ahead: int = RESULTS_AHEAD) -> Generator[T]:
    """Yield the results of the tasks of all lanes in their order, as `in_order` does.

    A *lane* is a series of tasks that take long to hand out, such as the blocks of a compressed file. Each lane gets a
    thread for that, and all threads share the tasks. ``n_ahead`` results per thread may wait for the caller.

    Examples
    --------
    >>> list(in_lanes([[lambda: 1, lambda: 2], [lambda: 3]]))
    [1, 2, 3]
    """
    waiting, n_threads = deque(lanes), threads.count()
    if (n_open := min(len(waiting), n_threads)) < 2:
        yield from in_order(itertools.chain.from_iterable(waiting))
        return
    from concurrent.futures import ThreadPoolExecutor

    def submit(task: Callable[[], T]) -> Callable[[], T]:
        free_threads.acquire()  # a task holds its text until it has run
        future = pool.submit(task)
        future.add_done_callback(lambda _: free_threads.release())
        return future.result

    free_threads, started = threading.Semaphore(n_threads), deque[_Lane[T]]()
    with ThreadPoolExecutor(n_threads) as pool:
        try:
            while waiting or started:
                while waiting and len(started) < n_open:
                    started.append(_Lane(map(submit, waiting.popleft()), n_ahead * n_threads // n_open))
                yield from started[0].results()
                started.popleft()
        finally:
            for lane in started:
                lane.stop()


class _Lane[T]:
    """A thread that submits tasks, and keeps for each a function that waits for its result."""

    def __init__(self, submitted: Iterable[Callable[[], T]], n_ahead: int) -> None:
        self._queue: queue.SimpleQueue[Callable[[], T] | BaseException | None] = queue.SimpleQueue()
        self._room, self._is_stopped = threading.Semaphore(n_ahead - 1), False
        self._thread = threading.Thread(target=self._feed, args=(submitted,), name="goco-lane", daemon=True)
        self._thread.start()

    def _feed(self, submitted: Iterable[Callable[[], T]]) -> None:
        try:
            for result in submitted:
                self._queue.put(result)
                self._room.acquire()
                if self._is_stopped:
                    break
        except BaseException as error:
            self._queue.put(error)
        self._queue.put(None)

    def results(self) -> Iterator[T]:
        while (result := self._queue.get()) is not None:
            if isinstance(result, BaseException):
                raise result
            yield result()
            self._room.release()
        self._thread.join()

    def stop(self) -> None:
        self._is_stopped = True
        self._room.release()
        if not sys.is_finalizing():  # the thread would never run again
            self._thread.join()


def notify(text: str) -> None:
    """Print a line about the data on standard error."""
    if not (quiet or _is_muted.get()):
        print(f"goco: {text}", file=sys.stderr, flush=True)


@contextlib.contextmanager
def muted() -> Iterator[None]:
    """Let `notify` print nothing in this thread."""
    with _is_muted.set(True):
        yield


class Progress:
    """Shows now and then how far a long step is, on rank 0 only. On a terminal, one line is updated until `close`."""

    def __init__(self, step: str, rank: int) -> None:
        self._step, self._rank, self._last, self._is_open = step, rank, time.monotonic(), False

    def show(self, state: str) -> None:
        """Print the state, unless the last one is recent."""
        if self._rank or quiet:
            return
        is_terminal = sys.stderr.isatty()
        if time.monotonic() - self._last < (TERMINAL_PERIOD_S if is_terminal else PROGRESS_PERIOD_S):
            return
        self._last = time.monotonic()
        if is_terminal:
            step = self._step if len(self._step) <= 40 else f"{self._step[:12]}...{self._step[-25:]}"  # in one line
            print(f"{_ERASE}goco: {step}: {state}", end="\r", file=sys.stderr, flush=True)
            self._is_open = True
        else:
            notify(f"{self._step}: {state}")

    def close(self) -> None:
        """Remove the line from a terminal."""
        if self._is_open:
            print(_ERASE, end="", file=sys.stderr, flush=True)
            self._is_open = False
