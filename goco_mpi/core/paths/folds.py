"""Divide rows into those that a fit sees and those that score it. A row's number decides, whichever rank has it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core import checksums
from goco_mpi.core.vectors import Array

GOLDEN = 0x9E3779B97F4A7C15
"""2^64 divided by the golden ratio."""
SEED_STEP = 0xD1B54A32D192ED03


class Folds(Protocol):
    """Some divisions of the rows of all pieces."""

    @property
    def n_folds(self) -> int:
        """The number of divisions."""

    def counts(self, fold: int, rows: range) -> tuple[Array, Array]:
        """Return how often each of some rows is trained on in a fold, and how often it is scored."""


@dataclass(frozen=True)
class SpreadFolds:
    """Folds whose rows are spread evenly over the data. Neither a sorted table nor a periodic one misleads them.

    Row i has the place (i / golden ratio) mod 1, and a fold holds out an interval of these places.

    Attributes
    ----------
    n_folds : int
    held_out : float
        The part of the rows that is held out if there is only one fold.
    seed : int

    Examples
    --------
    >>> sum(SpreadFolds(3).counts(fold, range(6))[1] * fold for fold in range(3))
    array([0., 1., 0., 2., 1., 0.])
    """

    n_folds: int
    held_out: float = 0.2
    seed: int = 0

    def counts(self, fold: int, rows: range) -> tuple[Array, Array]:
        """See `Folds`."""
        numbers = np.arange(rows.start, rows.stop, dtype=np.uint64)
        places = (numbers * np.uint64(GOLDEN) + np.uint64(self.seed * SEED_STEP % 2**64)) >> np.uint64(32)
        if self.n_folds == 1:
            is_held = places < int(self.held_out * 2**32)
        else:
            is_held = (places * np.uint64(self.n_folds)) >> np.uint64(32) == fold
        return (~is_held).astype(np.float64), is_held.astype(np.float64)


@dataclass(frozen=True, eq=False, repr=False)
class ListedFolds:
    """Folds that list their rows, as the splitters of scikit-learn do.

    Attributes
    ----------
    splits : sequence of tuple
        For each fold the sorted numbers of the training rows, and those of the held-out ones.
    """

    splits: Sequence[tuple[NDArray[np.intp], NDArray[np.intp]]]

    def __repr__(self) -> str:
        """Return a text that differs for other folds."""
        lists = [numbers for both in self.splits for numbers in both]
        return f"{self.n_folds} folds of checksum {checksums.of_arrays(lists, list(map(len, lists))):x}"

    @property
    def n_folds(self) -> int:
        """See `Folds`."""
        return len(self.splits)

    def counts(self, fold: int, rows: range) -> tuple[Array, Array]:
        """See `Folds`."""

        def among(numbers: NDArray[np.intp]) -> Array:
            first, end = np.searchsorted(numbers, [rows.start, rows.stop])
            return np.bincount(numbers[first:end] - rows.start, minlength=len(rows)).astype(np.float64)

        return among(self.splits[fold][0]), among(self.splits[fold][1])
