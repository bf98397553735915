"""Draw coded against uncoded gossip, both preconditioned, from simulations: python -m docs.images.coding A9A."""

from __future__ import annotations

import itertools
import sys
import tempfile
from pathlib import Path

import numpy as np
from matplotlib.figure import Figure

from benchmarks import gossip, workload_data

PROBABILITIES = (0.0, 0.1, 0.3, 0.5)
SEEDS = {"a9a": 3, "flights": 1}
COPIES = {2: ("coded, two copies", "#d55e00"), 1: ("uncoded", "#0072b2")}
PARTITIONS = {"iid": ("random shards", "-"), "by_label": ("sorted by label", "--")}


def draw(sources: dict[str, str]) -> None:
    """Write the picture beside this file."""
    figure = Figure(figsize=(9.0, 6.5), layout="constrained")
    for column, (name, source) in zip(figure.subplots(2, 2, sharex=True).T, sources.items(), strict=True):
        target = gossip.target_loss(source)
        for partition, copies in itertools.product(PARTITIONS if name == "a9a" else ["iid"], COPIES):
            tables = gossip.experiment(source, gossip.GOCO, copies, partition, rounds=150)
            runs = [
                gossip.simulated({**tables, "seed": seed, "inject": {"kind": "bernoulli", "probability": p}}, 8, target)
                for p, seed in itertools.product(PROBABILITIES, range(SEEDS[name]))
            ]
            medians = np.median(np.reshape(runs, (len(PROBABILITIES), -1, 2)), axis=1).T
            (coding, color), (order, style) = COPIES[copies], PARTITIONS[partition]
            print(name, coding, order, *medians.round(2), flush=True)
            for axes, values in zip(column, medians, strict=True):
                axes.plot(PROBABILITIES, values, style, marker="o", color=color, label=f"{coding}, {order}")
                missed = np.array(PROBABILITIES)[np.isinf(values)]
                heights = np.full(len(missed), 1.02 - 0.05 * copies)
                axes.plot(missed, heights, "x", color=color, transform=axes.get_xaxis_transform())
        for axes, label in zip(column, ("rounds", "simulated seconds, with set-up"), strict=True):
            axes.set(ylabel=label, ylim=(0.0, 1.15 * axes.get_ylim()[1]))
            axes.grid(alpha=0.3)
        column[0].set_title(name)
        column[1].set_xlabel("probability that a gradient is late")
    figure.suptitle("8 ranks to a remaining error of 0.1 % (x: not within 150 rounds)")
    figure.legend(*figure.axes[0].get_legend_handles_labels(), loc="outside lower center", ncols=2, handlelength=4)
    figure.savefig(Path(__file__).with_suffix(".png"), dpi=110)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        x, y = workload_data.load("flights")
        np.savez(f"{folder}/flights.npz", data=x.data, indices=x.indices, indptr=x.indptr, shape=x.shape, targets=y)
        draw({"a9a": sys.argv[1], "flights": f"{folder}/flights.npz"})
