"""Project the time on a node with many cores, from the tasks of a program, which one thread runs one after the other.

The tasks of each call are scheduled on the cores. All time in which a task holds Python's lock is added to that, as if
it overlapped with nothing. Waking the threads and the bandwidth of the memory are left out.

``python -m benchmarks.large_node ARGUMENTS`` runs the command goco, and then prints its projection as JSON.
"""

import contextlib
import ctypes
import heapq
import json
import os
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest import mock

from goco_mpi.compute import threads

N_CORES, N_CORES_IN_BLAS = 128, 64
PERIOD_US = 500
LOCK_SAMPLER = """
#include <Python.h>
#include <signal.h>
#include <sys/time.h>
volatile long n_locked;
static void sample(int signal_number) { n_locked += PyGILState_Check(); }
void set_period(long us)
{
    sigaction(SIGALRM, &(struct sigaction){.sa_handler = sample, .sa_flags = SA_RESTART}, NULL);
    setitimer(ITIMER_REAL, &(struct itimerval){{0, us}, {0, us}}, NULL);
}
"""


class Projection(NamedTuple):
    """The seconds of a program on one core; and on many those outside tasks, with the lock, and by kind of task."""

    alone_s: float
    serial_s: float
    locked_s: dict[str, float]
    tasks_s: dict[str, float]

    @property
    def gain(self) -> float:
        """The time on one core relative to that on all."""
        return self.alone_s / (self.serial_s + sum(self.locked_s.values()) + sum(self.tasks_s.values()))

    @property
    def serial_part(self) -> float:
        """The fraction of the time on one core that is outside the tasks, or in Python's lock."""
        return (self.serial_s + sum(self.locked_s.values())) / self.alone_s


@contextlib.contextmanager
def _lock_clock() -> Iterator[Callable[[], float]]:
    """Yield a clock that only runs while this thread holds Python's lock. A timer's signal looks at that."""
    with tempfile.TemporaryDirectory() as folder:
        path, headers = Path(folder, "sampler.so"), sysconfig.get_paths()["include"]
        command = [os.environ.get("CC", "cc"), "-shared", "-fPIC", f"-I{headers}", "-x", "c", "-", "-o", str(path)]
        subprocess.run(command, input=LOCK_SAMPLER, text=True, check=True)
        library = ctypes.CDLL(str(path))
    n_locked = ctypes.c_long.in_dll(library, "n_locked")
    library.set_period(ctypes.c_long(PERIOD_US))
    try:
        yield lambda: 1e-6 * PERIOD_US * n_locked.value
    finally:
        library.set_period(ctypes.c_long(0))


def makespan(seconds: Sequence[float], n_cores: int) -> float:
    """Return the time of tasks if each goes to the core that is free first.

    Examples
    --------
    >>> makespan([3.0, 1.0, 1.0, 2.0], n_cores=2)
    4.0
    """
    ends = [0.0] * n_cores
    for one in seconds:
        heapq.heapreplace(ends, ends[0] + one)
    return max(ends)


class _Task(NamedTuple):
    """The seconds of a task on one core, on many if it has tasks itself, and with the lock."""

    alone_s: float
    span_s: float
    locked_s: float


class _Schedule:
    """Takes the place of the threads: runs their tasks at once, and notes what many cores would save."""

    def __init__(self, lock_clock: Callable[[], float]) -> None:
        self._lock_clock = lock_clock
        self.locked_s, self.tasks_s = defaultdict[str, float](float), defaultdict[str, float](float)
        self.saved_s = [0.0]  # in the whole program, and in each open task

    def each(self, function: Callable[[Any], Any], tasks: Sequence[Any], calls_blas: bool = True) -> list[Any]:
        """Do as `threads.each`."""
        if len(tasks) < 2:
            return [function(task) for task in tasks]
        done: list[_Task] = []
        results = [self._timed(partial(function, task), done) for task in tasks]
        kind = getattr(getattr(tasks[0], "func", function), "__qualname__", "")
        self._add(kind, done, N_CORES_IN_BLAS if calls_blas else N_CORES)
        return results

    @contextlib.contextmanager
    def pool(self, n_threads: int) -> Iterator[Any]:
        """Do as the ``ThreadPoolExecutor`` of the readers."""
        done: list[_Task] = []

        def submit(task: Callable[[], Any]) -> Future[Any]:
            (future := Future[Any]()).set_result(self._timed(task, done))
            return future

        yield SimpleNamespace(submit=submit)
        if len(done) > 1:
            self._add("reading", done, n_threads)

    def _timed(self, task: Callable[[], Any], done: list[_Task]) -> Any:
        began_s, lock_began_s = time.perf_counter(), self._lock_clock()
        self.saved_s.append(0.0)
        result = task()
        alone_s = time.perf_counter() - began_s
        done.append(_Task(alone_s, alone_s - self.saved_s.pop(), self._lock_clock() - lock_began_s))
        return result

    def _add(self, kind: str, done: list[_Task], n_cores: int) -> None:
        alone_s = sum(task.alone_s for task in done)
        span_s = max(makespan([task.span_s for task in done], n_cores), alone_s / n_cores)
        if len(self.saved_s) == 1:
            self.locked_s[kind] += sum(task.locked_s for task in done)
            self.tasks_s[kind] += span_s
        self.saved_s[-1] += alone_s - span_s


def project(program: Callable[[], object]) -> Projection:
    """Return the projection for a program. The time on one core is that of the tasks that it plans for many."""
    with _lock_clock() as lock_clock:
        schedule = _Schedule(lock_clock)
        with (
            mock.patch.multiple(threads, use=lambda n_threads: None, each=schedule.each, _n_threads=N_CORES),
            mock.patch("concurrent.futures.ThreadPoolExecutor", schedule.pool),
        ):
            began_s = time.perf_counter()
            program()
            alone_s = time.perf_counter() - began_s
    serial_s = alone_s - schedule.saved_s[0] - sum(schedule.tasks_s.values())
    return Projection(alone_s, serial_s, schedule.locked_s, schedule.tasks_s)


def project_fit(name: str, **options: Any) -> Projection:
    """Return the projection for a workload. The time on one core is that of a fit which plans its tasks for one."""
    from benchmarks.workload_data import TOLERANCE, load
    from goco_mpi import LogisticRegression

    fit = partial(LogisticRegression(tol=TOLERANCE, **options).fit, *load(name))
    with mock.patch.multiple(threads, use=lambda n_threads: None, _n_threads=1), threads.single_blas():
        began_s = time.perf_counter()
        fit()
        alone_s = time.perf_counter() - began_s
        return project(fit)._replace(alone_s=alone_s)


def _goco() -> None:
    """Run the command goco. Its imports are a part of the job."""
    from goco_mpi.cli.main import main

    if code := main(sys.argv[1:]):
        sys.exit(code)


if __name__ == "__main__":
    print(json.dumps(project(_goco)))
