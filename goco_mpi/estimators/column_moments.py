"""The weighted mean and variance of each column over all ranks, from the solver's pass for column statistics."""

from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import scipy.sparse as sp

from goco_mpi.compute import threads, vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.fit_input import FitInput
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.objectives.features import view_of
from goco_mpi.linear.objectives.matrix import CACHED_BYTES, Matrix
from goco_mpi.linear.problem import MAX_SQUARE, column_sums
from goco_mpi.pieces.sums import Sums, agreed

MAX_PART_OF_MEAN = 0.8
"""Part of a column's mean square that its mean may explain. Otherwise a second sum is taken about that mean."""


@dataclass(frozen=True, eq=False)
class Moments:
    """Statistics of the values that are not NaN, each of shape (n_features,).

    Attributes
    ----------
    weights, variances : ndarray
    shift : ndarray or None
        The means of columns that are far from 0, and so nearly full. It is 0 for the others.
    offsets : ndarray
        The means of the shifted columns.
    """

    weights: Array
    variances: Array
    shift: Array | None
    offsets: Array

    @property
    def means(self) -> Array:
        """The mean of each column."""
        return self.offsets if self.shift is None else self.shift + self.offsets


def without_duplicates(rows: WeightedRows) -> WeightedRows:
    """Return rows that store each entry once, as squares need them. Only others are copied."""

    def has_duplicates(task: slice) -> bool:
        block = view_of(x, task)
        return not (block.has_canonical_format or block.sorted_indices().has_canonical_format)

    x = rows.features
    if not (sp.issparse(x) and any(threads.each(has_duplicates, Matrix(x).tasks()))):
        return rows
    x = x.copy()
    x.sum_duplicates()
    return replace(rows, features=x)


def column_moments(data: FitInput, allow_nan: bool, shift: Array | None = None) -> Sums[Moments]:
    """Measure rows `without_duplicates` in one or two sums.

    Raises
    ------
    ArgumentError
        If the rows have no weight, or values that are not finite.
    """
    weights, sums, squares = yield from agreed(
        (yield data.sum("moments", lambda rows, _: _sums(rows, shift, allow_nan)))
    )
    if np.isnan(squares).any():
        raise ArgumentError(f"X contains NaN in feature {np.isnan(squares).argmax()}. Fill in the missing values.")
    offsets, squares = sums / weights, squares / weights
    if (squares > MAX_SQUARE).any():
        raise ArgumentError(f"X contains infinity or exceeds 1e140 in feature {np.nanargmax(squares)}. Scale it.")
    if not weights.any() and not (yield data.sum("weight", lambda rows, _: rows.weights.sum())).any():
        raise ArgumentError("sample_weight must have a value above 0. Got only zeros.")
    is_far = offsets**2 > MAX_PART_OF_MEAN * squares
    if shift is None and is_far.any():
        return (yield from column_moments(data, allow_nan, np.where(is_far, offsets, 0.0)))
    return Moments(weights, np.maximum(squares - offsets**2, 0.0), shift, offsets)


def _sums(rows: WeightedRows, shift: Array | None, allow_nan: bool) -> Array:
    """Return the weighted sums of the powers 0, 1 and 2 of each shifted column."""
    weighted = WeightedRows(rows.features, rows.weights, rows.weights, shift=shift)
    matrix, out = weighted.matrix, np.zeros((3, rows.features.shape[1]))
    out[0] = vectors.total(np.sum, rows.weights)
    out[1:, matrix.columns] = column_sums(weighted)
    if not (allow_nan and np.isnan(out).any()):
        return out

    def of_task(task: slice) -> Any:
        blocks = matrix.blocks(task, CACHED_BYTES + out.nbytes)
        return sum(_sums_with_gaps(matrix.copied(block), rows.weights[block]) for block in blocks)

    return np.asarray(threads.added(of_task, matrix.tasks(out.nbytes)))


def _sums_with_gaps(block: Any, weights: Array) -> Array:
    if not sp.issparse(block):
        is_known = ~np.isnan(block) & (weights[:, None] > 0.0)
        values = np.where(is_known, block, 0.0)
        return np.array([weights @ is_known, weights @ values, weights @ values**2])
    of_entries, is_gap = np.repeat(weights, np.diff(block.indptr)), np.isnan(block.data)
    values = np.where(is_gap | (of_entries == 0.0), 0.0, block.data.astype(np.float64))
    out = np.array([np.bincount(block.indices, of_entries * v, block.shape[1]) for v in (is_gap, values, values**2)])
    return np.vstack([weights.cumsum()[-1] - out[0], out[1:]])  # added in the same order: 0 for a column of gaps
