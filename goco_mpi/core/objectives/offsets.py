"""The intercept of rows with offsets: the first one of a solver, and the best one of a model without features."""

from __future__ import annotations

import math
from collections.abc import Callable

import numpy as np

from goco_mpi.core.objectives.base import Objective
from goco_mpi.core.objectives.features import Array

MAX_STEPS, LAST_STEP = 200, 1e-11
"""The search for the best intercept ends after so many steps, or with one of this relative size."""


def offset_error(objective: Objective, has_exposure: bool, prefix: str = "") -> str | None:
    """Return a message if a loss does not take offsets, or exposures. The names of these have a ``prefix``."""
    if has_exposure and not objective.has_log_link:
        other = "" if objective.n_outputs > 1 else f", or {prefix}offset for a number that is added to the output"
        return (
            f"{prefix}exposure needs a model with a log link: Poisson, Gamma or Tweedie. Got '{objective.name}' "
            f"without one. Use such a model{other}."
        )
    if objective.n_outputs > 1:
        return (
            f"{prefix}offset needs a model with one output. Got '{objective.name}' with {objective.n_outputs} classes. "
            "Use the column as a feature, or a logistic model of two classes."
        )
    return None


def offset_sums(objective: Objective, weights: Array, offsets: Array) -> Array:
    """Return the weighted sums of the offsets, and of their exposures if the loss has a log link."""
    with np.errstate(over="ignore"):
        exposures = np.exp(offsets, out=np.zeros(len(offsets)), where=(weights > 0.0) & objective.has_log_link)
        return np.array([weights @ offsets, weights @ exposures])


def typical_offset(objective: Objective, means: Array) -> float:
    """Return one offset that stands for all, given the `offset_sums` of all rows per weight."""
    mean, exposure = means.tolist()
    return math.log(exposure) if objective.has_log_link and 0.0 < exposure < math.inf else float(mean)


def best_intercept(
    objective: Objective, targets: Array, weights: Array, offsets: Array, total: Callable[[Array], Array] = np.asarray
) -> float:
    """Return the intercept of the lowest loss for a model with one output that has only the offsets beside it.

    ``total`` returns the sum of an array over all ranks, with the same bits on each. The search takes Newton steps
    within the interval in which the slope is known to change its sign.

    Examples
    --------
    >>> from goco_mpi.core.objectives.tweedie import Poisson
    >>> round(math.exp(best_intercept(Poisson(1, 0.0), np.array([1.0, 5.0]), np.ones(2), np.log([1.0, 2.0]))), 9)
    2.0
    """
    targets, weights, offsets = (values[weights > 0.0] for values in (targets, weights, offsets))
    sums = total(np.array([weights.sum(), weights @ targets, *offset_sums(objective, weights, offsets)]))
    if not sums[0] > 0.0:
        return 0.0
    first = objective.first_intercept(sums[1] / sums[0]) - typical_offset(objective, sums[2:] / sums[0])
    intercept = float(np.divide(*total(np.array([first, 1.0]))))  # logarithms may differ between processors
    low, high, reach = -math.inf, math.inf, 1.0 + abs(intercept)
    for _ in range(MAX_STEPS):
        with np.errstate(all="ignore"):
            slopes, curvatures = offsets + intercept, objective.curvatures(offsets + intercept, targets)
            objective.residuals(slopes, targets, None)
            slope, curvature = total(np.array([weights @ slopes, weights @ curvatures]))
            step = float(np.clip(-slope / curvature, -reach, reach))
        if not abs(step) > LAST_STEP * (1.0 + abs(intercept)):
            break
        low, high = (intercept, high) if step > 0.0 else (low, intercept)
        intercept = intercept + step if low < intercept + step < high else 0.5 * (low + high)
        reach *= 2.0
    return intercept
