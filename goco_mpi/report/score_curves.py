"""Compare the test scores of variants: in a table, and in a figure against time, rounds and bytes."""

import itertools
import math
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import InputError
from goco_mpi.report import comparison, figures, run_table
from goco_mpi.report.comparison import Variant
from goco_mpi.report.console import number_cell, print_table, without_empty_columns
from goco_mpi.report.curves import COSTS, SHORTFALL, History, sign_of_score, with_shortfall

if TYPE_CHECKING:
    from matplotlib.axes import Axes

SCORE = "test_score"
FURTHER = {
    "test_loss": "test loss",
    "rank_score_mean": "mean of single ranks",
    "rank_score_min": "lowest rank",
    "rank_score_max": "highest rank",
}
PANELS = ("wall_s", "round", "bytes_sent")
TARGET_MARGIN = 0.01
"""Part of a last score by which a default target is worse."""
MAX_LINEAR_RATIO = 4.0
"""Ratio of the highest to the lowest cost of the variants, above which the axis of that cost is logarithmic."""
MARGIN = 0.05
"""Space above and below the scores, as a part of their range."""
LOG_MARGIN = 1.3
"""Space beside the costs on a logarithmic axis, as a factor."""


def scored(variants: Sequence[Variant]) -> list[Variant]:
    """Return the variants whose runs have ended with a test score.

    Raises
    ------
    InputError
        If there are none, or if they have different kinds of scores.
    """
    found = [one for one in variants if one.histories and np.isfinite(_last(one.histories, SCORE)).all()]
    if not found:
        raise InputError(
            "--test-score needs runs with a test score. Got none. Run them with test rows, such as with "
            "data.test_fraction = 0.2, or leave the option out."
        )
    if len(names := sorted({one.score_name for one in found} - {""})) > 1:
        raise InputError(
            f"--test-score needs runs with the same kind of score. Got {' and '.join(names)}. Run goco report for each."
        )
    return found


def sign_of(variants: Sequence[Variant]) -> float:
    """Return 1 if a higher score of the `scored` variants is better, and -1 if a lower one is."""
    name = max(variant.score_name for variant in variants)
    return sign_of_score(name, (history for variant in variants for history in variant.histories))


def best(variants: Sequence[Variant], key: str) -> list[Variant]:
    """Choose among `scored` variants that differ only in ``key`` the one with the best median of the last scores.

    A run that failed has the worst score.
    """
    sign = sign_of(variants)

    def order(variant: Variant) -> float:
        return comparison.lower_median([*(-sign * _last(variant.histories, SCORE)), *[math.inf] * variant.n_failed])

    return comparison.first_by(variants, key, order)


def print_costs(variants: Sequence[Variant], targets: Sequence[float] | None, sign: float) -> None:
    """Print the costs of the `scored` variants until their score is as good as each target."""
    shown = [replace(one, histories=[with_shortfall(history, sign) for history in one.histories]) for one in variants]
    sections = [(f"{target:g}", -sign * target, shown) for target in targets or _usual_targets(variants, sign)]
    title = f"Median cost until the {_label(variants)} is {'at least' if sign > 0.0 else 'at most'} the target"
    run_table.print_sections(title, SHORTFALL, sections)


def _usual_targets(variants: Sequence[Variant], sign: float) -> list[float]:
    """Return scores just below the last ones of the worst and of the best variant."""
    ends = [float(np.median(sign * _last(variant.histories, SCORE))) for variant in variants]
    return sorted(
        {float(f"{sign * (end - TARGET_MARGIN * abs(end)):.3g}") for end in (min(ends), max(ends))}, reverse=sign < 0.0
    )


def print_scores(variants: Sequence[Variant]) -> None:
    """Print the last test score of each of the `scored` variants, with its range over the seeds."""
    rows = []
    for variant in variants:
        scores = _last(variant.histories, SCORE)
        further = [np.median([one.get(name, [np.nan])[-1] for one in variant.histories]) for name in FURTHER]
        numbers = [*(of(scores) for of in (np.median, np.min, np.max)), *further]
        rows.append([variant.label, *(number_cell(one, "{:.4g}") for one in numbers), str(len(scores))])
    titles = ["variant", f"{_label(variants)} at the end", "lowest", "highest", *FURTHER.values(), "runs"]
    print_table(*without_empty_columns(titles, rows), n_texts=1)


