"""The processor time of the busiest rank in a fit. Waiting is not counted; see `benchmarks.pauses`."""

import json
import os
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import scipy.sparse as sp

from benchmarks.measuring import Setup
from benchmarks.pauses import PAUSE_S, YIELDING, Pauses
from benchmarks.workload_data import TOLERANCE, load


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
    pauses = Pauses.install()
    from mpi4py import MPI

    from goco_mpi import LogisticRegression
    from goco_mpi.exact_sums.fit_ranks import FitRanks, job_ranks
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
