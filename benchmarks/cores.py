"""A default fit of the workloads on more threads, ranks, rows and columns."""

import json
import os
import statistics
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any
from unittest import mock

import numpy as np

from benchmarks.measuring import Row, Setup, figure
from benchmarks.peer_programs.logistic_fit import memory_mib
from benchmarks.workload_data import load
from goco_mpi import LogisticRegression
from goco_mpi.compute import threads

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

Samples = dict[str, list[float]]


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the rows of ``dense``, and then those of ``clicks``."""
    yield from of_dense(setup)
    yield from of_clicks(setup)


def of_dense(setup: Setup) -> Iterator[Row]:
    """Yield the gains of a second core, the serial part, the memory, and the growth with the rows."""
    one, two, ranks = (launch(setup, *shape, name="dense") for shape in ((1, 1), (1, 2), (2, 1)))
    yield figure("dense: two threads", two["seconds"], "s")
    yield figure("dense: one thread / two threads", ratios(one, two), at_least=1.7)
    yield figure("dense: one rank / two ranks", ratios(one, ranks), at_least=1.7)
    yield figure("dense: time outside tasks, of a fit in one thread", one["serial"], "%", at_most=3.0)
    yield figure("dense: memory beyond the rows", [100 * mib / two["rows"][0] for mib in two["MiB"]], "%", at_most=15.0)
    few, many = (launch(setup, 1, 2, name="dense", n_rows=n_rows) for n_rows in (300_000, 3_000_000))
    for key in ("seconds", "MiB"):
        yield figure(f"dense: {key} of 3,000,000 / 300,000 rows", ratios(many, few, key), at_most=11.0)


def of_clicks(setup: Setup) -> Iterator[Row]:
    """Yield the memory for 2^24 columns."""
    wide = launch(setup, 2, 1, name="clicks24", tol=1e-3, repeats=1)
    yield figure("clicks with 2^24 columns: memory of a rank beyond the rows", wide["MiB"], "MiB", at_most=3072)


def ratios(above: Samples, below: Samples, key: str = "seconds") -> list[float]:
    """Return each sample relative to the median of others."""
    return [value / statistics.median(below[key]) for value in above[key]]


def launch(setup: Setup, n_ranks: int, n_threads: int, **options: Any) -> Samples:
    """Return the samples of `fits` on so many ranks and threads."""
    load(options["name"])
    program = ["-m", "benchmarks.on_ranks", "benchmarks.cores:fits", json.dumps({"repeats": setup.repeats, **options})]
    command = [*setup.mpiexec, "-n", str(n_ranks), sys.executable, *program]
    return dict(json.loads(setup.output(command, {**os.environ, "OMP_NUM_THREADS": str(n_threads)})))


def fits(session: Session, name: str, repeats: int, n_rows: int | None = None, **options: Any) -> Samples:
    """Return the seconds of some fits, the percentage outside tasks that threads can share, and the added memory."""
    x, y = load(name)
    if n_rows is not None:
        x, y = np.resize(x, (n_rows, x.shape[1])), np.resize(y, n_rows)
    LogisticRegression().fit(x[:100, :5], np.arange(100) % 2)
    Path("/proc/self/clear_refs").write_text("5")
    before, shared = memory_mib("VmRSS"), list[float]()

    def timed(run: Callable[..., Any]) -> Callable[..., Any]:
        def call(function: Any, tasks: Sequence[Any], calls_blas: bool = True) -> Any:
            n_before, began = len(shared), time.perf_counter()
            result = run(function, tasks, calls_blas)
            if len(tasks) > 1:
                shared[n_before:] = [time.perf_counter() - began]
            return result

        return call

    found: Samples = {"seconds": [], "serial": [], "MiB": [], "rows": [x.data.nbytes / 2**20]}
    with mock.patch.multiple(threads, each=timed(threads.each), added=timed(threads.added)):
        for _ in range(repeats):
            shared.clear()
            session.barrier()
            began = time.perf_counter()
            LogisticRegression(**options).fit(x, y)
            found["seconds"].append(time.perf_counter() - began)
            found["serial"].append(100 * (1 - sum(shared) / found["seconds"][-1]))
            found["MiB"].append(memory_mib("VmHWM") - before)
    return found
