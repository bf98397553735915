"""Divide rows into ranges of their time, or of a hash of their group. Test rows and folds are such ranges."""

import math
from collections.abc import Callable, Sequence

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.paths.folds import hashed
from goco_mpi.pieces.sums import Sum, Sums

Places = NDArray[np.uint64]

BITS, MIN_BINS = 4, 256
"""Each sum decides so many bits of the cuts. It divides all bins until there are so many with rows."""


def places_of(keys: Array, by: str, seed: int) -> Places:
    """Return whole numbers in the order of the ``'time'``, or in a random order of the ``'groups'``."""
    bits, sign = (keys + 0.0).view(np.uint64), np.uint64(1 << 63)
    return np.where(bits & sign, ~bits, bits | sign) if by == "time" else hashed(bits, seed)


def cuts_at(fractions: Sequence[float], sorted_places: Callable[[int], Places]) -> Sums[Places]:
    """Return the places below which about these fractions of the rows of all pieces are.

    Rows of one place stay together, and no range is empty. With too few different places there are fewer cuts. All
    numbers are whole, so that all ranks get the same cuts.
    """

    def histogram(edges: Places) -> Sum:
        def term(piece: int) -> Array:
            own = sorted_places(piece)
            return np.diff(np.searchsorted(own, edges), append=len(own)).astype(np.float64)

        return Sum("fold keys", term, 0.01)

    def wanted(sizes: NDArray[np.int64]) -> Array:
        return np.asarray(np.multiply(fractions, sizes.sum()))

    edges = divided = np.zeros(1, np.uint64)
    for shift in range(64 - BITS, -1, -BITS):
        edges = np.union1d(edges, divided[:, None] + (np.arange(1 << BITS, dtype=np.uint64) << np.uint64(shift)))
        sizes = (yield histogram(edges)).round().astype(np.int64)
        edges, sizes = edges[sizes > 0], sizes[sizes > 0]
        are_few = len(edges) < MIN_BINS + len(fractions)
        divided = edges if are_few else edges[np.searchsorted(sizes.cumsum(), wanted(sizes))]
    if len(edges) <= len(fractions):
        return edges[1:]
    widest = np.diff([0.0, *fractions, 1.0]).max()
    while sizes.max() > (most := math.ceil(widest * sizes.sum())):  # a huge group fills only one range
        sizes = np.minimum(sizes, most)
    nearest, numbers = np.searchsorted(sizes.cumsum() - sizes / 2, wanted(sizes)), np.arange(len(fractions))
    return np.asarray(edges[np.maximum.accumulate(np.clip(nearest - numbers, 1, len(edges) - len(numbers))) + numbers])
