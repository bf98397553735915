"""Ranges of one-hot columns, in which every row has a single 1, as for the values of a category.

Adding a number to all coefficients of such a range, and subtracting it from the intercept, changes no output. Only the
penalty has curvature in that direction, and a diagonal preconditioner overestimates it by far. The best number is
known, however. A solver therefore keeps its points *balanced*, which can save more than half of its steps.
"""

from dataclasses import dataclass
from functools import partial

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.pieces.slices import Slices
from goco_mpi.pieces.sums import Sums

Ranges = NDArray[np.intp]
"""The first column and the end of each range, shape (n_ranges, 2)."""

MAX_TAG = 1 << 20
"""Bound of the tag of a row, a random whole number. The sum of these is exact in float64 for 8 billion rows."""


def ranges_with_all_rows(counts: Array, tags: Array) -> Ranges:
    """Return separate ranges of several columns that are one-hot, if all their entries are 0 or 1.

    Parameters
    ----------
    counts, tags : ndarray of shape (n_columns,)
        The number of entries in each column, which is above 0, and their sum with a random tag of each row as its
        factor. The last column must be 1. A range that lacks a row practically never has both of its sums.

    Examples
    --------
    Three rows have the tags 1, 10 and 100. Columns 0 and 1 have three entries, too, but two are of the same row.

    >>> ranges_with_all_rows(np.array([2, 1, 1, 2, 3]), np.array([101, 100, 10, 101, 111])).tolist()
    [[2, 4]]
    """
    counts_before, tags_before = map(_sums_before, (counts, tags))
    n_rows, all_tags, last = round(counts[-1]), round(tags[-1]), len(counts) - 1
    found, first, length = [], 0, 1
    while first < last:  # a range mostly begins at the end of another one, so that few columns are tried
        own = slice(first, min(first + length, last))
        ends = np.minimum(np.searchsorted(counts_before, counts_before[own] + n_rows), last)
        has_all = (counts_before[ends] - counts_before[own] == n_rows) & (
            tags_before[ends] - tags_before[own] == all_tags
        )
        if not has_all.any():
            first, length = own.stop, min(16 * length, vectors.PART_LENGTH)
            continue
        start, first, length = first + int(has_all.argmax()), int(ends[has_all.argmax()]), 1
        if first - start > 1:
            found.append((start, first))
    return np.array(found, np.intp).reshape(-1, 2)


def _sums_before(numbers: Array) -> NDArray[np.int64]:
    """Return for each of some whole numbers the sum of those before it."""
    sums = np.zeros(len(numbers), np.int64)
    vectors.mapped(lambda own: np.rint(own).astype(np.int64), numbers[:-1], out=sums[1:])
    return sums.cumsum(out=sums)


@dataclass(frozen=True, eq=False)
class Balance:
    """The one-hot ranges of a point whose last column is the intercept.

    Attributes
    ----------
    ranges : Ranges
    penalties : ndarray of shape (n_ranges, n_outputs)
        The sum of the L2 penalties in each range, which is above 0.
    """

    ranges: Ranges
    penalties: Array

    @classmethod
    def of(cls, ranges: Ranges, l2: Array) -> Balance | None:
        """Return the balance of those ranges that have a penalty in the table ``l2``; None if there are none."""
        penalties = np.array([l2[first:end].sum(axis=0) for first, end in ranges]).reshape(-1, l2.shape[1])
        has_penalty = (penalties > 0.0).all(axis=1)
        return cls(ranges[has_penalty], penalties[has_penalty]) if has_penalty.any() else None

    def apply(self, vector: Array, l2: Array, slices: Slices) -> Sums[None]:
        """Change a local vector into the one with the same outputs and the smallest penalty."""
        table, factors = (one.reshape(-1, self.penalties.shape[1]) for one in (vector, l2))
        own, common = slices.parts_of(self.ranges)
        sums = np.zeros_like(self.penalties)
        for number, part in [*own, *(() if slices.part else common)]:
            sums[number] += vectors.total(partial(np.einsum, "ik,ik->k"), factors[part], table[part])
        sums = (yield from slices.summed(sums.reshape(-1))).reshape(sums.shape)
        means = yield from slices.agreed(sums / self.penalties)
        for number, part in [*own, *common]:
            vectors.each(partial(_subtract, means[number]), table[part])
        table[slices.dots] = 0.0
        table[-1] += means.sum(axis=0)


def _subtract(numbers: Array, table: Array) -> None:
    table -= numbers
