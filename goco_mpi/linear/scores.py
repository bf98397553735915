"""Add up the scores of a model, and compute their baseline: the best constant plus the offsets.

`best_constant` needs the rows in memory. A `Spread` gives its loss from one pass over rows that come in parts.
"""

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from goco_mpi.pieces.sums import Computation, Sum, Sums, agreed, computed_alone

if TYPE_CHECKING:
    from numpy.typing import NDArray

    from goco_mpi.compute.vectors import Array
    from goco_mpi.linear.objectives import Objective

MAX_STEPS, LAST_STEP = 200, 1e-11
"""The search for the best intercept ends after so many steps, or with one of this relative size."""


def predicted_classes(outputs: Array) -> NDArray[np.intp]:
    """Return the position of the most probable class of each row, and of two equal ones the first.

    Examples
    --------
    >>> predicted_classes(np.array([-1.0, 0.0, 2.0])).tolist(), predicted_classes(np.array([[0.0, 3.0, 3.0]])).tolist()
    ([0, 0, 1], [1])
    """
    return (outputs > 0.0).astype(np.intp) if outputs.ndim == 1 else outputs.argmax(axis=1)


class ScoreSums:
    """The sums of one model over blocks of rows, for the scores of tests, folds and ``goco score``.

    The ``values`` of blocks, pieces and ranks add up to those of all rows.
    """

    def __init__(self, values: Array | None = None) -> None:
        self.values = np.zeros(4) if values is None else values

    def add(self, objective: Objective, outputs: Array, targets: Array, weights: Array) -> Array:
        """Add rows with weights above 0, and return their weighted losses. The ``outputs`` include the offsets."""
        with np.errstate(over="ignore", invalid="ignore"):
            losses, right = weights * objective.losses(outputs, targets), 0.0
            if not objective.is_regression:
                right = weights[predicted_classes(outputs) == np.maximum(targets, 0.0)].sum()
            self.values += len(weights), weights.sum(), losses.sum(), right
        return losses

    @property
    def n_rows(self) -> int:
        """The number of the rows."""
        return round(float(self.values[0]))

    @property
    def weight(self) -> float:
        """The sum of their weights."""
        return float(self.values[1])

    @property
    def loss(self) -> float:
        """The mean loss."""
        return float(self.values[2]) / self.weight

    @property
    def accuracy(self) -> float:
        """The part of the weight whose class is predicted."""
        return float(self.values[3]) / self.weight


