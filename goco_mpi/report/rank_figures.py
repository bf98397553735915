"""Draw figures about the ranks of a run: their activity and time, the graph, the placement and the age of messages."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.report.activity import Activity, RankState
from goco_mpi.report.figures import COLORS, HEIGHT, INK, WIDTH, inline_svg, line_style
from goco_mpi.report.run_report import SAMPLES_PER_INTERVAL, RunReport

if TYPE_CHECKING:
    from matplotlib.axes import Axes

STATES = {
    RankState.WORKING: ("#a9c9e3", "working"),
    RankState.WAITING: ("#f3e3ae", "waiting"),
    RankState.SKIPPED: ("#f2a057", "skipped"),
    RankState.SLOW: ("#c8323c", "slow"),
}
"""Colour and name of each state. The colours get darker, so that they differ without colour vision too."""
SUSPECTED = ("#7a4bb0", "suspected")
PAGE_WIDTH = 12.4
"""Inches of a figure with the full width of the page."""
MAX_LABELLED_RANKS = 24
"""With more ranks only some have a label."""
MAX_EDGES = 4000
"""Number of edges that are drawn at most."""


def activity_map(run: RunReport, name: str, width: float = PAGE_WIDTH) -> str:
    """Draw the activity of each rank over time, one row per rank, with a stripe below while it was suspected."""
    from matplotlib.colors import ListedColormap

    found = run.activity
    assert found is not None
    n_ranks, n_colors = len(found.states), len(STATES) + 2
    colors = ["none", *(color for color, _ in STATES.values()), SUSPECTED[0]]
    pixels = map_pixels(found, n_colors - 1)

    def fill(axes: Axes) -> None:
        axes.imshow(
            pixels,
            cmap=ListedColormap(colors),
            vmin=-0.5,
            vmax=n_colors - 0.5,
            aspect="auto",
            interpolation="none",
            extent=(found.edges[0], found.edges[-1], n_ranks - 0.5, -0.5),
        )
        axes.grid(False)
        axes.spines["left"].set_visible(False)
        axes.tick_params(axis="y", length=0)
        axes.set_xlabel("seconds" if found.timed else "rounds")
        axes.locator_params(axis="x", nbins=6 if width < PAGE_WIDTH else 12)
        _label_ranks(axes, n_ranks)

    return inline_svg(name, fill, width, min(0.75 + 0.26 * n_ranks, 5.5))


def map_pixels(found: Activity, stripe: int) -> NDArray[np.int8]:
    """Return the pixels of the activity map, one column per interval.

    With few ranks each has several lines of pixels. They are divided among the states of the interval by their time,
    the highest state at the bottom. With many ranks each has one line, with the median state.

    Parameters
    ----------
    found : Activity
    stripe : int
        Pixel value for suspected ranks. The other values are those of `RankState`.
    """
    size = SAMPLES_PER_INTERVAL
    n_ranks, samples = len(found.states), size if found.timed else 1
    suspected = np.where(found.suspected, stripe, 0).astype(np.int8)
    states, stripes = (np.sort(rows.reshape(n_ranks, -1, samples), axis=2) for rows in (found.states, suspected))
    if n_ranks > MAX_LABELLED_RANKS:
        middle = samples // 2
        return np.where(stripes[:, :, middle], stripes[:, :, middle], states[:, :, middle])
    lines = [
        np.repeat(states, 2 * size // samples, axis=2),
        np.repeat(stripes[:, :, ::-1], size // samples, axis=2),
        np.zeros((*states.shape[:2], size // 2), np.int8),
    ]
    pixels = np.concatenate(lines, axis=2)
    return pixels.swapaxes(1, 2).reshape(-1, pixels.shape[1])


def _label_ranks(axes: Axes, n_ranks: int) -> None:
    step = -(-n_ranks // MAX_LABELLED_RANKS)
    axes.set_yticks(range(0, n_ranks, step))
    axes.set_ylabel("rank")
    axes.set_ylim(n_ranks - 0.4, -0.6)


def time_use(run: RunReport, name: str) -> str:
    """Draw how each rank spent its time."""
    rows = run.record.ranks
    colors = STATES[RankState.WORKING][0], STATES[RankState.WAITING][0], "#8d99a6"

    def fill(axes: Axes) -> None:
        ranks = [int(row["rank"]) for row in rows]
        left = np.zeros(len(rows))
        for (label, values), color in zip(run.seconds.items(), colors, strict=False):
            axes.barh(ranks, values, left=left, color=color, label=label, height=_bar_height(len(rows)))
            left = left + values
        axes.grid(axis="y", visible=False)
        axes.set_xlabel("seconds")
        _label_ranks(axes, max(ranks) + 1)
        axes.legend(loc="lower center", bbox_to_anchor=(0.45, 1.0), ncols=3, columnspacing=1.0, handlelength=1.2)

    return inline_svg(name, fill, WIDTH, min(1.2 + 0.19 * len(rows), 5.0))


def _bar_height(n_ranks: int) -> float:
    return 0.8 if n_ranks <= MAX_LABELLED_RANKS else 1.0


def completion(run: RunReport, name: str) -> str:
    """Draw the completion rate of each rank: finished gradients per round."""
    rates = run.completion
    ranks = [int(row["rank"]) for row in run.record.ranks]

    def fill(axes: Axes) -> None:
        axes.barh(ranks, rates, color=COLORS[0], height=_bar_height(len(ranks)))
        axes.set_xlim(0.0, 1.0)
        axes.grid(axis="y", visible=False)
        axes.set_xlabel("finished gradients per round")
        _label_ranks(axes, max(ranks) + 1)

    return inline_svg(name, fill, WIDTH, min(1.0 + 0.19 * len(ranks), 5.0))


def message_ages(runs: Sequence[RunReport]) -> str:
    """Draw the ages of the neighbours' vectors when they were mixed, as fractions of all vectors."""
    shown = [(place, run.age_fractions) for place, run in enumerate(runs)]
    longest = max((int(np.flatnonzero(found[0])[-1]) + 1 for _, found in shown if found and found[0].any()), default=1)
    groups = [(0, 0), (1, 1), (2, 2), *((2**k + 1, 2 ** (k + 1)) for k in range(1, 12))]
    groups = [group for group in groups if group[0] < longest] or groups[:1]
    names = [f"{low}" if low == high else f"{low}-{high}" for low, high in groups] + ["not\nused"]

    def fill(axes: Axes) -> None:
        bars = [(place, found) for place, found in shown if found is not None]
        width = 0.84 / len(bars)
        for number, (place, (fractions, unused)) in enumerate(bars):
            heights = [100.0 * fractions[low : high + 1].sum() for low, high in groups] + [100.0 * unused]
            at = np.arange(len(heights)) + (number - (len(bars) - 1) / 2.0) * width
            axes.bar(at, heights, width=width, color=line_style(place)["color"], label=runs[place].name)
        axes.set_yscale("symlog", linthresh=0.1)
        axes.set_ylim(0.0, 130.0)
        axes.set_yticks([0.0, 0.1, 1.0, 10.0, 100.0], ["0", "0.1", "1", "10", "100 %"])
        axes.minorticks_off()
        axes.grid(axis="x", visible=False)
        axes.set_xticks(range(len(names)), names)
        axes.set_xlabel("age in rounds")
        axes.set_ylabel("of all vectors")

    return inline_svg("ages", fill)


