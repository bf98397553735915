"""Compute the progress of runs against its cost, in rounds, seconds, bytes or passes, and the cost to a target.

The progress is the remaining error (F - F*) / (F(start) - F*), in the column ``suboptimality`` of a history. If the
optimum F* is unknown it is the loss F / F(start).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import numpy as np

from goco_mpi.compute.vectors import Array

History = Mapping[str, Array]
"""Columns of ``history.csv``, and ``passes`` (`goco_mpi.report.comparison.history_of`)."""

COSTS = {
    "round": ("rounds", 1.0),
    "wall_s": ("seconds", 1.0),
    "bytes_sent": ("MB sent per rank", 1e6),
    "passes": ("passes over a share", 1.0),
}
"""Columns of a history that count costs, each with its title and unit."""
LABELS = {
    "suboptimality": "remaining error",
    "loss": "loss relative to the start",
    "consensus_distance": "consensus distance",
}
"""Names for the columns of a history that are shown against a cost."""
MIN_ERROR = 1e-13
"""Lowest remaining error in a curve. The optimum itself is not known more accurately."""


def measure(histories: Iterable[History]) -> str:
    """Return the column that measures the progress of all runs: ``suboptimality`` if all have it, or else ``loss``."""
    known = all(np.isfinite(history["suboptimality"]).all() for history in histories)
    return "suboptimality" if known else "loss"


def has_cost(history: History, cost: str) -> bool:
    """Return whether a run recorded a cost. A simulation without time has no seconds."""
    return cost in history and bool(np.isfinite(history[cost]).all())


def relative(history: History, column: str) -> Array:
    """Return a column of a history; the loss is divided by that at the start."""
    values = history[column]
    return values / values[0] if column == "loss" else values


def cost_to(history: History, cost: str, target: float, column: str = "suboptimality") -> float:
    """Return the cost of a run until its progress is first at or below ``target``; inf if never, NaN if not recorded.

    Examples
    --------
    >>> history = {"round": np.array([0.0, 5.0, 10.0]), "suboptimality": np.array([1.0, 0.2, 0.05])}
    >>> cost_to(history, "round", 0.1), cost_to(history, "round", 0.01)
    (10.0, inf)
    """
    if not has_cost(history, cost):
        return float("nan")
    reached = np.flatnonzero(relative(history, column) <= target)
    return float(history[cost][reached[0]]) if reached.size else float("inf")


def resolution(histories: Iterable[History]) -> str | None:
    """Return a sentence if the runs recorded only some rounds, so that their costs to a target are too high.

    Examples
    --------
    >>> resolution([{"round": np.array([0.0, 20.0, 40.0, 45.0])}])
    'Rounds were recorded in steps of 20, so that a cost may be up to 19 rounds too high. Set record.every = 1.'
    """
    steps = [np.diff(history["round"]) for history in histories]
    step = max((int(own[: max(own.size - 1, 1)].min()) for own in steps if own.size), default=1)
    if step <= 1:
        return None
    return (
        f"Rounds were recorded in steps of {step}, so that a cost may be up to {step - 1} round{'s' * (step > 2)} too "
        "high. Set record.every = 1."
    )


def curves(histories: Sequence[History], cost: str, column: str) -> tuple[Array, Array]:
    """Return the curves of several runs at common points: costs (n_points,) and values (n_runs, n_points).

    The curves end where the shortest run ends. Logarithms are interpolated between the recorded rounds. All values are
    positive, or NaN, for a logarithmic axis.

    Examples
    --------
    >>> first = {"round": np.array([0.0, 2.0]), "suboptimality": np.array([1.0, 0.01])}
    >>> second = {"round": np.array([0.0, 1.0, 2.0, 3.0]), "suboptimality": np.array([1.0, 0.5, 0.2, 0.1])}
    >>> points, values = curves([first, second], "round", "suboptimality")
    >>> points.tolist(), values.round(3).tolist()
    ([0.0, 1.0, 2.0], [[1.0, 0.1, 0.01], [1.0, 0.5, 0.2]])
    """
    values = [_positive(relative(history, column), column) for history in histories]
    if len(histories) == 1:
        return histories[0][cost], np.array(values)
    points = np.unique(np.concatenate([history[cost] for history in histories]))
    points = points[points <= min(float(history[cost][-1]) for history in histories)]
    logs = [np.interp(points, history[cost], np.log10(value)) for history, value in zip(histories, values, strict=True)]
    return points, np.power(10.0, np.array(logs))


def _positive(values: Array, column: str) -> Array:
    if column == "consensus_distance":
        return np.where(values > 0.0, values, np.nan)  # 0 at the start, where all ranks have the same parameters
    return np.maximum(values, MIN_ERROR)


def percent(value: float) -> str:
    """Return a fraction as text with two digits.

    Examples
    --------
    >>> percent(0.256), percent(0.0004), percent(0.0), percent(1.04)
    ('26 %', '0.04 %', '0 %', '104 %')
    """
    value = 100 * max(value, 0.0)
    return f"{value:.0f} %" if value >= 10.0 else f"{value:.2g} %"
