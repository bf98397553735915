"""Give a bin without training rows the coefficients of the nearest bin with rows, also in its pairs.

Each category has two *coordinates*: its positions in the two columns of a pair, or in its own column and a constant.
That of a bin counts from 0. That of a word or a gap is negative, as these have no neighbours.
"""

import itertools
from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array


def nearest_filled(has_rows: NDArray[np.bool_]) -> NDArray[np.intp]:
    """Return for each bin the nearest one with rows, and of two the lower one.

    Examples
    --------
    >>> nearest_filled(np.array([False, True, False, True])).tolist()
    [1, 1, 1, 3]
    """
    filled = np.flatnonzero(has_rows)
    return filled[np.searchsorted((filled[:-1] + filled[1:]) / 2, np.arange(len(has_rows)))]


def nearest_features(coordinates: NDArray[np.int32], starts: Sequence[int], sizes: Array) -> NDArray[np.intp] | None:
    """Return for each feature the one whose coefficient it gets; None if each keeps its own.

    Examples
    --------
    A pair of two bins and two words, whose second bin has no rows:

    >>> nearest_features(np.array([[0, 0, 1, 1], [-1, -2, -1, -2]]), [0, 4], np.array([5, 3, 0, 0])).tolist()
    [0, 1, 0, 1]
    """
    found = np.arange(len(sizes))
    for column in itertools.starmap(slice, itertools.pairwise(starts)):
        own = coordinates[:, column]
        moved = own.copy()
        for axis in moved:
            is_bin = axis >= 0
            if (has_rows := np.bincount(axis[is_bin], sizes[column][is_bin]) > 0.0).any():
                axis[is_bin] = nearest_filled(has_rows)[axis[is_bin]]
        if len(places := np.flatnonzero((moved != own).any(axis=0))):
            features = dict(zip(zip(*own.tolist(), strict=True), range(column.start, column.stop), strict=True))
            for place in places.tolist():  # a combination that no row has adds nothing
                found[column.start + place] = features.get(tuple(moved[:, place].tolist()), column.start + place)
    return None if np.array_equal(found, np.arange(len(sizes))) else found
