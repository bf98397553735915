"""A round of goco's gossip exchange against the same messages in raw MPI; with --against, rounds of two checkouts.

The figures of the first kind are seconds of goco / seconds of raw MPI. `goco_mpi.cli.bench` measures them.
"""

import json
import os
from collections.abc import Iterator
from pathlib import Path
from statistics import median

from benchmarks.measuring import ROOT, Row, Setup, figure
from goco_mpi.cli.bench import exchange_seconds
from goco_mpi.errors import InputError

AT_MOST = {("ring", 1000): 2.0, ("ring", 100_000): 1.1}


def measure(setup: Setup) -> Iterator[Row]:
    """Yield a row for each graph and length, or for each length with both checkouts."""
    if setup.against is not None:
        yield from _compare(setup, setup.against)
        return
    for graph in ("ring", "exponential"):
        for n_params in (1000, 100_000, 1_000_000):
            samples = setup.call(exchange_seconds, graph=graph, n_params=n_params, repeats=setup.repeats)
            ratios = [goco / raw for goco, raw in samples]
            yield figure(f"{graph}, {n_params} doubles", ratios, at_most=AT_MOST.get((graph, n_params)))


def _compare(setup: Setup, other: Path) -> Iterator[Row]:
    """Yield the time of a whole round of both checkouts, which run in turn."""
    if not (other / "goco_mpi" / "__init__.py").is_file():
        raise InputError(f"--against must be a checkout of goco_mpi. Got {str(other)!r}, which has no goco_mpi/.")
    trees = (ROOT, other)
    seconds: tuple[list[dict[str, float]], ...] = ([], [])
    program = setup.on_ranks("-P", str(ROOT / "benchmarks" / "round_seconds.py"))
    for repeat in range(setup.repeats):
        for which in (0, 1) if repeat % 2 else (1, 0):
            printed = setup.output(program, {**os.environ, "PYTHONPATH": str(trees[which])})
            seconds[which].append(json.loads(printed.splitlines()[-1]))
    for n_params in seconds[0][0]:
        this, that = ([found[n_params] for found in samples] for samples in seconds)
        ratios = [a / b for a, b in zip(this, that, strict=True)]
        yield {
            "doubles": n_params,
            "this checkout": f"{1e6 * median(this):.1f} us",
            "the other": f"{1e6 * median(that):.1f} us",
            "ratio of medians": f"{median(this) / median(that):.3f}",
            "min to max": f"{min(ratios):.3f} to {max(ratios):.3f}",
        }
