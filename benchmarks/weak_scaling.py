"""The processor time of ``goco run`` on one rank over that of the busiest of many, with as many clicks for each.

Each job has the experiment that ``goco init`` writes for it, so that the model grows with the rows. Waiting and the
network are not counted; see `benchmarks.pauses`. Ranks that share a machine slow each other through its caches and
its memory. As many separate jobs of one rank show how much. It needs Linux.
"""

import csv
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.pauses import YIELDING, Pauses

if TYPE_CHECKING:  # the imports of a rank count as its work
    from benchmarks.measuring import Row, Setup

REPEATS, DEFAULT_ROWS = 3, 200_000
AIM = 0.7


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the time and the memory of the busiest rank of each job, and the efficiency."""
    from concurrent.futures import ThreadPoolExecutor

    from benchmarks.measuring import figure
    from benchmarks.slow_jobs.launch import write_input

    n_ranks = setup.n_ranks
    one, many = (replace(setup, n_ranks=n, n_rows=n * setup.n_rows, limit_s=3600.0) for n in (1, n_ranks))
    small, large = write_input(one, "run"), write_input(many, "run")

    def crowded() -> tuple[float, float]:
        with ThreadPoolExecutor(n_ranks) as pool:
            return max(pool.map(busiest, [one] * n_ranks, [small] * n_ranks))

    turns = [(busiest(one, small), crowded(), busiest(many, large)) for _ in range(setup.repeats)]
    names = "one rank", f"{n_ranks} jobs of one rank at once", f"{n_ranks} ranks"
    for name, jobs in zip(names, zip(*turns, strict=True), strict=True):
        seconds, mib = zip(*jobs, strict=True)
        yield figure(f"{name}: processor time", seconds, "s")
        yield figure(f"{name}: memory", mib, "MiB")
    yield figure("efficiency", [turn[0][0] / turn[2][0] for turn in turns], at_least=AIM)
    yield figure("efficiency beside the jobs at once", [turn[1][0] / turn[2][0] for turn in turns])


def busiest(setup: Setup, experiment: Path) -> tuple[float, float]:
    """Run an experiment. Return the most seconds and the most MiB of a rank."""
    with tempfile.TemporaryDirectory() as folder:
        command = setup.on_ranks("-m", "benchmarks.weak_scaling", str(experiment), folder)
        setup.output(command, os.environ | YIELDING)
        ranks = csv.DictReader(Path(folder, "run", "ranks.csv").read_text().splitlines())
        seconds = [float(path.read_text()) for path in Path(folder).glob("*.seconds")]
        return max(seconds), max(float(rank["peak_mib"]) for rank in ranks)


def as_rank(experiment: str, folder: str) -> int:
    """Run an experiment on this rank, and write its processor time into a folder."""
    pauses = Pauses.install()
    from goco_mpi.cli.main import main
    from goco_mpi.mpi import broadcast_transport

    broadcast_transport.CLOSING_POLL_S = 0.0  # on a clock that stands still, this wait would not end
    sys.argv = ["goco", "run", experiment, "--out", f"{folder}/run", "--quiet"]
    code = main()
    Path(folder, f"{os.getpid()}.seconds").write_text(str(time.process_time() - pauses.polling_s()))
    return code


if __name__ == "__main__":
    sys.exit(as_rank(*sys.argv[1:]))
