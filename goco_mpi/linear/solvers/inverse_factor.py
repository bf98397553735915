"""The inverse W of a matrix's Cholesky factor, and the inverse W' W of the matrix, in all threads."""

from collections.abc import Callable

import numpy as np

from goco_mpi.compute import threads, vectors
from goco_mpi.compute.vectors import Array

PANEL = 96
"""Rows or columns of a matrix in one task."""
MIN_HALF = 32


def inverse_factor(matrix: Array) -> Array:
    """Return the inverse of the lower Cholesky factor. Only the lower triangle of the matrix is read.

    Raises
    ------
    numpy.linalg.LinAlgError
        If the matrix is not positive definite.

    Examples
    --------
    >>> inverse_factor(np.diag([4.0, 16.0])).diagonal().tolist()
    [0.5, 0.25]
    """
    out = vectors.zeros(matrix.size).reshape(matrix.shape)
    _invert(matrix, out)
    return out


def _invert(matrix: Array, out: Array) -> None:
    """Write the factor into an array of zeros, half by half. The products leave out the zeros of triangles."""
    half = len(matrix) // 2
    if half < MIN_HALF:
        out[...] = np.linalg.inv(np.linalg.cholesky(matrix).T).T
        return
    first, second, n_rest = out[:half, :half], out[half:, half:], len(matrix) - half
    _invert(matrix[:half, :half], first)
    beside, spare = np.empty((half, n_rest)), vectors.zeros(n_rest * n_rest)
    _in_panels(half, lambda a, b: np.matmul(first[a:b, :b], matrix[half:, :b].T, out=beside[a:b]))
    rest = spare.reshape(n_rest, n_rest)

    def subtract(a: int, b: int) -> None:
        np.matmul(beside[:, a:b].T, beside[:, :b], out=rest[a:b, :b])
        np.subtract(matrix[half + a : half + b, half : half + b], rest[a:b, :b], out=rest[a:b, :b])

    _in_panels(n_rest, subtract)
    _invert(rest, second)
    moved = spare[: beside.size].reshape(beside.shape)
    _in_panels(half, lambda a, b: np.matmul(-first[a:, a:b].T, beside[a:], out=moved[a:b]))
    _in_panels(n_rest, lambda a, b: np.matmul(second[a:b, :b], moved[:, :b].T, out=out[half + a : half + b, :half]))


def inverse_of(factor: Array) -> Array:
    """Return W' W for an inverse factor W. Leading zeros of its columns are skipped."""
    size = factor.shape[1]
    out = np.empty((size, size))

    def multiply(start: int, end: int) -> None:
        rows = factor if factor[:start, start:end].any() else factor[start:]
        panel = rows[:, start:end].T @ rows[:, :end]
        out[start:end, :end], out[:start, start:end] = panel, panel[:, :start].T

    _in_panels(size, multiply)
    return out


def _in_panels(length: int, function: Callable[[int, int], object]) -> None:
    threads.each(lambda start: function(start, min(start + PANEL, length)), range(0, length, PANEL))
