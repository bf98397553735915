"""The gain of a fit from more ranks and more cores, at tol=2e-4. It needs Linux and a C compiler."""

import statistics
import time
from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from benchmarks import busiest_rank, cores, large_node
from benchmarks.measuring import Row, Setup, figure
from benchmarks.workload_data import TOLERANCE, load
from goco_mpi.linear.objectives import LinearLoss, WeightedRows
from goco_mpi.linear.objectives.passes import GradientPass

GAINS_OF_2_RANKS = {"dense": 1.7, "flights": None, "text": None, "clicks": 1.4, "images": None}
GAINS_OF_16_RANKS = {"dense": 7.0, "images": 7.0, "text": 2.0, "clicks": 4.5, "clicks4": 6.0, "tall": 9.0}
GAINS_OF_128_CORES = {"dense": 25.0, "images": 25.0, "clicks4": 15.0}
RANKS = {"dense": (4, 16, 64), "text": (4, 16, 64), "clicks": (4, 16, 64)}
"""The other workloads run on 16 ranks only."""


def measure(setup: Setup) -> Iterator[Row]:
    """Yield what two cores can measure, and then what follows from the work of ranks and tasks."""
    yield figure("clicks: one pass / reading its bytes once", pass_per_reading(setup.repeats), at_most=6.0)
    yield from of_two_ranks(setup)
    for name, aim in GAINS_OF_128_CORES.items():
        gains = [large_node.project_fit(name).gain for _ in range(setup.repeats)]
        yield figure(f"{name}: gain of 128 cores, projected from single tasks", gains, at_least=aim)
    for name in GAINS_OF_2_RANKS | GAINS_OF_16_RANKS:
        for n_ranks in RANKS.get(name, (16,)):
            yield projected(replace(setup, limit_s=3600.0), name, n_ranks)


def of_two_ranks(setup: Setup) -> Iterator[Row]:
    """Yield the gain of a second rank in real time, with one thread per rank."""
    for name, aim in GAINS_OF_2_RANKS.items():
        one, two = (cores.launch(setup, n_ranks, 1, name=name, tol=TOLERANCE) for n_ranks in (1, 2))
        yield figure(f"{name}: one rank / two ranks, wall time", cores.ratios(one, two), at_least=aim)


def projected(setup: Setup, name: str, n_ranks: int) -> Row:
    """Return the work of the busiest rank. The gain is a projection for nodes with a network without delay."""
    # One rank is timed again each time, as the speed of a machine changes within minutes.
    alone, together = (busiest_rank.launch(setup, n, name) for n in (1, n_ranks))
    gains = [one.seconds / busiest.seconds for one, busiest in zip(alone, together, strict=True)]
    one, busiest = (busiest_rank.Work(*np.median(fits, axis=0)) for fits in (alone, together))
    aim = GAINS_OF_16_RANKS.get(name) if n_ranks == 16 else None
    return figure(f"{name}: projected gain of {n_ranks} ranks", gains, at_least=aim) | {
        "one rank": f"{one.seconds:.2f} s",
        "busiest rank": f"{busiest.seconds:.2f} s",
        "passes": f"{one.n_passes:.0f} / {busiest.n_passes:.0f}",
        "MB sent": f"{busiest.n_bytes / 1e6:.0f}",
        "messages sent": f"{busiest.n_messages:.0f}",
    }


def pass_per_reading(repeats: int) -> list[float]:
    """Return the time of a gradient on ``clicks`` relative to reading 4 bytes per entry, and its vectors."""
    x, y = load("clicks")
    rows = WeightedRows(x, 2.0 * y - 1.0, np.ones(len(y)), intercept=True)
    objective = LinearLoss("logistic", n_classes=2).objective(x.shape[1], intercept=True)
    params, gradient = np.zeros((2, rows.matrix.n_columns))
    numbers = np.ones(x.nnz // 2 + 2 * len(y) + 2 * len(params))
    ratios = []
    for _ in range(repeats):
        seconds = []
        for action in (GradientPass(objective, params, rows, gradient).run, numbers.max) * 3:
            began = time.perf_counter()
            action()
            seconds.append(time.perf_counter() - began)
        ratios.append(statistics.median(seconds[::2]) / statistics.median(seconds[1::2]))
    return ratios
