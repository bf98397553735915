"""The covariance of the rows of all ranks and its eigenvectors, in threads and without a copy of the rows."""

from __future__ import annotations

import warnings
from functools import cache

import numpy as np
from sklearn.exceptions import ConvergenceWarning

from goco_mpi.core import threads, vectors
from goco_mpi.core.eigenvectors import MAX_BLOCKS, LeadingEigenvectors, all_eigenvectors
from goco_mpi.core.objectives.gram import gram
from goco_mpi.core.objectives.matrix import Matrix
from goco_mpi.core.standby.terms import SparseTerm
from goco_mpi.core.vectors import Array
from goco_mpi.errors import ArgumentError, RunError
from goco_mpi.estimators.column_moments import column_moments, without_duplicates
from goco_mpi.estimators.fit_input import FitInput

MIN_WIDE, MAX_WHOLE = 1024, 32_768
"""Numbers of features up to which the whole covariance is always computed, and at all."""
PRODUCTS_PER_SEARCH = 40
"""Products of the rows with a block that a search usually takes."""
MAX_SUMS = 1000
MIN_RESOLVED = 1e-11
"""Eigenvalue, relative to the largest one, that products still resolve."""


class Covariance:
    """The sample covariance. Collective, as are its methods.

    Attributes
    ----------
    n_rows, n_features : int
    means : ndarray of shape (n_features,)
    trace : float
    """

    def __init__(self, data: FitInput) -> None:
        self._data = rows = data.changed(without_duplicates)
        found = column_moments(rows, allow_nan=False)
        self.n_rows, self.n_features = round(data.total(lambda rows: rows.n_rows)[0]), len(found.means)
        if self.n_rows < 2:
            raise ArgumentError("X must have at least 2 rows for a variance. Got 1 sample.")
        self._weight, self._correction = float(found.weights[0]), self.n_rows / (self.n_rows - 1)
        self.means, self._offsets = found.means, found.offsets
        self.trace = self._correction * float(found.variances.sum())
        self._matrix = cache(lambda piece: Matrix(rows.piece(piece).features, shift=found.shift))

    def eigenvectors(self, n_wanted: int, n_spare: int, tolerance: float) -> tuple[Array, Array]:
        """Return at least ``n_wanted`` of the largest eigenvalues, and their vectors as rows."""
        size, width = self.n_features, min(n_wanted + n_spare, self.n_rows)
        pays = PRODUCTS_PER_SEARCH * width <= size or 4 * self.n_rows <= size or size > 8 * MIN_WIDE
        with threads.single_blas():
            if size > MIN_WIDE and MAX_BLOCKS * width <= size and pays:
                return self._search(n_wanted, width, tolerance)
            if size > MAX_WHOLE:
                raise ArgumentError(f"n_components must be far below the {size} features. Got {n_wanted}.")
            products = self._data.sums(self._gram, copy=False) / self._weight
            return all_eigenvectors(self._correction * (products - np.outer(self._offsets, self._offsets)))

    def _gram(self, piece: int) -> Array:
        weights = self._data.piece(piece).weights
        return gram(self._matrix(piece), np.arange(self.n_features), np.arange(len(weights)), weights)

    def _search(self, n_wanted: int, width: int, tolerance: float) -> tuple[Array, Array]:
        search = LeadingEigenvectors(self.n_features, n_wanted, width, tolerance)
        for _ in range(MAX_SUMS):
            self._agree(search)
            if search.is_done:
                break
            search.take_product(self._times(search.block))
        values = search.values[:n_wanted]
        if not search.is_done:
            warnings.warn(
                f"fit did not converge in {MAX_SUMS} iterations. Raise tol.", ConvergenceWarning, stacklevel=5
            )
        elif (is_lost := values[: self.n_rows - 1] < MIN_RESOLVED * values[0]).any():
            warnings.warn(
                f"Only {is_lost.argmax()} components are larger than the rounding errors of the first one. Scale the "
                "features, or lower n_components.",
                ConvergenceWarning,
                stacklevel=5,
            )
        return values, search.vectors.T[:n_wanted]

    def _agree(self, search: LeadingEigenvectors) -> None:
        """Continue with the block of one rank. Other processors may round differently, and find other directions."""
        if self._data.sums.holders.n_ranks > 1:
            nothing = SparseTerm(np.empty(0, np.intp), np.empty(0), search.block.size + 1)
            total = self._data.sums(lambda piece: nothing if piece else np.append(search.block, search.is_done), False)
            search.block, search.is_done = total[:-1].reshape(search.block.shape), bool(total[-1])

    def _times(self, block: Array) -> Array:
        sums, checksum = self._data.sums, vectors.checksum(block.reshape(-1))
        centre, factor = vectors.total(np.matmul, self._offsets, block), self._correction / self._weight

        def weigh(outputs: Array, weights: Array) -> None:
            outputs -= centre
            outputs *= factor * weights[:, None]

        def term(piece: int) -> Array:
            matrix, out = self._matrix(piece), vectors.zeros(block.size + 1)
            outputs = matrix.times(block[matrix.columns])
            vectors.each(weigh, outputs, self._data.piece(piece).weights)
            out[:-1].reshape(block.shape)[matrix.columns], out[-1] = matrix.pull_back(outputs)[0], checksum
            return out

        total = sums(term, copy=False)
        if total[-1] != checksum * sums.holders.n_pieces:
            error = RunError("The ranks round differently, and have found other directions. Use nodes of one kind.")
            sums.end_job(error)
            raise error
        return total[:-1].reshape(block.shape)