def graph(run: RunReport, name: str) -> str:
    """Draw the graph of the ranks. A rank is darker the lower its completion rate, and grey if that is unknown."""
    assert run.layout is not None
    topology, n_ranks = run.layout.topology, run.n_ranks
    angles = np.pi / 2.0 - 2.0 * np.pi * np.arange(n_ranks) / n_ranks
    x, y = np.cos(angles), np.sin(angles)
    rates = np.full(n_ranks, np.nan)
    for row, rate in zip(run.record.ranks, run.completion, strict=True):
        rates[int(row["rank"])] = rate

    def fill(axes: Axes) -> None:
        from matplotlib.collections import LineCollection

        ends = np.array(topology.edges[:: -(-len(topology.edges) // MAX_EDGES) or 1], dtype=np.intp).reshape(-1, 2)
        lines = np.stack([np.stack([x[ends[:, k]], y[ends[:, k]]], axis=1) for k in (0, 1)], axis=1)
        axes.add_collection(
            LineCollection(list(lines), colors=INK, alpha=0.3 if len(ends) < 200 else 0.08, linewidths=0.8)
        )
        small = n_ranks > 2 * MAX_LABELLED_RANKS
        size, known = 12 if small else 190, ~np.isnan(rates)
        style: Any = {"cmap": "cividis", "vmin": 0.0, "vmax": 1.0, "edgecolors": INK, "linewidths": 0.5}
        axes.scatter(x[known], y[known], s=size, c=rates[known], zorder=2, **style)
        axes.scatter(x[~known], y[~known], s=size, c="#b9bfc6", zorder=2, edgecolors=INK, linewidths=0.5)
        if not small:
            for rank in range(n_ranks):
                ink = "white" if rates[rank] < 0.6 else "#101010"
                axes.annotate(str(rank), (x[rank], y[rank]), ha="center", va="center", color=ink, fontsize=7.5)
        axes.set_aspect("equal")
        axes.set_axis_off()
        axes.margins(0.12)

    return inline_svg(name, fill, WIDTH, 3.0)


def placement(run: RunReport, name: str) -> str:
    """Draw which rank stores which shard."""
    assert run.layout is not None
    held = run.layout.placement.held

    def fill(axes: Axes) -> None:
        from matplotlib.colors import ListedColormap

        axes.imshow(held, cmap=ListedColormap(["none", COLORS[0]]), aspect="auto", interpolation="none", vmin=0, vmax=1)
        axes.grid(False)
        axes.set_xlabel("shard")
        axes.locator_params(axis="x", integer=True)
        _label_ranks(axes, len(held))

    return inline_svg(name, fill, WIDTH, min(1.0 + 0.19 * len(held), 3.6))


def coverage(run: RunReport, name: str) -> str:
    """Draw the mean number of ranks per round that finish a gradient of each shard, and the number that store it."""
    found = run.coverage
    assert found is not None and run.layout is not None
    replication = run.layout.placement.replication

    def fill(axes: Axes) -> None:
        shards = np.arange(len(found))
        axes.bar(shards, replication, color=INK, alpha=0.14, width=0.85, label="replicas")
        axes.bar(shards, found, color=COLORS[0], width=0.85, label="finished per round")
        axes.set_xlabel("shard")
        axes.set_ylabel("ranks")
        axes.locator_params(axis="x", integer=True)
        axes.locator_params(axis="y", integer=True, nbins=5)
        axes.grid(axis="x", visible=False)
        axes.set_ylim(0.0, max(float(replication.max()) * 1.05, 1.0))
        axes.legend(loc="lower center", bbox_to_anchor=(0.5, 1.0), ncols=2, handlelength=1.2)

    return inline_svg(name, fill, WIDTH, HEIGHT)
