"""The weighted products of some columns with each other, from which Hessians are made."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core import threads
from goco_mpi.core.abandoning import optional
from goco_mpi.core.objectives import kernels
from goco_mpi.core.objectives.features import Array
from goco_mpi.core.objectives.matrix import CACHED_BYTES, Matrix, raised

Index = NDArray[np.intp]

MATRIX_SPEED = 30
"""Products per second in a product of dense matrices, relative to single ones in a pass over rows."""
MIN_BLOCK_ROWS = 512
MIN_MEMORY_FOR_RESULTS = 1 << 25
"""Bytes that the matrices of all tasks may take, however small the rows are."""


def row_cost(n_entries: float, size: int) -> float:
    """Return the work for a row with so many entries in the ``size`` columns, in entries of a pass over rows."""
    return min(float(n_entries) ** 2, size * (4.0 + size / MATRIX_SPEED))


def gram(matrix: Matrix, columns: Index, rows: Index, weights: Array, single: bool = False) -> Array:
    """Return X' diag(weights) X, where X has some rows and columns of a matrix.

    Parameters
    ----------
    matrix : Matrix
    columns : ndarray of int
        Ascending, and at most 65,535. The intercept has the number ``matrix.n_features``.
    rows : ndarray of int
    weights : ndarray like ``rows``
        Not negative.
    single : bool
        Whether dense products may be taken in single precision.
    """
    x, size = matrix.features, len(columns)
    stored = columns[columns < matrix.n_features]
    shift = np.zeros(size)
    if matrix.shift is not None:
        shift[: len(stored)] = matrix.shift[stored]
    cost, dtype = row_cost(np.inf, size), np.float32 if single else np.float64

    def of_dense(task: slice) -> Array:
        length = max(MIN_BLOCK_ROWS, CACHED_BYTES // (8 * size))
        out, product = np.zeros((size, size)), np.empty((size, size), dtype)
        room = np.empty((min(length, task.stop - task.start), size), dtype)
        for start in range(task.start, task.stop, length):
            part = slice(start, min(start + length, task.stop))
            own = x[part] if len(rows) == matrix.n_rows else x[rows[part]]
            own = own if len(stored) == matrix.n_features else own[:, stored]
            own = own if matrix.is_dense else own.toarray()
            block, roots = room[: len(own)], np.sqrt(weights[part, None])
            np.multiply(own if matrix.shift is None else own - shift[: len(stored)], roots, out=block[:, : len(stored)])
            block[:, len(stored) :] = roots
            out += np.matmul(block.T, block, out=product)
        return out

    def of_sparse(task: slice) -> Array:
        out = np.zeros((size, size))
        arrays = x.data, x.indices, x.indptr, slots, rows[task], weights[task], shift, out.reshape(-1)
        kernels.compiled.half_gram(arrays, size, len(stored) < size)
        return out

    is_sparse = False
    if matrix.is_plain_csr:
        slots = np.full(matrix.n_features, size, np.uint16)
        slots[stored] = np.arange(len(stored))
        some = slots[x.indices[:: 1 + x.nnz // 4099]] < size
        sparse_cost = row_cost(1.0 + some.sum() / max(len(some), 1) * x.nnz / matrix.n_rows, size)
        is_sparse, cost = sparse_cost < cost, sparse_cost
    n_by_memory = max(len(matrix.tasks(8 * size**2)), MIN_MEMORY_FOR_RESULTS // (16 * size**2))
    work = 8 * len(rows) * cost
    tasks = threads.parts(len(rows), work, max(2 * size**2, int(work / threads.DATA_PER_RESULT / n_by_memory)))
    total: Array = threads.added(optional(of_sparse if is_sparse else of_dense), tasks)
    return total + total.T if is_sparse else total


def row_norms(matrix: Matrix, factors: Array) -> Array:
    """Return the sum of the squares in each row, with a factor for each feature and the intercept."""
    out = np.empty(matrix.n_rows)

    def compute(task: slice) -> None:
        for rows in matrix.blocks(task):
            out[rows] = matrix.block_times(raised(matrix.block(rows), 2), factors[:, None])[:, 0]

    threads.each(compute, matrix.tasks())
    return out


def products_along(matrix: Matrix, columns: Index, directions: Array, weights: Array) -> Array:
    """Return X' diag(weights) Y above Y' diag(weights) Y, where X has some columns, and Y = X directions."""
    stored, (size, n) = columns[columns < matrix.n_features], directions.shape
    length = max(MIN_BLOCK_ROWS, min(matrix.block_length(4 * CACHED_BYTES), CACHED_BYTES // n))

    def compute(task: slice) -> Array:
        out = np.zeros((size + n, n))
        for start in range(task.start, task.stop, length):
            rows = slice(start, min(start + length, task.stop))
            block = matrix.block(rows) if len(stored) == matrix.n_features else matrix.block(rows)[:, stored]
            outputs = block @ directions[: len(stored)] + directions[len(stored) :].sum(axis=0)
            outputs[weights[rows] == 0.0] = 0.0
            weighted = outputs * weights[rows, None]
            out[: len(stored)] += block.T @ weighted
            out[len(stored) : size] += weighted.sum(axis=0)
            out[size:] += outputs.T @ weighted
        return out

    return np.asarray(threads.added(compute, matrix.tasks(8 * (size + n) * n)))
