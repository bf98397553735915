"""Draw figures with matplotlib, in one style for files and for the page of ``goco report --html``."""

import io
import json
import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from goco_mpi.errors import InputError
from goco_mpi.report.comparison import Variant
from goco_mpi.report.curves import COSTS, LABELS, MIN_ERROR, History, curves, has_cost, measure
from goco_mpi.report.report_files import CREATOR, FIGURE

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

Runs = Sequence[tuple[str, Sequence[History]]]
"""The label of each curve, and the histories of its runs."""

FORMATS = (".svg", ".png", ".pdf")
COLORS = ("#0072b2", "#d55e00", "#009e73", "#cc79a7", "#56b4e9", "#e69f00")
"""Palette of Okabe and Ito, for all kinds of colour vision. Without black, which is invisible on a dark page."""
LINE_STYLES = ("-", "--", ":", "-.")
MARKERS = "sD^vP"
FILE_STYLE = {"svg.hashsalt": "goco_mpi", "font.size": 9.5}
"""Style of a figure in a file. The ids in an SVG are constant."""
PAPER_STYLE = {"pdf.fonttype": 42, "font.size": 8.0}
"""Further style of a PDF. Publishers refuse the default fonts of Type 3."""
PAGE_WIDTH, COLUMN_WIDTH = 7.0, 3.4
"""Inches of a PDF with several panels, and with one."""
MAX_POINTS = 600
"""Points of a curve; more cannot be distinguished."""
WIDTH, HEIGHT = 4.1, 2.75
"""Inches of a figure in a page: about the width of a phone, so that the text stays readable."""
INK = "#010203"
"""Placeholder for the text colour of the page."""
PROLOGUE = re.compile(r"^.*?(?=<svg)", re.DOTALL)
METADATA = re.compile(r"\s*<metadata>.*?</metadata>", re.DOTALL)
GROUP_ID = re.compile(r'<g id="[^"]*"')


