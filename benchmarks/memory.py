"""Memory of a rank: its growth over 1800 rounds, and its peak beyond its data."""

import math
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.measuring import Row, Setup, figure, light_experiment
from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.protocol.observer import CallAfterRound
from goco_mpi.record.memory import peak_mib

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

MIB = float(1 << 20)


def measure(setup: Setup) -> Iterator[Row]:
    """Yield a row for growth and one for the peak; each sample comes from processes of its own."""
    grown = [setup.call(growth, rank=3, factor=10.0, first=200, rounds=2000) for _ in range(setup.repeats)]
    yield figure("growth from round 200 to 2000, rank 3 ten times slower", grown, "MiB", at_most=2.0)
    bare = [sys.executable, "-c", "from goco_mpi.record.memory import peak_mib; print(peak_mib())"]
    beyond = [
        setup.call(beyond_data, n_samples=32_000, n_features=500, rounds=20) - float(setup.output(bare))
        for _ in range(setup.repeats)
    ]
    yield figure("peak beyond Python, shards and vectors", beyond, "MiB", at_most=60.0)


def growth(session: Session, rank: int, factor: float, first: int, rounds: int) -> float:
    """Return by how many MiB the memory of any rank rises above that in round ``first``, with one slow rank."""
    from goco_mpi.run.setup import Control
    from goco_mpi.run.training import train_experiment

    watch = Growth(first)
    config = light_experiment(rounds, work_s=1e-3, ranks=(rank,), factor=factor)
    train_experiment(session, config, Control([CallAfterRound(watch)]))
    return float(max(session.comm.allgather(watch.mib)))


class Growth:
    """The rise of this process's resident memory above that in round ``first``; to be called after every round."""

    def __init__(self, first: int) -> None:
        self._first = first
        self._start = self._peak = math.nan

    def __call__(self, round_: int, params: object) -> None:
        """Look at the memory after a round."""
        if round_ >= self._first:
            now = resident_mib()
            if math.isnan(self._start):
                self._start = self._peak = now
            self._peak = max(self._peak, now)

    @property
    def mib(self) -> float:
        """The rise so far; NaN before round ``first``."""
        return self._peak - self._start


def resident_mib() -> float:
    """Return the resident memory of this process, or its peak where the system does not tell."""
    try:
        pages = int(Path("/proc/self/statm").read_text().split()[1])
    except OSError:
        return peak_mib()
    return pages * os.sysconf("SC_PAGE_SIZE") / MIB


def beyond_data(session: Session, n_samples: int, n_features: int, rounds: int) -> float:
    """Return the peak memory in MiB of the rank that takes most beyond `data_mib`, in a whole run."""
    from goco_mpi.run.setup import Control
    from goco_mpi.run.training import train_experiment

    size = {"n_samples": n_samples, "n_features": n_features}
    data = {"source": "synthetic_regression", "partition": "in_order", "synthetic": size}
    config = parse_config(
        {
            "rounds": rounds,
            "data": {**data, "shards": 2 * session.size, "test_fraction": 0.0},
            "model": {"kind": "least_squares", "scaled_penalty": False},
            "placement": {"replication": min(2, session.size)},
            "method": {"kind": "push_pull", "preconditioned": False},
            "record": {"every": rounds},
        }
    )
    degrees = lay_out(config, session.size).topology.degrees
    outcome = train_experiment(session, config, Control())
    ranks = [] if outcome is None else outcome.ranks
    return max(
        (row["peak_mib"] - data_mib(row["rows"], n_features + 1, int(degrees[row["rank"]])) for row in ranks),
        default=0.0,
    )


def data_mib(n_rows: int, n_params: int, degree: int) -> float:
    """Return the size of dense shards with their targets, and of (3 degree + 6) vectors, in MiB.

    Examples
    --------
    >>> data_mib(n_rows=1024, n_params=127, degree=4) == 1.0 + 18 * 127 * 8 / 2**20
    True
    """
    return 8.0 * (n_rows * (n_params + 1) + (3 * degree + 6) * n_params) / MIB
