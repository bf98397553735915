"""The figure of the runs with slow nodes."""

from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks.slow_jobs.cases import FROZEN, GOCO, PHASES, WAITING, Case, Results, by_scenario, over_waiting
from goco_mpi.report.figures import COLORS, FILE_STYLE, pyplot, save


def draw(results: Results, path: Path) -> None:
    """Save a row of two panels for each workload: its time over that of waiting, and the phases of both ways."""
    ending = {case: result for case, result in results.items() if case.scenario != FROZEN}  # else waiting has no time
    if not (workloads := by_scenario(ending)):
        return
    plt = pyplot(path)
    heights = [1.1 + 0.45 * len(scenarios) for scenarios in workloads.values()]
    with plt.rc_context(FILE_STYLE | {"legend.handlelength": 1.0, "legend.columnspacing": 1.0}):
        figure, grid = plt.subplots(
            len(heights), 2, figsize=(9.0, sum(heights)), sharey="row", squeeze=False, height_ratios=heights
        )
        for (left, right), (workload, scenarios) in zip(grid, workloads.items(), strict=True):
            for place, cases in enumerate(scenarios.values()):
                _ratios(left, place, results, cases)
                _phases(right, place, results, cases)
            left.set_yticks(range(len(scenarios)), [cases[0].title for cases in scenarios.values()])
            left.axvline(1.0, color="black", linewidth=0.8)
            left.set(title=workload, xlabel="job / waiting: median, and each seed", ylim=(len(scenarios) - 0.5, -0.5))
            right.set(xlabel="seconds on emulated nodes", xlim=(0.0, 1.2 * right.dataLim.x1))
            bars = {bar.get_label(): bar for bar in right.containers}
            right.legend(bars.values(), bars, loc="lower center", bbox_to_anchor=(0.5, 1.0), ncols=4, frameon=False)
        save(figure, path)
        plt.close(figure)


def _ratios(axes: Any, place: int, results: Results, cases: Sequence[Case]) -> None:
    ratios = [over_waiting(results, case) for case in cases]
    axes.barh(place, median(ratios), height=0.6, color="lightgray")
    axes.plot(ratios, [place] * len(ratios), "k.", markersize=4)
    axes.text(0.01, place, f"{median(ratios):.2f}", verticalalignment="center")


def _phases(axes: Any, place: int, results: Results, cases: Sequence[Case]) -> None:
    for way, label, middle in ((GOCO, "with copies", place - 0.2), (WAITING, "waiting", place + 0.2)):
        runs, end_s = [results[case._replace(way=way)] for case in cases], 0.0
        if cases[0].job != "fit":
            parts = {name: median(run.phases[name] for run in runs) for name in PHASES}
        else:
            parts = {"one fit": median(run.seconds for run in runs)}
        for color, (name, seconds) in zip(COLORS, parts.items(), strict=False):
            axes.barh(middle, seconds, height=0.36, left=end_s, color=color, label=name)
            end_s += seconds
        axes.text(end_s, middle, f" {label}", verticalalignment="center", fontsize="small")
