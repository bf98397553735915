"""The deviance of the best constant, from one pass over rows that come in parts."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from goco_mpi.core.objectives import LeastSquares, Objective
from goco_mpi.core.objectives.features import Array
from goco_mpi.core.objectives.tweedie import Tweedie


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
    if not isinstance(loss, LeastSquares | Tweedie):
        return Spread(rest=math.nan)
    if offsets is not None:
        if loss.quadratic:
            targets = targets - offsets
        elif isinstance(loss, Tweedie) and loss.has_log_link:  # the rates, with these weights, have the same deviance
            targets, weights = targets * np.exp(-offsets), weights * np.exp((2.0 - loss.power) * offsets)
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