def print_points(variants: Sequence[Variant]) -> None:
    """Print which variants have no curve in the figure."""
    if points := [variant.label for variant in variants if not _has_curve(variant.histories)]:
        print(f"The figure has a point for {'; '.join(points)}, as only the last parameters were scored.")


def save_scores(
    variants: Sequence[Variant], path: Path, title: str = "", floor: float | None = None, panels: Sequence[str] = ()
) -> None:
    """Draw the test score of the `scored` variants on a linear axis that begins at ``floor``, and save the figure.

    Raises
    ------
    InputError
        If matplotlib is missing, no score is above ``floor``, or the file cannot be written.
    """
    histories = [history for variant in variants for history in variant.histories]
    scores = np.concatenate([history[SCORE][np.isfinite(history[SCORE])] for history in histories])
    if floor is not None and not -math.inf < floor < scores.max():
        raise InputError(f"--floor must be a number below the highest test score, {scores.max():.4g}. Got {floor:g}.")
    lowest, ends = float(scores.min()), _last(histories, SCORE)
    if ends.max() > 0.0:  # the R2 of the first parameters may be far below 0
        lowest = max(lowest, min(ends.min(), 0.0))
    lowest = lowest if floor is None else floor
    margin = MARGIN * ((scores.max() - lowest) or 1.0)

    def draw(axes: Axes, runs: figures.Runs, cost: str, styles: Sequence[dict[str, Any]]) -> None:
        _plot(axes, runs, cost, styles)
        axes.set_ylim(lowest - margin if floor is None else floor, scores.max() + margin)

    figures.save_panels(variants, path, title, panels or PANELS, _label(variants), draw)


def _plot(axes: Axes, runs: figures.Runs, cost: str, styles: Sequence[dict[str, Any]]) -> None:
    """Plot the scores against a cost: a curve, or the last score as a point with a bar for its range."""
    title, unit = COSTS[cost]
    ends = [float(np.median(_last(histories, cost))) / unit for _, histories in runs]
    if max(ends) > MAX_LINEAR_RATIO * min(ends) > 0.0:
        axes.set_xscale("log", nonpositive="mask")
    markers = itertools.cycle(f"o{figures.MARKERS}")
    for (label, histories), style, end in zip(runs, styles, ends, strict=True):
        if _has_curve(histories):
            figures.plot_median(axes, label, histories, cost, SCORE, style)
            continue
        scores, marker = _last(histories, SCORE), next(markers)
        axes.vlines(end, scores.min(), scores.max(), color=style["color"], linewidth=1.0)
        axes.plot(end, np.median(scores), marker, color=style["color"], label=label, zorder=3.0)
    if axes.get_xscale() == "linear":
        axes.set_xlim(left=0.0)
        axes.locator_params(axis="x", nbins=5)
    else:  # a real run has its first row after some microseconds
        firsts = np.concatenate([history[cost][1:2] / unit for _, histories in runs for history in histories])
        highest = max(_last(histories, cost).max() for _, histories in runs) / unit
        axes.set_xlim(min([*firsts[firsts > 0.0], *ends]) / LOG_MARGIN, highest * LOG_MARGIN)
        _label_plainly(axes)
    axes.set_xlabel(title)


def _label_plainly(axes: Axes) -> None:
    """Write the numbers of a logarithmic cost without powers, and also at 2 and 5 if it spans under two decades."""
    from matplotlib.ticker import LogLocator, NullFormatter

    left, right = axes.get_xlim()
    if right < 100.0 * left:
        axes.xaxis.set_major_locator(LogLocator(subs=(1.0, 2.0, 5.0)))
    axes.xaxis.set_major_formatter("{x:g}")
    axes.xaxis.set_minor_formatter(NullFormatter())


def _has_curve(histories: Sequence[History]) -> bool:
    """Return whether all rows of the runs have a score. ``lbfgs`` scores only its first and its last parameters."""
    return all(len(history[SCORE]) > 1 and np.isfinite(history[SCORE]).all() for history in histories)


def _last(histories: Sequence[History], column: str) -> Array:
    return np.array([history[column][-1] for history in histories])


def _label(variants: Sequence[Variant]) -> str:
    return f"test {max(variant.score_name for variant in variants) or 'score'}"
