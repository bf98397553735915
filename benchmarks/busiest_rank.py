"""The processor time of the busiest rank in a fit, on a machine with fewer cores than ranks.

Waiting is not counted. A pause lasts some milliseconds, and a short look for messages between two pauses is subtracted.
The clock of the sums stands still, so that no rank seems late and none computes the pieces of another.
"""

from __future__ import annotations

import json
import os
import statistics
import sys
import tempfile
import threading
import time
from collections import defaultdict
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import scipy.sparse as sp

from benchmarks.measuring import Setup
from benchmarks.workload_data import TOLERANCE, load

PAUSE_S, LONGEST_LOOK_S = 4e-3, 3e-4
YIELDING = {"OMP_NUM_THREADS": "1", "MPIR_CVAR_ENABLE_HEAVY_YIELD": "1", "OMPI_MCA_mpi_yield_when_idle": "1"}


class Work(NamedTuple):
    """The most that any rank has computed and sent in a fit."""

    seconds: float
    n_passes: float
    n_bytes: float
    n_messages: float


def launch(setup: Setup, n_ranks: int, name: str) -> list[Work]:
    """Return the work of each fit of a workload on ranks of one thread. They share the memory of the rows."""
    with tempfile.TemporaryDirectory() as folder:
        x, y = load(name)
        parts = {"data": x.data, "indices": x.indices, "indptr": x.indptr} if sp.issparse(x) else {"x": x}
        for part, array in {**parts, "y": y, "shape": np.array(x.shape)}.items():
            np.save(Path(folder, part), array)
        os.sync()  # the writing would slow down the fits
        program = ["-m", "benchmarks.busiest_rank", folder, str(setup.repeats)]
        printed = setup.output([*setup.mpiexec, "-n", str(n_ranks), sys.executable, *program], os.environ | YIELDING)
    return [Work(*fit) for fit in json.loads(printed)]


class Pauses:
    """Replaces the functions with which a thread pauses, and measures the processor time of polling."""

    def __init__(self) -> None:
        self.sleep, self._woke_s = time.sleep, dict[int, float]()
        self._between_s: dict[int, list[float]] = defaultdict(list)
        self._within_s: list[float] = []

    def __call__(self, seconds: float = 0.0) -> None:
        """Pause this thread."""
        thread, began_s = threading.get_ident(), time.thread_time()
        if thread in self._woke_s:
            self._between_s[thread].append(began_s - self._woke_s[thread])
        self.sleep(max(seconds, PAUSE_S))
        self._woke_s[thread] = time.thread_time()
        self._within_s.append(self._woke_s[thread] - began_s)

    def polling_s(self) -> float:
        """Return the time since the last call. A longer time between two pauses counts as one usual look."""
        between, within, self._between_s, self._within_s = self._between_s, self._within_s, defaultdict(list), []
        total = sum(within)
        for seconds in list(between.values()):
            looks = [one for one in seconds if one < LONGEST_LOOK_S]
            total += sum(looks) + (len(seconds) - len(looks)) * statistics.median(looks or [0.0])
        return total


def _mapped(folder: Path) -> tuple[Any, Any]:
    arrays = {path.stem: np.asarray(np.load(path, "r")) for path in folder.iterdir()}
    for array in arrays.values():
        array.reshape(-1)[::256].max()  # maps the pages
    if (x := arrays.get("x")) is None:
        x = sp.csr_array(tuple(arrays["shape"]))
        x.data, x.indices, x.indptr = arrays["data"], arrays["indices"], arrays["indptr"]
    return x, arrays["y"]


def main(folder: str, repeats: str) -> None:
    """Fit the rows in a folder on this rank. Rank 0 prints the `Work` of each fit."""
    pauses, real_clock, start_s = Pauses(), time.perf_counter, time.perf_counter()
    vars(time).update(sleep=pauses, perf_counter=lambda: start_s + 1e-7 * (real_clock() - start_s))
    vars(os).update(sched_yield=pauses)
    from mpi4py import MPI

    from goco_mpi import LogisticRegression
    from goco_mpi.mpi.standby.fit_ranks import FitRanks, job_ranks
    from goco_mpi.protocol.counters import ExchangeCounts

    def counted() -> tuple[float, int, int]:
        """Wait for all ranks, and return this rank's counters."""
        seconds, barrier = time.process_time() - pauses.polling_s(), MPI.COMM_WORLD.Ibarrier()
        while not barrier.Test():
            pauses.sleep(PAUSE_S)
        counts = ranks.driver.rules.counts if isinstance(ranks := job_ranks(False), FitRanks) else ExchangeCounts()
        return seconds, counts.bytes_sent, counts.messages_sent

    LogisticRegression().fit(np.arange(100.0)[:, None], np.arange(100) % 2)
    (x, y), fits = _mapped(Path(folder)), []
    for _ in range(int(repeats)):
        _, n_bytes, n_messages = counted()
        pauses.polling_s()
        began_s = time.process_time()
        n_passes = int(LogisticRegression(tol=TOLERANCE).fit(x, y).n_iter_[0])
        after = counted()
        fits.append((after[0] - began_s, n_passes, after[1] - n_bytes, after[2] - n_messages))
    found = np.max(MPI.COMM_WORLD.allgather(fits), axis=0).tolist()
    if MPI.COMM_WORLD.rank == 0:
        print(json.dumps(found))


if __name__ == "__main__":
    main(*sys.argv[1:])
