"""The penalty on the coefficients of a model."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np

from goco_mpi.core import vectors
from goco_mpi.core.objectives.features import Array


@dataclass(frozen=True, eq=False)
class Penalty:
    """The penalty sum_j (l2_j / 2) x_j^2.

    Attributes
    ----------
    l2 : ndarray of shape (n_params,)
    """

    l2: Array

    def value(self, params: Array) -> float:
        """Return the penalty."""
        return 0.5 * float(vectors.total(lambda l2, x: np.einsum("i,i,i", l2, x, x), self.l2, params))

    def gradient(self, params: Array, weight: float, out: Array) -> Array:
        """Return ``weight`` times the gradient of the penalty, in ``out``."""
        return vectors.mapped(lambda l2, x: x * (l2 * weight), self.l2, params, out=out)

    def plus_gradient(self, params: Array, gradient: Array) -> Array:
        """Return the gradient of the loss plus that of the penalty."""
        return vectors.mapped(lambda l2, x, g: l2 * x + g, self.l2, params, gradient)

    def of_columns(self, columns: Any, n_outputs: int) -> Penalty:
        """Return the penalty on the coefficients of some columns."""
        return Penalty(self.l2.reshape(-1, n_outputs)[columns].ravel())
