"""The covariance of the rows of all ranks and its eigenvectors, in threads and without a copy of the rows."""

from functools import cache

import numpy as np

from goco_mpi.compute import vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.column_moments import Moments, column_moments, without_duplicates
from goco_mpi.estimators.fit_input import FitInput
from goco_mpi.linear.eigenvectors import MAX_BLOCKS, LeadingEigenvectors, all_eigenvectors
from goco_mpi.linear.objectives.gram import gram, symmetric
from goco_mpi.linear.objectives.matrix import Matrix
from goco_mpi.pieces.sums import Sum, Sums, agreed

MIN_WIDE, MAX_WHOLE = 1024, 32_768
"""Numbers of features up to which the whole covariance is always computed, and at all."""
PRODUCTS_PER_SEARCH = 40
"""Products of the rows with a block that a search usually takes."""
MAX_SUMS = 1000
MIN_RESOLVED = 1e-11
"""Eigenvalue, relative to the largest one, that products still resolve."""


def covariance_of(data: FitInput) -> Sums[RowCovariance]:
    """Return the covariance, after the sums for its means.

    Raises
    ------
    ArgumentError
        If there are too few rows, or values that are not finite.
    """
    rows = data.changed(without_duplicates)
    moments = yield from column_moments(rows, allow_nan=False)
    n_rows = round((yield data.sum("rows", lambda rows, _: rows.n_rows))[0])
    if n_rows < 2:
        raise ArgumentError("X must have at least 2 rows for a variance. Got 1 sample.")
    return RowCovariance(rows, moments, n_rows)


class RowCovariance:
    """The sample covariance.

    Attributes
    ----------
    n_rows, n_features : int
    means : ndarray of shape (n_features,)
    trace : float
    warning : str or None
        A doubt about the last `eigenvectors`.
    """

    def __init__(self, data: FitInput, moments: Moments, n_rows: int) -> None:
        self._data, self.n_rows, self.n_features = data, n_rows, len(moments.means)
        self._weight, self._correction = float(moments.weights[0]), n_rows / (n_rows - 1)
        self.means, self._offsets = moments.means, moments.offsets
        self.trace = self._correction * float(moments.variances.sum())
        self.warning: str | None = None
        self._matrix = cache(lambda piece: Matrix(data.piece(piece).features, shift=moments.shift))

    def eigenvectors(self, n_wanted: int, n_spare: int, tolerance: float) -> Sums[tuple[Array, Array]]:
        """Return at least ``n_wanted`` of the largest eigenvalues, and their vectors as rows."""
        size, width = self.n_features, min(n_wanted + n_spare, self.n_rows)
        pays = PRODUCTS_PER_SEARCH * width <= size or 4 * self.n_rows <= size or size > 8 * MIN_WIDE
        self.warning = None
        if size > MIN_WIDE and MAX_BLOCKS * width <= size and pays:
            return (yield from self._search(n_wanted, width, tolerance))
        if size > MAX_WHOLE:
            raise ArgumentError(f"n_components must be far below the {size} features. Got {n_wanted}.")
        products = symmetric((yield Sum("covariance", self._gram)) / self._weight, size)
        return all_eigenvectors(self._correction * (products - np.outer(self._offsets, self._offsets)))

    def _gram(self, piece: int) -> Array:
        weights = self._data.piece(piece).weights
        return gram(self._matrix(piece), np.arange(self.n_features), np.arange(len(weights)), weights)

    def _search(self, n_wanted: int, width: int, tolerance: float) -> Sums[tuple[Array, Array]]:
        search = LeadingEigenvectors(self.n_features, n_wanted, width, tolerance)
        search.block = yield from agreed(search.block)
        for _ in range(MAX_SUMS):
            yield from search.take_product((yield self._product_with(search.block)))
            if search.is_done:
                break
        values = search.values[:n_wanted]
        if not search.is_done:
            self.warning = f"fit did not converge in {MAX_SUMS} iterations. Raise tol."
        elif (is_lost := values[: self.n_rows - 1] < MIN_RESOLVED * values[0]).any():
            self.warning = (
                f"Only {is_lost.argmax()} components are larger than the rounding errors of the first one. Scale the "
                "features, or lower n_components."
            )
        return values, search.vectors.T[:n_wanted]

    def _product_with(self, block: Array) -> Sum:
        centre, factor = vectors.total(np.matmul, self._offsets, block), self._correction / self._weight

        def weigh(outputs: Array, weights: Array) -> None:
            outputs -= centre
            outputs *= factor * weights[:, None]

        def term(piece: int) -> Array:
            matrix, out = self._matrix(piece), vectors.zeros(block.size).reshape(block.shape)
            outputs = matrix.times(block[matrix.columns])
            vectors.each(weigh, outputs, self._data.piece(piece).weights)
            out[matrix.columns] = matrix.pull_back(outputs)[0]
            return out

        return Sum("product", term)
