"""The time of lbfgs / that of exact GOCO to a remaining error of 1e-6, with real computing and no slow rank."""

from __future__ import annotations

from collections.abc import Iterator

from benchmarks.exact_goco import data_sets, experiment, on_ranks, target_loss, time_ratios
from benchmarks.measuring import Row, Setup, figure


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the ratio on each data set. ``tests/cluster/with_nodes.py`` gives the ranks a latency."""
    with data_sets(setup) as found:
        for name, data in found.items():
            ours, theirs = on_ranks(setup, target_loss(data), experiment(data, "goco_exact"), experiment(data, "lbfgs"))
            yield figure(f"{name}: exact GOCO", [1000 * seconds for _, seconds in ours], "ms")
            yield figure(f"{name}: lbfgs / exact GOCO", time_ratios(theirs, ours), at_least=0.5)
