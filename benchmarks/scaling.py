"""The gain of a fit from more ranks and more cores, at tol=2e-4. It needs Linux and a C compiler."""

from __future__ import annotations

import statistics
import time
from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from benchmarks import busiest_rank, cores, large_node, stopped_rank
from benchmarks.measuring import Row, Setup, figure
from benchmarks.workload_data import TOLERANCE, load
from goco_mpi.core.objectives import LinearLoss, WeightedRows
from goco_mpi.core.objectives.passes import GradientPass

GAINS_OF_16_RANKS = {"dense": 7.0, "images": 7.0, "text": 2.0, "clicks": 4.5, "clicks4": 6.0, "tall": 9.0}
GAINS_OF_128_CORES = {"dense": 25.0, "images": 25.0, "clicks4": 15.0}
DOUBLED, RANKS = ("dense", "text", "clicks"), (2, 4, 8, 16, 32, 64)


def measure(setup: Setup) -> Iterator[Row]:
    """Yield what two cores can measure, and then what follows from the work of ranks and tasks."""
    yield figure("clicks: one pass / reading its bytes once", pass_per_reading(setup.repeats), at_most=6.0)
    one, two = (cores.launch(setup, n_ranks, 1, name="clicks", tol=TOLERANCE) for n_ranks in (1, 2))
    yield figure("clicks: one rank / two ranks, wall time", cores.ratios(one, two), at_least=1.4)
    for who, ratios in setup.call(stopped_rank.slowed_per_undisturbed, repeats=4 * setup.repeats).items():
        yield figure(f"400,000 x 60, until {who} end: one rank stopped 90 % of the time / none", ratios, at_most=1.4)
    for name, aim in GAINS_OF_128_CORES.items():
        gains = [large_node.project(name).gain for _ in range(min(setup.repeats, 3))]
        yield figure(f"{name}: gain of 128 cores, projected from single tasks", gains, at_least=aim)
    yield from of_ranks(replace(setup, limit_s=3600.0))


def of_ranks(setup: Setup) -> Iterator[Row]:
    """Yield the work of the busiest rank. The gain is a projection for nodes with a network without delay."""
    for name, aim in GAINS_OF_16_RANKS.items():
        for n_ranks in RANKS if name in DOUBLED else (16,):
            # One rank is timed again each time, as the speed of a machine changes within minutes.
            alone, work = (busiest_rank.launch(setup, n, name) for n in (1, n_ranks))
            gain = alone.seconds / work.seconds
            yield {
                "workload": name,
                "ranks": str(n_ranks),
                "one rank": f"{alone.seconds:.2f} s",
                "busiest rank": f"{work.seconds:.2f} s",
                "projected gain": f"{gain:.1f}",
                "aim": f">= {aim:g}" + ", missed" * (gain < aim) if n_ranks == 16 else "",
                "passes": f"{alone.n_passes} / {work.n_passes}",
                "MB sent": f"{work.n_bytes / 1e6:.0f}",
                "messages sent": str(work.n_messages),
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
