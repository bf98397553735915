"""Run independent tasks on all cores of a rank.

The division of work into tasks depends only on the shape of the data, and results are added in the order of the tasks.
The bits of a result therefore do not depend on the number of threads. For the same reason BLAS has one thread here.

Importing this module does not import numpy, whose BLAS reads its number of threads at that time.
"""

import contextlib
import functools
import math
import operator
import re
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from importlib.machinery import ExtensionFileLoader
from typing import Any

Libraries = tuple[Any, ...]
"""threadpoolctl's controllers of BLAS libraries."""

MIN_TASK_BYTES = 1 << 20
"""Data for which it pays to wake a thread."""
MAX_TASKS = 512
DATA_PER_RESULT = 16
"""Smallest ratio of a task's data to its result, so that the results of all tasks need little memory."""
LONG_RESULT_BYTES = 1 << 16
"""Size of results from which threads share their addition."""
OPENBLAS_BUFFERS = 50
"""OpenBLAS has so many buffers, or two for each thread that it was built for. Its own threads keep one each."""

_n_threads = 1
_workers: list[_Worker] = []
_batches: list[_Batch] = []
_pool_lock = threading.Lock()
_this_thread = threading.local()
_prepare: Callable[[], None] | None = None

_caller = threading.local()


def use(n_threads: int) -> None:
    """Set the number of threads of this process. They start when they are first needed."""
    global _n_threads
    _n_threads = max(1, n_threads)


def before_work(prepare: Callable[[], None]) -> None:
    """Let each worker call a function whenever it is woken, before its tasks."""
    global _prepare
    _prepare = prepare


def count() -> int:
    """Return the number of threads of this process."""
    return _n_threads


