"""Project the time of a fit on a node with many cores, from its tasks, which one thread runs one after the other.

The tasks of each call are scheduled on the cores. All time in which a task holds Python's lock is added to that, as if
it overlapped with nothing. Waking the threads and the bandwidth of the memory are left out.
"""

from __future__ import annotations

import contextlib
import ctypes
import heapq
import os
import subprocess
import sysconfig
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

from benchmarks.workload_data import TOLERANCE, load
from goco_mpi import LogisticRegression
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
    """The seconds of a fit on one core; and on many those outside tasks, with the lock, and by kind of task."""

    alone_s: float
    serial_s: float
    locked_s: dict[str, float]
    tasks_s: dict[str, float]

    @property
    def gain(self) -> float:
        """The time on one core relative to that on all."""
        return self.alone_s / (self.serial_s + sum(self.locked_s.values()) + sum(self.tasks_s.values()))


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


def project(name: str, **options: Any) -> Projection:
    """Return the projection for a workload. The time on one core is that of a fit which plans its tasks for one."""
    (x, y), model = load(name), LogisticRegression(tol=TOLERANCE, **options)
    locked_s, tasks_s, saved_s = (
        defaultdict[str, float](float),
        defaultdict[str, float](float),
        [0.0],
    )  # by each open call

    def each(function: Callable[[Any], Any], tasks: Sequence[Any], calls_blas: bool = True) -> list[Any]:
        if len(tasks) < 2:
            return [function(task) for task in tasks]
        results, marks, lock_began_s = [], [(time.perf_counter(), 0.0)], lock_clock()
        saved_s.append(0.0)
        for task in tasks:
            results.append(function(task))
            marks.append((time.perf_counter(), saved_s[-1]))
        own_locked_s, n_cores = lock_clock() - lock_began_s, N_CORES_IN_BLAS if calls_blas else N_CORES
        spans = [end - begin - (saved - before) for (begin, before), (end, saved) in pairwise(marks)]
        span_s = max(makespan(spans, n_cores), (marks[-1][0] - marks[0][0]) / n_cores)
        saved_s.pop()
        if len(saved_s) == 1:
            kind = getattr(getattr(tasks[0], "func", function), "__qualname__", "")
            locked_s[kind], tasks_s[kind] = locked_s[kind] + own_locked_s, tasks_s[kind] + span_s
        saved_s[-1] += time.perf_counter() - marks[0][0] - span_s
        return results

    with mock.patch.multiple(threads, use=lambda n_threads: None, _n_threads=1), threads.single_blas():
        began_s = time.perf_counter()
        model.fit(x, y)
        alone_s = time.perf_counter() - began_s
        with mock.patch.multiple(threads, each=each, _n_threads=N_CORES), _lock_clock() as lock_clock:
            began_s = time.perf_counter()
            model.fit(x, y)
            serial_s = time.perf_counter() - began_s - saved_s[0] - sum(tasks_s.values())
    return Projection(alone_s, serial_s, locked_s, tasks_s)
