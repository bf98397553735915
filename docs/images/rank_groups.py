"""Draw how many ranks add up a sum in groups: python docs/images/rank_groups.py."""

from pathlib import Path

import numpy as np
from matplotlib import pyplot as plt
from matplotlib.axes import Axes
from matplotlib.patches import Circle, FancyArrowPatch, FancyBboxPatch

VALUES = np.array([[1, 2, 3, 4], [5, 5, 2, 8], [9, 6, 7, 8], [3, 1, 0, 1]])
"""The number of each rank, with a row for each group."""
GREEN, BLUE, ORANGE, GREY, INK = "#1b9e77", "#2b6cb0", "#d55e00", "#999999", "#222222"


def draw() -> None:
    """Write the picture beside this file."""
    figure, panels = plt.subplots(2, 2, figsize=(9.0, 8.4), facecolor="white", layout="constrained")
    rows, columns, result, late = panels.flat
    figure.suptitle(
        "16 ranks (circles) add up their numbers. Each sends 6 messages instead of 15.\n"
        "The arrows show the messages of one rank.",
        color=INK,
    )
    sums = np.broadcast_to(VALUES.sum(axis=1, keepdims=True), VALUES.shape)
    _ranks(rows, VALUES, "1. Each rank sends its number\nto the other ranks of its row.")
    _ranks(columns, sums, "2. Each rank now has the sum of its row,\nand sends it to the other ranks of its column.")
    _ranks(result, np.full(VALUES.shape, VALUES.sum()), "3. Each rank adds the four sums.\nAll have the same total.")
    labels = sums.astype(object)
    labels[0, 0] = "late"
    title = "If a rank is late, its row computes its number from copies of\nits data. "
    _ranks(late, labels, title + "The next rank sends on its behalf (orange).")
    for other in (1, 2, 3):
        _arrow(rows, (0, 0), (other, 0), GREEN, -0.42)
        _arrow(columns, (0, 0), (0, other), BLUE, -0.42)
        _arrow(late, (1, 0), (1, other), BLUE, -0.42)
        _arrow(late, (1, 0), (0, other), ORANGE, 0.0)
    figure.savefig(Path(__file__).with_suffix(".png"), dpi=100)


def _ranks(axes: Axes, labels: np.ndarray, title: str) -> None:
    """Draw the groups as rows of circles."""
    axes.set(xlim=(-1.3, 3.6), ylim=(3.6, -0.8), aspect="equal")
    axes.set_title(title, fontsize=10, color=INK, loc="left")
    axes.axis("off")
    for group, row in enumerate(labels):
        style = "round,pad=0,rounding_size=0.3"
        axes.add_patch(FancyBboxPatch((-0.4, group - 0.35), 3.8, 0.7, boxstyle=style, color=GREEN, alpha=0.15, lw=0))
        axes.text(-0.55, group, f"group {group + 1}", ha="right", va="center", fontsize=9, color=INK)
        for member, label in enumerate(row):
            axes.add_patch(Circle((member, group), 0.22, color=GREY if label == "late" else INK, zorder=3))
            axes.text(member, group, str(label), ha="center", va="center", fontsize=9, color="white", zorder=4)


def _arrow(axes: Axes, begin: tuple[int, int], end: tuple[int, int], color: str, bend: float) -> None:
    shape = {"arrowstyle": "-|>", "connectionstyle": f"arc3,rad={bend}", "shrinkA": 13, "shrinkB": 13}
    axes.add_patch(FancyArrowPatch(begin, end, mutation_scale=12, color=color, lw=1.4, **shape))


if __name__ == "__main__":
    draw()
