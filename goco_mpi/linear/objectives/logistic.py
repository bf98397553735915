"""Logistic regression with two classes."""

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives.base import Objective
from goco_mpi.linear.scores import predicted_classes

MAX_EXPONENT = 700.0
"""Exponents are limited to this value, for which exp does not overflow yet."""


def expit(outputs: Array, out: Array | None = None) -> Array:
    """Return 1 / (1 + exp(-outputs)), to a few units in the last place.

    This replaces the function of `scipy.special`, whose import takes as long as that of everything else a rank needs.

    Examples
    --------
    >>> expit(np.array([-1e90, 0.0, 1e90])).round(12)
    array([0. , 0.5, 1. ])
    """
    out = np.negative(outputs, out=out)
    np.minimum(out, MAX_EXPONENT, out=out)
    np.exp(out, out=out)
    out += 1.0
    return np.reciprocal(out, out=out)


class Logistic(Objective):
    """Logistic regression: loss = log(1 + exp(-target row . x)), with targets -1 and 1."""

    name = "logistic"

    def residuals(self, outputs: Array, targets: Array, losses: Array | None) -> None:
        """See `Objective`."""
        np.multiply(outputs, targets, out=outputs)
        np.negative(outputs, out=outputs)
        if losses is not None:
            np.logaddexp(0.0, outputs, out=losses)
        expit(outputs, out=outputs)
        np.multiply(outputs, targets, out=outputs)
        np.negative(outputs, out=outputs)

    def curvatures(self, outputs: Array, targets: Array) -> Array:
        """See `Objective`."""
        odds = np.exp(-np.abs(outputs))
        return np.asarray(odds / (1.0 + odds) ** 2)

    def _scores(self, outputs: Array, targets: Array) -> Array | None:
        return np.asarray(predicted_classes(outputs) == (targets > 0.0), dtype=np.float64)
