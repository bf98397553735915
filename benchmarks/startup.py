"""Start-up of all ranks, and the files that a rank reads for it, against bare mpi4py with numpy."""

import json
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.measuring import Row, Setup, figure, light_experiment
from goco_mpi.config.layout import lay_out

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

BARE = "import numpy; from mpi4py import MPI"
EXPERIMENT = 'data.source = "synthetic_classification"\nmodel = {kind = "softmax", refit = false}\n'
"""Each rank makes its own samples, as it would read them from a large file."""
MAX_RATIO = 2.0


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the ratio of the times from the launch to the end of the job, and ratios for one rank of `goco run`."""
    bare = setup.on_ranks("-c", f"{BARE}; MPI.COMM_WORLD.Barrier()")

    def seconds(action: Callable[[], object]) -> float:
        begin = time.perf_counter()
        action()
        return time.perf_counter() - begin

    # The first pair warms up the file system's cache.
    ratios = [
        seconds(lambda: setup.call(start)) / seconds(lambda: setup.output(bare)) for _ in range(setup.repeats + 1)
    ]
    yield figure("time until the first data: goco / bare", ratios[1:])
    pairs = [(needs_of_run(setup), needs(setup, BARE)) for _ in range(setup.repeats + 1)][1:]
    for index, (name, limit) in enumerate((("files", None), ("MB", MAX_RATIO), ("s of a core", None))):
        goco, other = zip(*((run[index], without[index]) for run, without in pairs), strict=True)
        case = f"{name} per rank: goco run {min(goco):.3g} / bare {min(other):.3g}"
        yield figure(case, [one / two for one, two in zip(goco, other, strict=True)], at_most=limit)


def start(session: Session) -> None:
    """Do what every rank of ``goco run`` does before its first data: imports, MPI, experiment and layout."""
    layout = session.on_all_ranks(lambda: lay_out(light_experiment(100), session.size))
    session.check_identical("the layout", layout.fingerprint())


def needs_of_run(setup: Setup) -> tuple[float, float, float]:
    """Return the `needs` of a whole ``goco run``."""
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "experiment.toml")
        file.write_text(EXPERIMENT)
        words = ["run", str(file), "--out", str(file.with_name("run")), "--quiet"]
        return needs(setup, f"from goco_mpi.cli.main import main; assert main({words}) == 0")


def needs(setup: Setup, code: str) -> tuple[float, float, float]:
    """Return how many files and megabytes the median rank reads for Python code, and its seconds of a core."""
    files, size, seconds = json.loads(setup.output(setup.on_ranks("-m", "benchmarks.opened_files", code)))
    return files, size / 1e6, seconds