def line_style(number: int) -> dict[str, Any]:
    """Return colour and line style of the n-th curve."""
    return {
        "color": COLORS[number % len(COLORS)],
        "linestyle": LINE_STYLES[number // len(COLORS) % len(LINE_STYLES)],
    }


def study_styles(lines: Sequence[tuple[str, str]]) -> list[dict[str, Any]]:
    """Return the style of each pair of method and slowness: one colour per method, and a line style per slowness.

    Lines without slowness are solid. Methods beyond the palette also get a marker. A single method with more kinds of
    slowness than line styles gets colours for them.

    Examples
    --------
    >>> styles = study_styles([("goco", "1 slow"), ("goco", ""), ("dgd", "1 slow")])
    >>> [(COLORS.index(style["color"]), style["linestyle"]) for style in styles]
    [(0, '--'), (0, '-'), (1, '--')]
    """
    methods = list(dict.fromkeys(method for method, _ in lines))
    # Equal pairs differ in something else, such as the number of the slow rank.
    own = [(slowness, lines[:place].count((method, slowness))) for place, (method, slowness) in enumerate(lines)]
    conditions = sorted(dict.fromkeys(own), key=lambda condition: bool(condition[0]))
    if len(methods) == 1 and len(conditions) > len(LINE_STYLES):
        return [line_style(number) for number in range(len(lines))]
    dashes = [*LINE_STYLES, *((0, (5, 1.5, *(1, 1.5) * n_dots)) for n_dots in range(2, len(conditions)))]
    styles = []
    for (method, _), condition in zip(lines, own, strict=True):
        turn, color = divmod(methods.index(method), len(COLORS))
        marker = {"marker": MARKERS[(turn - 1) % len(MARKERS)], "markevery": 0.15, "markersize": 4} if turn else {}
        styles.append({"color": COLORS[color], "linestyle": dashes[conditions.index(condition)], **marker})
    return styles


def plot_curves(
    axes: Axes,
    runs: Runs,
    cost: str,
    column: str,
    styles: Sequence[dict[str, Any]] = (),
) -> None:
    """Plot a column of the history against a cost, one curve for each label and its runs.

    The curve of several runs is their median, with a band for their range. Runs without this cost have no curve.
    """
    for number, (label, histories) in enumerate(runs):
        if all(has_cost(history, cost) for history in histories):
            plot_median(axes, label, histories, cost, column, styles[number] if styles else line_style(number))
    axes.set_yscale("log")
    lowest, highest = axes.get_ylim()
    if highest > 100.0 * lowest:  # minor ticks then have no labels, and take most of the time to draw
        axes.minorticks_off()
    axes.set_xlim(left=0.0)
    axes.locator_params(axis="x", nbins=5)
    axes.set_xlabel(COSTS[cost][0])


def plot_median(
    axes: Axes, label: str, histories: Sequence[History], cost: str, column: str, style: dict[str, Any]
) -> None:
    """Plot the median of a column over some runs against a cost, with a band for their range."""
    points, values = curves(histories, cost, column)
    chosen = np.unique(np.linspace(0, len(points) - 1, min(len(points), MAX_POINTS)).astype(int))
    if axes.get_xscale() == "log" and len(points) > MAX_POINTS:
        chosen = np.union1d(chosen, np.geomspace(1, len(points) - 1, MAX_POINTS).astype(int))
    points, values = points[chosen] / COSTS[cost][1], values[:, chosen]
    axes.plot(points, np.median(values, axis=0) if len(values) > 1 else values[0], linewidth=1.7, label=label, **style)
    if len(values) > 1:
        axes.fill_between(points, values.min(axis=0), values.max(axis=0), color=style["color"], alpha=0.18, linewidth=0)


def pyplot(path: Path) -> Any:
    """Return matplotlib.pyplot for a figure in this file.

    Raises
    ------
    InputError
        If the suffix of the file is unknown, or matplotlib is missing.
    """
    if path.suffix not in FORMATS:
        raise InputError(f"--figure must end in {', '.join(FORMATS)}. Got {str(path)!r}.")
    try:
        import matplotlib
    except ImportError:
        raise InputError("--figure needs matplotlib: pip install matplotlib.") from None
    matplotlib.use("Agg")
    import matplotlib.pyplot as plt

    return plt


def style_of(path: Path) -> dict[str, Any]:
    """Return the style for a figure in this file."""
    return FILE_STYLE | PAPER_STYLE if path.suffix == ".pdf" else FILE_STYLE


def size_of(path: Path, n_rows: int, n_columns: int, on_screen: tuple[float, float]) -> tuple[float, float]:
    """Return the inches of a figure with so many panels. A PDF fits the page of a paper, or one of its columns."""
    if path.suffix != ".pdf":
        return on_screen
    return PAGE_WIDTH if n_columns > 1 else COLUMN_WIDTH, 2.0 * n_rows + 0.7


def save(figure: Figure, path: Path) -> None:
    """Save a figure without a date, so that the same runs give the same file.

    Raises
    ------
    InputError
        If the file cannot be written, or is no figure of goco.
    """
    figure.set_layout_engine("constrained")
    marks = {".svg": {"Creator": CREATOR, "Date": None}, ".png": {"Software": CREATOR}, ".pdf": {"Creator": CREATOR}}
    figure.savefig(content := io.BytesIO(), format=path.suffix[1:], dpi=110, metadata=marks[path.suffix])
    FIGURE.write(path, content.getvalue())


def save_progress(
    variants: Sequence[Variant], path: Path, title: str = "", floor: float = MIN_ERROR, panels: Sequence[str] = ()
) -> None:
    """Draw the progress of variants against every cost that all of them recorded, and save the figure.

    Parameters
    ----------
    variants : sequence of Variant
    path : Path
        Its suffix decides the format.
    title : str
    floor : float
        Lowest value of the vertical axis.
    panels : sequence of str
        The costs to draw. Default: all.

    Raises
    ------
    InputError
        If matplotlib is missing, no run succeeded, or the file cannot be written.
    """
    column = measure(history for variant in variants for history in variant.histories)

    def draw(axes: Axes, runs: Runs, cost: str, styles: Sequence[dict[str, Any]]) -> None:
        plot_curves(axes, runs, cost, column, styles)

    save_panels(
        variants, path, title, panels or list(COSTS), LABELS[column], draw, floor if floor > MIN_ERROR else None
    )


def save_panels(
    variants: Sequence[Variant],
    path: Path,
    title: str,
    costs: Sequence[str],
    label: str,
    draw: Callable[[Axes, Runs, str, Sequence[dict[str, Any]]], None],
    floor: float | None = None,
) -> None:
    """Save a figure with a panel for each of the costs that all variants have recorded; see `save_progress`.

    ``draw`` fills a panel, given the runs, the cost and the styles. All panels share the axis with the ``label``.
    """
    plt = pyplot(path)
    drawn = [variant for variant in variants if variant.histories]
    if not drawn:
        raise InputError("--figure needs at least one run that succeeded. Got none. Run the sweep again.")
    costs = [cost for cost in costs if all(has_cost(history, cost) for one in drawn for history in one.histories)]
    if not costs:
        raise InputError("--panels needs a cost that all runs have recorded. Simulate with --time, or choose others.")
    n_columns = len(costs) if len(costs) < 4 else 2
    n_rows = -(-len(costs) // n_columns)
    runs = [
        (
            variant.label
            + (f" ({variant.n_failed} failed)" if variant.n_failed else "")
            + " (biased)" * bool(variant.biases),
            variant.histories,
        )
        for variant in drawn
    ]
    styles = study_styles([(json.dumps(one.method or one.label, sort_keys=True), one.slowness) for one in drawn])
    with plt.rc_context(style_of(path)):
        size = size_of(path, n_rows, n_columns, on_screen=(1.5 + 3.6 * n_columns, 3.3 * n_rows + 0.6))
        figure, grid = plt.subplots(n_rows, n_columns, figsize=size, sharey=True, squeeze=False)
        try:
            for axes, cost in zip(grid.flat, costs, strict=False):
                draw(axes, runs, cost, styles)
                axes.grid(True, which="major", alpha=0.3)
            if floor is not None:
                grid[0, 0].set_ylim(bottom=floor)  # all panels share this axis
            for axes in grid[:, 0]:
                axes.set_ylabel(label)
            n_seeds = max(len(variant.histories) for variant in drawn)
            seeds = f"median and range over {n_seeds} seeds" if n_seeds > 1 else ""
            figure.suptitle(": ".join(part for part in (title, seeds) if part), wrap=True)
            add_legend(figure, grid[0, 0])
            save(figure, path)
        finally:
            plt.close(figure)


def add_legend(figure: Figure, axes: Axes) -> None:
    """Put the legend of a panel below the figure, in up to four columns as its width allows."""
    handles, labels = axes.get_legend_handles_labels()
    for n_columns in (4, 3, 2, 1):
        legend = figure.legend(
            handles, labels, loc="outside lower center", ncols=n_columns, frameon=False, columnspacing=1.2
        )
        if n_columns == 1 or legend.get_window_extent().width <= 0.96 * figure.bbox.width:
            return
        legend.remove()


def inline_svg(name: str, fill: Callable[[Axes], None], width: float = WIDTH, height: float = HEIGHT) -> str:
    """Return a figure as an SVG element for a page, in the text colour of the page.

    Parameters
    ----------
    name : str
        Unique name of the figure in its page; the ids in the SVG depend on it.
    fill : callable (Axes) -> None
        Draws the content.
    width, height : float
        Inches.
    """
    import matplotlib
    from matplotlib.figure import Figure

    style: Any = {
        "svg.fonttype": "none",
        "svg.hashsalt": name,
        "font.size": 8.5,
        "axes.spines.top": False,
        "axes.spines.right": False,
        "axes.linewidth": 0.7,
        "axes.edgecolor": INK,
        "axes.labelcolor": INK,
        "axes.titlesize": 9,
        "axes.grid": True,
        "axes.axisbelow": True,
        "grid.color": INK,
        "grid.alpha": 0.12,
        "grid.linewidth": 0.6,
        "text.color": INK,
        "xtick.color": INK,
        "ytick.color": INK,
        "hatch.linewidth": 0.6,
        "legend.frameon": False,
        "legend.fontsize": 8,
        "path.simplify_threshold": 0.5,
    }
    with matplotlib.rc_context(style):
        figure = Figure(figsize=(width, height), layout="constrained")
        figure.patch.set_alpha(0.0)
        axes = figure.add_subplot()
        axes.patch.set_alpha(0.0)
        fill(axes)
        text = io.StringIO()
        figure.savefig(text, format="svg", metadata={"Date": None})
    return _svg_element(text.getvalue())


def _svg_element(text: str) -> str:
    """Convert an SVG file to an element that scales and has no fixed ids or colours of its text."""
    text = METADATA.sub("", PROLOGUE.sub("", text))
    text = GROUP_ID.sub("<g", text)
    text = re.sub(r"(?<=<svg )([^>]*)", _without_size, text, count=1)
    return text.replace(INK, "currentColor").strip()


def _without_size(attributes: re.Match[str]) -> str:
    kept = re.sub(r'\s*\b(?:width|height)="[^"]*"', "", attributes.group(0))
    return f'aria-hidden="true" focusable="false" {kept.strip()}'
