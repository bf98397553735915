"""Compute the measures of a run: remaining error, consensus distance, differences between shards, baselines."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

if TYPE_CHECKING:
    from goco_mpi.core.objectives import Objective

Array = NDArray[np.float64]
Gather = Callable[[Any], list[Any]]
"""Returns the values of all ranks."""

MAX_NEWTON_STEPS = 100


def consensus_distance(stacked_params: NDArray[np.float64]) -> float:
    """Return sqrt(mean_i ||x_i - mean x||^2) of parameters stacked (n_workers, n_params).

    Examples
    --------
    >>> consensus_distance(np.array([[1.0], [3.0]]))
    1.0
    """
    centred = stacked_params - stacked_params.mean(axis=0)
    return float(np.sqrt(np.mean(np.sum(centred**2, axis=1))))


def gradient_dissimilarity(mean_square: float, mean: NDArray[np.float64]) -> float | None:
    """Return how much the shards' gradients at one point differ, relative to their mean.

    (1/M) sum_k ||grad f_k - grad F||^2 / ||grad F||^2. It is 0 if all shards have the same gradient, and large if their
    gradients cancel. None if grad F is 0.

    Parameters
    ----------
    mean_square : float
        (1/M) sum_k ||grad f_k||^2.
    mean : ndarray of shape (n_params,)
        grad F = (1/M) sum_k grad f_k.

    References
    ----------
    Karimireddy et al., "SCAFFOLD: stochastic controlled averaging for federated learning", ICML 2020, assumption A1:
    this is the smallest B^2 - 1 for which A1 holds at that point with G = 0.

    Examples
    --------
    >>> gradient_dissimilarity((3.0**2 + 1.0**2) / 2, np.array([2.0]))
    0.25
    """
    square = float(mean @ mean)
    return max(mean_square / square - 1.0, 0.0) if square > 0.0 else None


def sampled_dissimilarity(dissimilarity: float, n_shards: int, n_sampled: int) -> float:
    """Return the expected dissimilarity of mean gradients over ``n_sampled`` random shards.

    For a sample without replacement it is dissimilarity / n_sampled (n_shards - n_sampled) / (n_shards - 1).

    Examples
    --------
    >>> sampled_dissimilarity(3.0, 10, 1), sampled_dissimilarity(3.0, 10, 4), sampled_dissimilarity(3.0, 10, 10)
    (3.0, 0.5, 0.0)
    """
    return dissimilarity / n_sampled * (n_shards - n_sampled) / max(n_shards - 1, 1)


def suboptimality(loss: float, loss_start: float, loss_optimum: float) -> float | None:
    """Return the remaining error (F - F*) / (F(0) - F*): 1 at the start, 0 at the optimum.

    None if the run started at the optimum and has left it, as there is then nothing to compare with.

    Examples
    --------
    >>> suboptimality(1.5, 3.0, 1.0), suboptimality(1.0 - 1e-15, 3.0, 1.0)
    (0.25, 0.0)
    """
    if loss <= loss_optimum:  # F* is itself the result of a solver
        return 0.0
    return (loss - loss_optimum) / (loss_start - loss_optimum) if loss_start > loss_optimum else None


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
    """Return the spread of rows with weights above 0. Its ``rest`` is NaN if the loss has none with offsets."""
    if not len(targets):
        return Spread()
    if offsets is not None:
        power = getattr(loss, "power", None)
        if loss.quadratic:
            targets = targets - offsets
        elif loss.has_log_link and power is not None:  # the rates, with these weights, have the same deviance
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
    >>> from goco_mpi.core.objectives import LeastSquares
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


def best_log_odds(signs: Array, weights: Array, offsets: Array, gather: Gather) -> float:
    """Return the constant that has the smallest logistic loss with these offsets. Both classes must have rows."""
    positive, total, lowest, highest = np.array(
        gather((weights[signs > 0.0].sum(), weights.sum(), offsets.min(initial=np.inf), offsets.max(initial=-np.inf)))
    ).T
    # These bounds need no logarithm, which ranks may round differently.
    reach = 2.0 + abs(math.frexp(positive.sum() / max(total.sum() - positive.sum(), 1e-300))[1])
    low, high = -float(highest.max()) - reach, -float(lowest.min()) + reach
    constant = 0.5 * (low + high)
    for _ in range(MAX_NEWTON_STEPS):
        chances = 0.5 + 0.5 * np.tanh(0.5 * (offsets + constant))
        own = float((weights * chances).sum()), float((weights * chances * (1.0 - chances)).sum())
        expected, curvature = map(math.fsum, zip(*gather(own), strict=True))
        slope = expected - float(positive.sum())
        if abs(slope) <= 1e-9 * curvature:
            break
        low, high = (low, constant) if slope > 0.0 else (constant, high)
        constant -= slope / max(curvature, 1e-300)
        constant = constant if low < constant < high else 0.5 * (low + high)
    return constant
