"""Samples in memory."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

Array = NDArray[np.float64]


@dataclass(frozen=True, eq=False)
class Dataset:
    """Features and targets of samples, one row per sample.

    Attributes
    ----------
    features : ndarray or csr_array of float64 or float32, shape (n_samples, n_features)
    targets : ndarray of float64, shape (n_samples,)
    weights : ndarray of shape (n_samples,) or None
        Their mean over all training rows is 1.
    """

    features: Any
    targets: Array
    weights: Array | None = None

    @property
    def n_samples(self) -> int:
        """Number of rows."""
        return int(self.features.shape[0])

    @property
    def n_features(self) -> int:
        """Number of columns."""
        return int(self.features.shape[1])

    def weighted(self, factors: Array) -> Array:
        """Return one factor for each row times its weight."""
        return factors if self.weights is None else factors * self.weights

    def rows(self, index: NDArray[np.intp]) -> Dataset:
        """Return a copy of some rows."""
        return Dataset(self.features[index], self.targets[index], None if self.weights is None else self.weights[index])
