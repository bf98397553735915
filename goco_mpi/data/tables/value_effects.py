"""Estimate how much the rare values of a category tell about the target, from pairs of rows that share a value.

The correlation of the targets within such pairs is the part of their variance that these values could explain.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Iterable

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.data.tables.cells import Words
from goco_mpi.data.tables.table_rows import TableRows

MOST_ROWS = 10
"""Rows of a block up to which a value counts as rare."""
STANDARD_ERRORS = 2.0
RESOLUTION = 1e-10
"""Variance, relative to the mean square, that may be a rounding error."""


def pair_sums(rows: TableRows) -> Array:
    """Return the sums of a block, shape (n_categorical + 1, 3).

    A column has the number of its pairs, and the sums of their mean targets and of their products. The last row has the
    same for each row with itself. A class of words stands for a random number.
    """
    targets = rows.targets.values
    if isinstance(targets, Words):
        targets = np.array([zlib.crc32(word.encode()) for word in targets.words.to_pylist()], float)[targets.codes]
    found = []
    with np.errstate(all="ignore"):
        for codes, _ in rows.categories:
            counts, sums, squares = (np.bincount(codes, own) for own in (None, targets, targets**2))
            others, is_rare = counts - 1, counts <= MOST_ROWS
            found.append(np.array([counts * others, sums * others, sums**2 - squares]) @ is_rare / 2)
        return np.array([*found, [len(targets), targets.sum(), targets @ targets]])


def largest_effects(blocks: Iterable[Array]) -> list[float]:
    """Return for each categorical column an upper bound of that part, given the `pair_sums` of some blocks."""
    with np.errstate(all="ignore"):
        *columns, (n_rows, total, squares) = np.sum(list(blocks), axis=0)
        mean, variance = total / n_rows, squares / n_rows - (total / n_rows) ** 2
        is_known = variance > RESOLUTION * squares / n_rows
        return [
            ((products - 2.0 * mean * sums) / n + mean**2) / variance + STANDARD_ERRORS / math.sqrt(n)
            if n and is_known
            else math.inf
            for n, sums, products in columns
        ]
