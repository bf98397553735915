"""The penalty on the coefficients of a model."""

from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import vectors
from goco_mpi.compute.vectors import Array


@dataclass(frozen=True, eq=False)
class Penalty:
    """The penalty sum_j (l2_j / 2) x_j^2 + l1_j |x_j|, and the condition that some x_j are not negative.

    Attributes
    ----------
    l2 : ndarray of shape (n_params,)
    l1, positive : ndarray like ``l2``
        Both are None if the penalty is smooth.
    """

    l2: Array
    l1: Array | None = None
    positive: NDArray[np.bool_] | None = None

    @property
    def is_smooth(self) -> bool:
        """Whether there is only the L2 part."""
        return self.l1 is None

    def is_free(self, place: int) -> bool:
        """Return whether a parameter has neither a penalty nor a bound."""
        return not any(part is not None and part[place] for part in (self.l2, self.l1, self.positive))

    def value(self, params: Array) -> float:
        """Return the penalty."""
        value = 0.5 * float(vectors.total(lambda l2, x: np.einsum("i,i,i", l2, x, x), self.l2, params))
        if self.l1 is not None:
            value += float(vectors.total(lambda l1, x: np.einsum("i,i", l1, np.abs(x)), self.l1, params))
        return value

    def gradient(self, params: Array, weight: float, out: Array) -> Array:
        """Return ``weight`` times the gradient of the L2 part, in ``out``."""
        return vectors.mapped(lambda l2, x: x * (l2 * weight), self.l2, params, out=out)

    def plus_gradient(self, params: Array, gradient: Array) -> Array:
        """Return the gradient of the loss plus that of the L2 part."""
        return vectors.mapped(lambda l2, x, g: l2 * x + g, self.l2, params, gradient)

    def scaled(self, factors: Array) -> Penalty:
        """Return the penalty on the parameters times these factors."""
        return Penalty(self.l2 * factors**2, None if self.l1 is None else self.l1 * factors, self.positive)

    def of_columns(self, columns: Any, n_outputs: int) -> Penalty:
        """Return the penalty on the coefficients of some columns."""
        parts: list[Any] = [self.l2] if self.is_smooth else [self.l2, self.l1, self.positive]
        return Penalty(*(part.reshape(-1, n_outputs)[columns].ravel() for part in parts))
