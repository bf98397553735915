"""The weighted products of some columns with each other, from which Hessians are made."""

import functools
import math
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import kernels, threads, vectors
from goco_mpi.compute.threads import optional
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives.features import entries_of, sample_of
from goco_mpi.linear.objectives.matrix import CACHED_BYTES, Matrix, raised

Index = NDArray[np.intp]

MATRIX_SPEED = 30
"""Products per second in a product of dense matrices, relative to single ones in a pass over rows."""
SPARSE_ENTRY = 3.0
"""Time of a sparse entry in a gradient, relative to a dense one."""
MIN_BLOCK_ROWS, PANEL = 512, 128
SAMPLED_ENTRIES = 4099
MIN_MEMORY_FOR_RESULTS = 1 << 25
"""Bytes that the matrices of all tasks may take, however small the rows are."""
THREAD_RESULT_BYTES = 1 << 23
"""Bytes of these matrices for each thread, after which they are added up."""


def row_cost(n_entries: float, size: int) -> float:
    """Return the work for a row with so many entries in the ``size`` columns, in entries of a pass over rows."""
    return min(float(n_entries) ** 2, size * (4.0 + size / MATRIX_SPEED))


def product_passes(n_entries: float, size: int, n_outputs: int) -> float:
    """Return the time of one `gram` relative to a gradient on the same rows, within a factor of about two.

    Examples
    --------
    >>> round(product_passes(14, 124, 1)), round(product_passes(100, 101, 1))
    (5, 7)
    """
    per_entry = 1.0 if 2 * n_entries > size else SPARSE_ENTRY
    return row_cost(n_entries + 1.0, size) / (per_entry * max(n_entries, 1.0) * math.sqrt(n_outputs))


