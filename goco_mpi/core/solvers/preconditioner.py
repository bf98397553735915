"""An approximate Hessian P whose inverse is cheap to apply: exact for the *head* columns, diagonal for the others.

    P^-1 = W' W + E D^-1 E'

W is the inverse of a factor of the head's Hessian. E centres the other columns by moving the intercept, and D is the
diagonal of their Hessian after that. With several classes each class has its own W, or all have one together.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core import threads, vectors
from goco_mpi.core.objectives.fused import sweep
from goco_mpi.core.vectors import Array

PANEL = 128
"""Rows of a matrix in one task."""


@dataclass(frozen=True, eq=False)
class Preconditioner:
    """The matrix P, for points in terms of `goco_mpi.core.solvers.columns.Columns`.

    Attributes
    ----------
    diagonal : ndarray of shape (n_columns, n_outputs)
        The diagonal of the Hessian, with the penalty.
    head : ndarray of int
    factors : list of ndarray
        W of each output, or one for all. It has fewer rows than columns if columns depend on each other.
    inverses, means : ndarray like ``diagonal``, or None if the head has all columns
        1 / D, and the means by which E centres. The first are 0 in the head.
    """

    diagonal: Array
    head: NDArray[np.intp]
    factors: list[Array]
    inverses: Array | None = None
    means: Array | None = None

    @property
    def is_whole(self) -> bool:
        """Whether P has all entries of the Hessian."""
        return self.inverses is None and len(self.factors) == 1

    def solve(self, vector: Array) -> Array:
        """Return P^-1 times a vector."""
        table: Array = vector.reshape(self.diagonal.shape)
        out, moved = vectors.empty(*table.shape[::-1]), np.zeros(table.shape[1])
        for k, (own, means, inverses) in enumerate(self._of_tail(table)):
            centred = [(1.0, inverses, own), (-own[-1], inverses, means)]
            (moved[k],) = sweep((out[k], centred), totals=[(1.0, means, out[k])])
        out = out.T
        solved = [
            threads.added(lambda panel, own=own: (panel @ own) @ panel, _panels(factor))  # type: ignore[misc]
            for factor, own in zip(self.factors, self._of_head(table), strict=True)
        ]
        out[self.head] = np.array(solved).T.reshape(-1, table.shape[1])
        out[-1] -= moved
        return _centred(out).reshape(-1)

    def squared_norm(self, vector: Array) -> float:
        """Return v' P^-1 v. For a gradient that is the squared Newton decrement."""
        table: Array = vector.reshape(self.diagonal.shape)
        total = 0.0
        for own, means, inverses in self._of_tail(table):
            square = [(1.0, own, own), (-2.0 * own[-1], own, means), (own[-1] ** 2, means, means)]
            total += sweep(totals=[(*one, inverses) for one in square]).sum()
        for factor, own in zip(self.factors, self._of_head(table), strict=True):
            total += threads.added(lambda panel, own=own: np.square(panel @ own).sum(), _panels(factor))  # type: ignore[misc]
        return float(total)

    def _of_tail(self, table: Array) -> Iterator[tuple[Array, ...]]:
        """Yield the vector, the means and the inverses of each output, unless the head has all columns."""
        if self.inverses is not None and self.means is not None:
            for k in range(table.shape[1]):
                yield tuple(np.ascontiguousarray(one[:, k]) for one in (table, self.means, self.inverses))

    def _of_head(self, table: Array) -> Array:
        return np.ascontiguousarray(table[self.head].reshape(-1, len(self.factors)).T)


def _centred(table: Array) -> Array:
    """Return a step without the mean of all classes, which changes no probability.

    The mean of a gradient is only a rounding error. Its removal would pass that on to a class without curvature.
    """
    if table.shape[1] == 1:
        return table
    return vectors.mapped(lambda part: part - part.mean(axis=1, keepdims=True), table)


def _panels(matrix: Array) -> list[Array]:
    return [matrix[part] for part in threads.parts(len(matrix), matrix.nbytes)]


def inverse_factor(matrix: Array) -> Array:
    """Return the inverse of the lower Cholesky factor, in all threads.

    Raises
    ------
    numpy.linalg.LinAlgError
        If the matrix is not positive definite.

    Examples
    --------
    >>> inverse_factor(np.diag([4.0, 16.0])).diagonal().tolist()
    [0.5, 0.25]
    """
    half = len(matrix) // 2
    if half < 32:
        return np.asarray(np.linalg.inv(np.linalg.cholesky(matrix).T).T, dtype=np.float64)
    result = np.zeros(matrix.shape)
    result[:half, :half] = first = inverse_factor(matrix[:half, :half])
    beside = _lower_times(first, matrix[:half, half:])
    result[half:, half:] = second = inverse_factor(matrix[half:, half:] - _product(beside.T, beside))
    np.negative(_lower_times(second, _product(beside.T, first)), out=result[half:, :half])
    return result


def _lower_times(lower: Array, right: Array) -> Array:
    return _product(lower, right, is_lower=True)


def _product(left: Array, right: Array, is_lower: bool = False) -> Array:
    out = np.empty((len(left), right.shape[1]))

    def multiply(start: int) -> None:
        rows, inner = slice(start, start + PANEL), slice(start + PANEL if is_lower else None)
        np.matmul(left[rows, inner], right[inner], out=out[rows])

    threads.each(multiply, range(0, len(left), PANEL))
    return out