def parts(length: int, n_bytes: float, result_bytes: int = 0, growth: float = 8.0) -> list[slice]:
    """Divide ``length`` items with ``n_bytes`` of data into tasks. Larger data get more tasks, and larger ones.

    Examples
    --------
    >>> [len(parts(10**6, n_bytes)) for n_bytes in (1e6, 1e7, 1e9, 5e9)]
    [1, 8, 128, 512]
    """
    if (size := n_bytes / MIN_TASK_BYTES) < 2.0:
        return [slice(0, length)]
    most = min(size, growth * math.sqrt(size), n_bytes / max(DATA_PER_RESULT * result_bytes, 1), MAX_TASKS, length)
    n = 1 << (max(int(most), 1).bit_length() - 1)
    return [slice(length * k // n, length * (k + 1) // n) for k in range(n)]


def each[T, R](function: Callable[[T], R], tasks: Sequence[T], calls_blas: bool = True) -> list[R]:
    """Return the results of a function for all tasks, in their order.

    A thread starts with the same tasks in every call, so that it reads the memory that it has written. It then helps
    the others. A call from within a task gets the threads that are idle. Unless ``calls_blas`` is false, only as many
    threads take part as BLAS was built for.
    """
    if min(_n_threads, len(tasks)) < 2:
        return [function(task) for task in tasks]
    with single_blas() as libraries:
        n_allowed = min(_n_threads, _most_callers(libraries)) if calls_blas else _n_threads
        helpers = _idle_workers(min(len(tasks), n_allowed) - 1, n_allowed)
        batch = _Batch(function, tasks, len(helpers) + 1, n_allowed, libraries)
        _batches.append(batch)
        try:
            for place, worker in enumerate(helpers, 1):
                worker.give(batch, place)
            batch.work(0)
        finally:
            _batches.remove(batch)
        return batch.results()


def added[T](
    function: Callable[[T], Any], tasks: Sequence[T], calls_blas: bool = True, per_thread: int = MAX_TASKS
) -> Any:
    """Return the sum of the results for all tasks, from the first to the last. The first result is overwritten.

    Only ``per_thread`` results for each thread are kept at a time.
    """
    if _n_threads == 1 or len(tasks) == 1:
        return functools.reduce(operator.iadd, map(function, tasks))
    totals, length = list[Any](), per_thread * _n_threads
    for first in range(0, len(tasks), length):
        totals = [added_up(totals + each(function, tasks[first : first + length], calls_blas))]
    return totals[0]


def added_up(results: Sequence[Any]) -> Any:
    """Return the sum of numbers or arrays, from the first to the last. The first one is overwritten."""
    total = results[0]
    if getattr(total, "nbytes", 0) < 4 * LONG_RESULT_BYTES:
        return functools.reduce(operator.iadd, results)
    own_parts = parts(len(total), total.nbytes * len(results), len(results) * LONG_RESULT_BYTES // 4)
    each(lambda part: functools.reduce(operator.iadd, (one[part] for one in results)), own_parts, calls_blas=False)
    return total


def _idle_workers(n: int, n_allowed: int) -> list[_Worker]:
    """Reserve up to ``n`` workers among the first threads, and start those that are missing."""
    if not _pool_lock.acquire(timeout=1.0):  # after a fork it may be locked for ever
        return []
    try:
        found = [worker for worker in _workers[: n_allowed - 1] if worker.is_idle][:n]
        while len(found) < n and len(_workers) < n_allowed - 1:
            _workers.append(_Worker(len(_workers) + 1))
            found.append(_workers[-1])
        for worker in found:
            worker.is_idle = False
        return found
    finally:
        _pool_lock.release()


@functools.lru_cache(maxsize=1)
def _most_callers(libraries: Libraries) -> int:
    """Return the number of threads that may be in BLAS at once. With more, OpenBLAS warns or crashes."""
    import ctypes

    names = [f"{prefix}openblas_get_config{suffix}" for prefix in ("", "scipy_") for suffix in ("", "64_", "_64")]
    limits = [sys.maxsize]
    for library in (one for one in libraries if getattr(one, "internal_api", "") == "openblas"):
        for describe in filter(None, (getattr(library.dynlib, name, None) for name in names)):
            describe.restype = ctypes.c_char_p
            built_for = int(found[1]) if (found := re.search(rb"MAX_THREADS=(\d+)", describe())) else 1
            limits.append(max(built_for, OPENBLAS_BUFFERS - built_for))
    return min(limits)


def touch(array: Any) -> None:
    """Fill a new array with zeros, so that the system places each part near the thread that will read it."""
    each(lambda part: array[part].fill(0), parts(len(array), array.nbytes))


def single_blas() -> AbstractContextManager[Libraries]:
    """Limit the BLAS libraries that are loaded now to one thread meanwhile, and yield them."""
    # A rank with one thread has limited BLAS through its environment, and saves the import.
    libraries = () if _n_threads == 1 and "threadpoolctl" not in sys.modules else _loaded_blas(len(sys.modules))
    is_limited = not libraries or getattr(_this_thread, "limited", ()) is libraries
    return contextlib.nullcontext(libraries) if is_limited else _limited(libraries)


@contextlib.contextmanager
def _limited(libraries: Libraries) -> Iterator[Libraries]:
    limited = [(library, n) for library in libraries if (n := library.get_num_threads()) not in (1, None)]
    for library, _ in limited:
        library.set_num_threads(1)
    before, _this_thread.limited = getattr(_this_thread, "limited", ()), libraries
    try:
        yield libraries
    finally:
        _this_thread.limited = before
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
        self, function: Callable[[Any], Any], tasks: Sequence[Any], n_threads: int, n_allowed: int, libraries: Libraries
    ) -> None:
        import numpy as np

        n, self._n_allowed = len(tasks), n_allowed
        self._function, self._tasks, self._libraries = function, tasks, libraries
        self._error_state = functools.partial(np.errstate, **np.geterr())
        self._queues = [deque(range(n * k // n_threads, n * (k + 1) // n_threads)) for k in range(n_threads)]
        self._results: dict[int, Any] = {}
        self._errors: list[BaseException] = []
        self._done = threading.Event()

    def has_work_for(self, worker: int) -> bool:
        return worker < self._n_allowed and any(self._queues)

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
    """A thread that works on the batch that it is given, and then on any other."""

    def __init__(self, number: int) -> None:
        self.is_idle = True
        self._given: deque[tuple[_Batch, int]] = deque()
        self._asleep = threading.Lock()
        self._asleep.acquire()
        threading.Thread(target=self._serve, args=(number,), name=f"goco-{number}", daemon=True).start()

    def give(self, batch: _Batch, place: int) -> None:
        self._given.append((batch, place))
        self._asleep.release()

    def _serve(self, number: int) -> None:
        while self._asleep.acquire():
            if _prepare is not None:
                _prepare()
            _Batch.work(*self._given.pop())
            self._help(number)
            self.is_idle = True

    def _help(self, number: int) -> None:
        while batch := next((batch for batch in _batches[:] if batch.has_work_for(number)), None):
            batch.work(0)


# --- leaving a pass between two tasks, when another rank has delivered its result ---


class _NotNeeded(BaseException):
    """Ends a pass. It is no error, so that a user's ``except Exception`` must not catch it."""


def while_needed[R](is_needed: Callable[[], bool], function: Callable[[], R]) -> R | None:
    """Return the result of a function, or None if ``is_needed`` was false before one of its `optional` tasks.

    Examples
    --------
    >>> [while_needed(lambda: needed, lambda: optional(abs)(-2)) for needed in (True, False)]
    [2, None]
    """
    _caller.is_needed = is_needed
    try:
        return function()
    except _NotNeeded:
        return None
    finally:
        _caller.is_needed = None


def optional[T, R](function: Callable[[T], R]) -> Callable[[T], R]:
    """Return a function for tasks in any thread. They must leave no state that outlasts the caller's result."""
    is_needed = getattr(_caller, "is_needed", None)
    if is_needed is None:
        return function

    def run(task: T) -> R:
        if not is_needed():
            raise _NotNeeded
        return function(task)

    return run
