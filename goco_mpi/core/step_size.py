"""Compute the step size of each round."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

STABLE = 2.0
"""Largest step size times curvature with which gradient descent on a quadratic does not diverge."""
MAX_EVEN_WEIGHT, MAX_MEAN_WEIGHT, MIN_FINISHING = 2.6, 1.5, 2.0
"""Limits of `late_weight`: the largest and the mean growth of a worker's weights, and the gradients per round."""


@dataclass(frozen=True)
class StepSchedule:
    """The step sizes eta_t = size / (1 + t / tau), or the constant ``size`` if ``tau`` is None.

    Attributes
    ----------
    size : float
        eta_0, positive.
    tau : float or None
        Rounds after which the step size is half of the first.

    Examples
    --------
    >>> StepSchedule(0.5, tau=10.0)(10)
    0.25
    """

    size: float
    tau: float | None = None

    def __call__(self, round_: int) -> float:
        """Return the step size of round ``round_``, counted from 0."""
        return self.size if self.tau is None else self.size / (1.0 + round_ / self.tau)


def late_weight(weights: NDArray[np.float64], usual: NDArray[np.float64], at_random: bool = False) -> float:
    """Return the factor by which to shorten a step at the limit of stability, as weights make up for late gradients.

    It is 1 if the average with the neighbours evens out the larger weights. That needs moderate weights, and several
    workers that finish in each round. Otherwise it is the mean growth of the weights, or the root of the largest.

    Parameters
    ----------
    weights, usual : ndarray of shape (n_workers, n_shards)
        The encoding weights, and those without late workers.
    at_random : bool
        Whether late workers change in each round, and take part in its average. Slow workers are left out of it.

    Examples
    --------
    >>> late_weight(np.eye(8) * 1.25, np.eye(8)), late_weight(np.eye(1) * 1.25, np.eye(1))
    (1.0, 1.25)
    """
    has_shards = usual.any(axis=1)
    growth = weights.sum(axis=1)[has_shards] / usual.sum(axis=1)[has_shards]
    is_moderate = growth.max() <= MAX_EVEN_WEIGHT and (at_random or growth.mean() <= MAX_MEAN_WEIGHT)
    is_even = is_moderate and len(growth) / growth.mean() >= MIN_FINISHING
    return 1.0 if is_even else max(float(growth.mean()), float(np.sqrt(growth.max())), 1.0)


def from_curvature(curvature: float, scale: float) -> float:
    """Return ``scale / curvature`` to six significant digits.

    The rounding removes differences from the order of summation, so that any number of processes chooses exactly the
    same step size.

    Examples
    --------
    >>> from_curvature(3.0, 1.0)
    0.333333
    """
    return float(f"{scale / curvature:.6g}")
