"""Least squares regression."""

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives.base import Objective


class LeastSquares(Objective):
    """Least squares: loss = (row . x - target)^2 / 2."""

    name = "least_squares"
    is_regression = True
    quadratic = True
    deviance_power = 0.0
    score_name = "R2"

    def residuals(self, outputs: Array, targets: Array, losses: Array | None) -> None:
        """See `Objective`."""
        np.subtract(outputs, targets, out=outputs)
        if losses is not None:
            np.multiply(outputs, outputs, out=losses)
            losses *= 0.5

    def curvatures(self, outputs: Array, targets: Array) -> Array:
        """See `Objective`."""
        return np.ones_like(outputs)
