"""Run independent tasks on all cores of a rank.

The division of work into tasks depends only on the shape of the data, and results are added in the order of the tasks.
The bits of a result therefore do not depend on the number of threads. For the same reason BLAS has one thread here.

Importing this module does not import numpy, whose BLAS reads its number of threads at that time.
"""

from __future__ import annotations

import contextlib
import functools
import math
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from importlib.machinery import ExtensionFileLoader
from typing import Any, TypeVar

T = TypeVar("T")
R = TypeVar("R")
Libraries = tuple[Any, ...]
"""threadpoolctl's controllers of BLAS libraries."""

MIN_TASK_BYTES = 1 << 20
"""Data for which it pays to wake a thread."""
MAX_TASKS = 512
DATA_PER_RESULT = 16
"""Smallest ratio of a task's data to its result, so that the results of all tasks need little memory."""

_n_threads = 1
_workers: list[_Worker] = []
_pool_in_use = threading.Lock()
_this_thread = threading.local()


def use(n_threads: int) -> None:
    """Set the number of threads of this process. They start when they are first needed."""
    global _n_threads
    _n_threads = max(1, n_threads)


def count() -> int:
    """Return the number of threads of this process."""
    return _n_threads


def parts(length: int, n_bytes: float, result_bytes: int = 0) -> list[slice]:
    """Divide ``length`` items with ``n_bytes`` of data into tasks. Larger data get more tasks, and larger ones.

    Examples
    --------
    >>> [len(parts(10**6, n_bytes)) for n_bytes in (1e6, 1e7, 1e9, 5e9)]
    [1, 8, 64, 256]
    """
    size = n_bytes / MIN_TASK_BYTES
    most = min(size, 4.0 * math.sqrt(size), n_bytes / max(DATA_PER_RESULT * result_bytes, 1), MAX_TASKS, length)
    n = 1 << (max(int(most), 1).bit_length() - 1)
    return [slice(length * k // n, length * (k + 1) // n) for k in range(n)]


def each(function: Callable[[T], R], tasks: Sequence[T]) -> list[R]:
    """Return the results of a function for all tasks, in their order.

    A thread starts with the same tasks in every call, so that it reads the memory that it has written. It then helps
    the others. A call from within a task runs in that task's thread.
    """
    n = min(_n_threads, len(tasks))
    if n < 2 or not _pool_in_use.acquire(blocking=False):
        return [function(task) for task in tasks]
    try:
        _workers.extend(_Worker(number) for number in range(len(_workers) + 1, n))
        with single_blas() as libraries:
            batch = _Batch(function, tasks, n, libraries)
            for worker in _workers[: n - 1]:
                worker.give(batch)
            batch.work(0)
            return batch.results()
    finally:
        _pool_in_use.release()


def added(function: Callable[[T], Any], tasks: Sequence[T]) -> Any:
    """Return the sum of the results for all tasks, from the first to the last. The first result is overwritten."""
    results = map(function, tasks) if _n_threads == 1 else iter(each(function, tasks))
    total = next(results)
    for result in results:
        total += result
    return total


def touch(array: Any) -> None:
    """Fill a new array with zeros, so that the system places each part near the thread that will read it."""
    each(lambda part: array[part].fill(0), parts(len(array), array.nbytes))


@contextlib.contextmanager
def single_blas() -> Iterator[Libraries]:
    """Limit the BLAS libraries that are loaded now to one thread meanwhile, and yield them."""
    # A rank with one thread has limited BLAS through its environment, and saves the import.
    libraries = () if _n_threads == 1 and "threadpoolctl" not in sys.modules else _loaded_blas(len(sys.modules))
    limited = [(library, n) for library in libraries if (n := library.get_num_threads()) not in (1, None)]
    for library, _ in limited:
        library.set_num_threads(1)
    try:
        yield libraries
    finally:
        for library, n in limited:
            library.set_num_threads(n)


def _limit_this_thread(libraries: Libraries) -> None:
    """Repeat the caller's limit in a worker: MKL and OpenMP keep one for each thread.

    Other libraries have one for the process. The limit is therefore set within a task, before the caller lifts its own.
    """
    if getattr(_this_thread, "libraries", ()) is not libraries:
        for library in libraries:
            library.set_num_threads(1)
        _this_thread.libraries = libraries


@functools.lru_cache(maxsize=1)
def _loaded_blas(n_modules: int) -> Libraries:
    """Return the libraries after so many imports. The search is slow, and only compiled modules load one."""
    specs = (getattr(module, "__spec__", None) for module in list(sys.modules.values()))
    return _found_blas(sum(isinstance(getattr(spec, "loader", None), ExtensionFileLoader) for spec in specs))


@functools.lru_cache(maxsize=1)
def _found_blas(n_compiled_modules: int) -> Libraries:
    import threadpoolctl

    return tuple(threadpoolctl.ThreadpoolController().select(user_api="blas").lib_controllers)


class _Batch:
    """The tasks of one call. It ends with its last task, also if a thread never takes part, as after a fork."""

    def __init__(
        self, function: Callable[[Any], Any], tasks: Sequence[Any], n_threads: int, libraries: Libraries
    ) -> None:
        import numpy as np

        n = len(tasks)
        self._function, self._tasks, self._libraries = function, tasks, libraries
        self._error_state = functools.partial(np.errstate, **np.geterr())
        self._queues = [deque(range(n * k // n_threads, n * (k + 1) // n_threads)) for k in range(n_threads)]
        self._results: dict[int, Any] = {}
        self._errors: list[BaseException] = []
        self._done = threading.Event()

    def work(self, thread: int) -> None:
        own = self._queues[thread]
        with self._error_state():
            for queue in filter(None, self._queues[thread:] + self._queues[:thread]):
                with contextlib.suppress(IndexError):  # another thread has taken the last task
                    while queue:
                        self._run(queue.popleft() if queue is own else queue.pop())

    def _run(self, number: int) -> None:
        result = None
        try:
            if not self._errors:
                _limit_this_thread(self._libraries)
                result = self._function(self._tasks[number])
        except BaseException as error:
            self._errors.append(error)
        self._results[number] = result
        if len(self._results) == len(self._tasks):
            self._done.set()

    def results(self) -> list[Any]:
        self._done.wait()
        if self._errors:
            raise self._errors[0]
        return [self._results[number] for number in range(len(self._tasks))]


class _Worker:
    """A thread that works on the newest batch."""

    def __init__(self, number: int) -> None:
        self._batches: deque[_Batch] = deque(maxlen=1)
        self._asleep = threading.Lock()
        threading.Thread(target=self._serve, args=(number,), name=f"goco-{number}", daemon=True).start()

    def give(self, batch: _Batch) -> None:
        self._batches.append(batch)
        if self._asleep.locked():
            self._asleep.release()

    def _serve(self, number: int) -> None:
        while self._asleep.acquire():
            if self._batches:
                self._batches.pop().work(number)