def gram(
    matrix: Matrix, columns: Index, rows: Index, weights: Array, single: bool = False, out: Array | None = None
) -> Array:
    """Return the `triangle` of X' diag(weights) X, where X has some rows and columns of a matrix.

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
    out : ndarray, optional
        Overwritten with the result.
    """
    x, size, n_entries = matrix.features, len(columns), len(columns) * (len(columns) + 1) // 2
    stored = columns[columns < matrix.n_features]
    shift = np.zeros(size)
    if matrix.shift is not None:
        shift[: len(stored)] = matrix.shift[stored]
    cost, dtype = row_cost(np.inf, size), np.float32 if single else np.float64

    def zeros(task: slice) -> Array:
        own = np.empty(n_entries) if out is None or task.start else out
        own.fill(0.0)
        return own

    def of_dense(task: slice) -> Array:
        length = max(MIN_BLOCK_ROWS, CACHED_BYTES // (8 * size))
        total = zeros(task)
        room = np.empty((min(length, task.stop - task.start), size), dtype)
        for start in range(task.start, task.stop, length):
            part = slice(start, min(start + length, task.stop))
            own = x[part] if len(rows) == matrix.n_rows else x[rows[part]]
            own = own if len(stored) == matrix.n_features else own[:, stored]
            own = own if matrix.is_dense else own.toarray()
            block, roots = room[: len(own)], np.sqrt(weights[part, None])
            np.multiply(own if matrix.shift is None else own - shift[: len(stored)], roots, out=block[:, : len(stored)])
            block[:, len(stored) :] = roots
            _add_products(block, total)
        return total

    def of_sparse(task: slice) -> Array:
        total = zeros(task)
        for part in matrix.blocks(task, 8 * CACHED_BYTES) if matrix.is_compact else [task]:
            own, numbers = x, rows[part]
            if matrix.is_compact:
                own, numbers = entries_of(x, numbers), np.arange(len(numbers))
            arrays = own.data, own.indices, own.indptr, slots, numbers, weights[part], shift, total
            kernels.compiled.sparse_gram(arrays, size, len(stored) < size)
        return total

    is_sparse = False
    if matrix.is_plain_csr:
        slots = _slots(stored.astype(np.intp).tobytes(), matrix.n_features, size)
        sample = sample_of(x, SAMPLED_ENTRIES)
        some = slots[sample.indices[:: 1 + sample.nnz // SAMPLED_ENTRIES]] < size
        sparse_cost = row_cost(1.0 + some.sum() / max(len(some), 1) * x.nnz / matrix.n_rows, size)
        is_sparse, cost = sparse_cost < cost, sparse_cost
    n_by_memory = max(len(matrix.tasks(2 * n_entries)), MIN_MEMORY_FOR_RESULTS // (16 * n_entries))
    work = 8 * len(rows) * cost
    if not is_sparse and size >= PANEL:  # BLAS is slow on few rows
        n_by_memory = min(n_by_memory, max(len(rows) // MIN_BLOCK_ROWS, 1))
    tasks = threads.parts(len(rows), work, max(2 * n_entries, int(work / threads.DATA_PER_RESULT / n_by_memory)))
    compute, per_thread = of_sparse if is_sparse else of_dense, 1 + THREAD_RESULT_BYTES // (8 * n_entries)
    return np.asarray(threads.added(optional(compute), tasks, not is_sparse, per_thread))


@functools.lru_cache(maxsize=1)
def _slots(stored: bytes, n_features: int, size: int) -> NDArray[np.uint16]:
    """Return the place of each feature among the stored columns, or ``size``. All pieces need the same."""
    columns, slots = np.frombuffer(stored, np.intp), np.full(n_features, size, np.uint16)
    slots[columns] = np.arange(len(columns))
    return slots


def _add_products(block: NDArray[Any], total: Array) -> None:
    """Add the `triangle` of block' block. With few rows, filling the whole square would take most of the time."""
    size = block.shape[1]
    height = PANEL if 4 * len(block) < size else max(size, 1)
    for first in range(0, size, height):
        end = min(first + height, size)
        product = np.matmul(block[:, first:end].T, block[:, :end])
        _add_triangle(product, total, first)


def _add_triangle(rows: NDArray[Any], total: Array, first: int) -> None:
    """Add some rows of a matrix, from the ``first`` on and without later columns, to its `triangle`."""
    end = first + len(rows)
    own = total[first * (first + 1) // 2 : end * (end + 1) // 2]
    if kernels.compiled is None:
        own += rows[np.tri(len(rows), end, first, np.bool_)]
    else:
        kernels.compiled.add_triangle((rows.reshape(-1), own), first, end)


@functools.lru_cache(maxsize=1)
def triangle(size: int) -> NDArray[np.bool_]:
    """Return the mask of the entries of a symmetric matrix that are stored and sent."""
    return np.tri(size, dtype=np.bool_)


def symmetric(entries: Array, size: int) -> Array:
    """Return the symmetric matrix with these entries in its `triangle`."""
    matrix = lower_matrix(entries, size)

    def mirror(first: int) -> None:
        own = slice(first, first + PANEL)
        matrix[:first, own] = matrix[own, :first].T
        matrix[own, own] += np.tril(matrix[own, own], -1).T

    threads.each(mirror, range(0, size, PANEL), calls_blas=False)
    return matrix


def lower_matrix(entries: Array, size: int) -> Array:
    """Return the matrix with these entries in its `triangle`, and zeros above it."""
    matrix = np.empty((size, size))
    if kernels.compiled is None:
        matrix[triangle(size)], matrix[~triangle(size)] = entries, 0.0
    else:
        kernels.compiled.spread_triangle((np.ascontiguousarray(entries, np.float64), matrix.reshape(-1)), size)
    return matrix


def packed_triangle(matrix: Array) -> Array:
    """Return the entries in the `triangle` of a square matrix."""
    entries = vectors.zeros(len(matrix) * (len(matrix) + 1) // 2)
    _add_triangle(matrix, entries, 0)
    return entries


def row_norms(matrix: Matrix, factors: Array) -> Array:
    """Return the sum of the squares in each row, with a factor for each feature and the intercept."""
    out = np.empty(matrix.n_rows)

    def compute(task: slice) -> None:
        for rows in matrix.blocks(task, 4 * CACHED_BYTES):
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
