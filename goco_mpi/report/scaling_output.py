"""Show the time and the efficiency of a scaling study for each number of nodes, as a figure and as a table."""

import math
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from goco_mpi.errors import InputError
from goco_mpi.report.console import number_cell, table_console
from goco_mpi.report.curves import percent
from goco_mpi.report.differences import print_differences
from goco_mpi.report.figures import add_legend, pyplot, save, size_of, study_styles, style_of
from goco_mpi.report.scaling import Point, Study

if TYPE_CHECKING:
    from matplotlib.axes import Axes

IDEAL: dict[str, Any] = {"color": "0.6", "linewidth": 1.0, "zorder": 0.5}
HEADROOM = 1.1
"""The end of a linear axis over its highest value."""


def save_study(study: Study, path: Path, title: str = "") -> None:
    """Draw a scaling study, and save the figure. Simulated runs have hollow markers and thin lines.

    Parameters
    ----------
    study : Study
    path : Path
        Its suffix decides the format.
    title : str

    Raises
    ------
    InputError
        If matplotlib is missing, no run reached the remaining error, or the file cannot be written.
    """
    plt = pyplot(path)
    drawn = [(line, [point for point in line.points if math.isfinite(point.efficiency)]) for line in study.lines]
    drawn = [(line, points) for line, points in drawn if any(point.time_s < math.inf for point in points)]
    if not drawn:
        raise InputError("--figure needs runs that reached their target. Got none. Raise --gap, or change --targets.")
    sizes = sorted({point.n_ranks for _, points in drawn for point in points})
    until = study.whole if study.gap is None else f"to {percent(study.gap)} of the error"
    until = f"to {study.score_target}" if study.score_target else until
    with plt.rc_context(style_of(path)):
        figure, (times, efficiencies) = plt.subplots(1, 2, figsize=size_of(path, 1, 2, on_screen=(8.2, 3.9)))
        try:
            styles = study_styles([(line.method, line.slowness) for line, _ in drawn])
            for style, (line, points) in zip(styles, drawn, strict=True):
                reached = [point for point in points if point.time_s < math.inf]
                ranks = [point.n_ranks for point in reached]
                times.plot(ranks, [point.time_s * point.efficiency for point in reached], **IDEAL)
                _plot(times, style, line.label, [(point, point.time_s) for point in reached])
                _plot(efficiencies, style, line.label, [(point, 100.0 * point.efficiency) for point in reached])
            efficiencies.plot(sizes, [100.0] * len(sizes), label="ideal", **IDEAL)
            if any(point.simulated for _, points in drawn for point in points):
                efficiencies.plot([], [], "o", color="0.3", markerfacecolor="white", label="simulated")
            for axes in (times, efficiencies):
                axes.set_xscale("log", base=2)
                axes.set_xticks(sizes, [str(size) for size in sizes])
                axes.set_xlabel(study.unit)
                axes.grid(True, which="major", alpha=0.3)
            if study.weak:
                _from_zero(times)
            else:
                times.set_yscale("log")
            times.set_ylabel(f"seconds {until}")
            _from_zero(efficiencies)
            efficiencies.set_ylabel("efficiency (%)")
            figure.suptitle(title or f"{'Weak' if study.weak else 'Strong'} scaling")
            add_legend(figure, efficiencies)
            save(figure, path)
        finally:
            plt.close(figure)


def _from_zero(axes: Axes) -> None:
    """Let the vertical axis begin at 0, and end above the highest marker."""
    axes.set_ylim(0.0, HEADROOM * axes.dataLim.ymax)


def _plot(axes: Axes, style: dict[str, Any], label: str, values: Sequence[tuple[Point, float]]) -> None:
    """Plot the recorded and the simulated values of a line as two curves."""
    style = {"marker": "o", **style, "markevery": None, "markersize": 5}
    for simulated in (False, True):
        chosen = [(point.n_ranks, value) for point, value in values if point.simulated == simulated]
        own = {"linewidth": 0.8, "markerfacecolor": "white", "zorder": 1.9} if simulated else {"label": label}
        axes.plot([size for size, _ in chosen], [value for _, value in chosen], **style, **own)


def print_study(study: Study) -> None:
    """Print one line for each method, injected slowness and number of ranks."""
    from rich.table import Table

    until = study.whole if study.gap is None else f"until {percent(study.gap)} of the initial error is left"
    until = f"to {study.score_target}" if study.score_target else until
    scores = [f"test {study.score_name}"] if study.score_name else []
    table = Table(header_style="bold")
    table.add_column("method", overflow="fold")
    for column in (study.unit, "seconds", "relative time" if study.weak else "speed-up", "efficiency", *scores):
        table.add_column(column, justify="right", no_wrap=True)
    for line in study.lines:
        for number, point in enumerate(line.points):
            reached = math.isfinite(point.time_s)
            known = reached and math.isfinite(point.speed_up)
            ratio = 1.0 / point.speed_up if known and study.weak else point.speed_up
            table.add_row(
                "" if number else line.label,
                str(point.n_ranks),
                f"{point.time_s:.3g}" if point.time_s < 1.0 else f"{point.time_s:.2f}" if reached else "never",
                f"{ratio:.2f}" if known else "-",
                percent(point.efficiency) if known else "-",
                *(number_cell(point.score, "{:.4g}") for _ in scores),
                *(["simulated"] if point.simulated else []),  # the table gets this column when a row needs it
            )
        table.add_section()
    console = table_console()
    console.print(f"{'Weak' if study.weak else 'Strong'} scaling: time {until}", soft_wrap=True)
    console.print(table)
    print_differences(study.differences)
    if not study.has_whole_jobs:
        console.print("The times leave out the start of the job, the loading and the evaluation.", soft_wrap=True)
    for note in study.notes:
        console.print(note, soft_wrap=True)