def best_constant(
    objective: Objective,
    targets: Array,
    weights: Array,
    offsets: Array | None,
    total: Callable[[Any], Any] = np.asarray,
) -> Array:
    """Return the outputs of the baseline of a regression, or of two classes with offsets. See `best_intercept`."""
    if offsets is None:
        return np.full(len(targets), objective.first_intercept(total(weights @ targets) / total(weights.sum())))
    return offsets + best_intercept(objective, targets, weights, offsets, total)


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

    ``total`` returns the sum of an array over all ranks, with the same bits on each.

    Examples
    --------
    >>> from goco_mpi.linear.objectives.tweedie import Poisson
    >>> round(math.exp(best_intercept(Poisson(1, 0.0), np.array([1.0, 5.0]), np.ones(2), np.log([1.0, 2.0]))), 9)
    2.0
    """
    own = targets[weights > 0.0], weights[weights > 0.0], offsets[weights > 0.0]
    search = Computation("intercept", lambda: intercept_beside_offsets(objective, lambda _: own))
    return computed_alone(search, lambda term: total(np.asarray(term(0))))


def intercept_beside_offsets(objective: Objective, values: Callable[[int], tuple[Array, Array, Any]]) -> Sums[float]:
    """Return the `best_intercept` of pieces, given the targets, weights above 0 and offsets of each.

    The search takes Newton steps within the interval in which the slope is known to change its sign.
    """

    def moments(piece: int) -> Array:
        targets, weights, offsets = values(piece)
        return np.array([weights.sum(), weights @ targets, *offset_sums(objective, weights, offsets)])

    def derivatives(intercept: float, piece: int) -> Array:
        targets, weights, offsets = values(piece)
        slopes, curvatures = offsets + intercept, objective.curvatures(offsets + intercept, targets)
        objective.residuals(slopes, targets, None)
        return np.array([weights @ slopes, weights @ curvatures])

    sums = yield from agreed((yield Sum("offsets", moments, 0.01)))
    if not sums[0] > 0.0:
        return 0.0
    first = objective.first_intercept(sums[1] / sums[0]) - typical_offset(objective, sums[2:] / sums[0])
    mean = yield Sum("first intercept", lambda _: np.array([first, 1.0]), 0.0)  # logarithms differ between processors
    intercept = yield from agreed(float(np.divide(*mean)))
    low, high, reach = -math.inf, math.inf, 1.0 + abs(intercept)
    for _ in range(MAX_STEPS):
        slope, curvature = yield Sum("intercept", partial(derivatives, intercept), 0.01)
        step = yield from agreed(float(np.clip(-slope / curvature, -reach, reach)))
        if not abs(step) > LAST_STEP * (1.0 + abs(intercept)):
            break
        low, high = (intercept, high) if step > 0.0 else (low, intercept)
        intercept = intercept + step if low < intercept + step < high else 0.5 * (low + high)
        reach *= 2.0
    return intercept


class Spread(NamedTuple):
    """A summary of the targets of a regression, from which the loss of any constant follows.

    For a deviance that loss is ``rest`` plus the loss of one row with the ``mean`` as its target and this ``weight``.
    """

    weight: float = 0.0
    mean: float = 0.0
    rest: float = 0.0
    lowest: float = math.inf
    highest: float = -math.inf


def spread_of(loss: Objective, targets: Array, weights: Array, offsets: Array | None = None) -> Spread:
    """Return the spread of rows with weights above 0. Its ``rest`` is NaN if the loss has none."""
    if not len(targets):
        return Spread()
    if (power := loss.deviance_power) is None:
        return Spread(rest=math.nan)
    if offsets is not None:
        if loss.quadratic:
            targets = targets - offsets
        elif loss.has_log_link:  # the rates, with these weights, have the same deviance
            targets, weights = targets * np.exp(-offsets), weights * np.exp((2.0 - power) * offsets)
        else:
            return Spread(rest=math.nan)
    weight = float(weights.sum())
    mean = float((weights * targets).sum()) / weight
    losses = loss.losses(np.full(len(targets) + 1, loss.first_intercept(mean)), np.append(targets, mean))
    rest = float((weights * losses[:-1]).sum() - weight * losses[-1])
    return Spread(weight, mean, rest, float(targets.min()), float(targets.max()))


def joined(loss: Objective, parts: Sequence[Spread]) -> Spread:
    """Return the spread of the rows of several parts."""
    weights, means, rests, lowest, highest = np.array(parts).T
    weight, mean, between, _, _ = spread_of(loss, means[weights > 0.0], weights[weights > 0.0])
    return Spread(weight, mean, between + float(rests.sum()), float(lowest.min()), float(highest.max()))


def loss_of_constant(loss: Objective, spread: Spread) -> float:
    """Return the weighted sum of the losses of the best constant.

    Examples
    --------
    >>> from goco_mpi.linear.objectives import LeastSquares
    >>> loss = LeastSquares(1, 0.0)
    >>> parts = [spread_of(loss, np.array(targets), np.ones(2)) for targets in ([1.0, 3.0], [5.0, 7.0])]
    >>> 2.0 * loss_of_constant(loss, joined(loss, parts)) / 4
    5.0
    """
    if math.isnan(spread.rest):
        return math.nan
    if spread.lowest >= spread.highest:
        return 0.0
    output = np.array([loss.first_intercept(spread.mean)])
    return spread.rest + spread.weight * float(loss.losses(output, np.array([spread.mean]))[0])
