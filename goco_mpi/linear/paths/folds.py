"""Divide rows into those that a fit sees and those that score it. A row's number decides, whichever rank has it.

The number modulo k could put one weekday into one fold, and a hash modulo k would leave folds empty with few groups.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import vectors
from goco_mpi.compute.random_streams import split_mix
from goco_mpi.compute.vectors import Array
from goco_mpi.linear import checksums
from goco_mpi.pieces.sums import Sum, Sums

GOLDEN = 0x9E3779B97F4A7C15
"""2^64 divided by the golden ratio."""
SEED_STEP = 0xD1B54A32D192ED03
FEW_HELD_OUT = 10
"""Expected number of held-out rows of a class below which chance may leave it without any."""

Parts = tuple[NDArray[Any], NDArray[Any]]
"""How often each row is trained on, and how often it is scored. They are booleans if that is 0 or 1."""

Places = NDArray[np.uint64]

BITS, MIN_BINS = 4, 256
"""Each sum decides so many bits of the cuts. It divides all bins until there are so many with rows."""


def hashed(numbers: NDArray[Any], seed: int) -> NDArray[np.uint64]:
    """Return a random number for each whole one."""
    return split_mix(numbers.astype(np.uint64), (seed + 1) * SEED_STEP % 2**64)


def uniform(bits: NDArray[np.uint64]) -> Array:
    """Return random bits as numbers above 0 and below 1."""
    return np.asarray(((bits >> np.uint64(12)) + 0.5) / 2.0**52)


class Folds(Protocol):
    """Some divisions of the rows of all pieces."""

    @property
    def n_folds(self) -> int:
        """The number of divisions."""

    def counts(self, fold: int, rows: range) -> Parts:
        """Return how often each of some rows is trained on in a fold, and how often it is scored."""


@dataclass(frozen=True)
class SpreadFolds:
    """Folds whose rows are spread evenly over the data. A sorted table does not mislead them.

    Row i has the place (i / golden ratio) mod 1, and a fold holds out an interval of these places. If a table repeats
    with a Fibonacci number of rows, such as 144 per day, a fold holds out the same few phases for many periods.

    Attributes
    ----------
    n_folds : int
    held_out : float
        The part of the rows that is held out if there is only one fold.
    seed : int

    Examples
    --------
    >>> sum(SpreadFolds(3).counts(fold, range(6))[1] * fold for fold in range(3))
    array([0, 1, 0, 2, 1, 0])
    """

    n_folds: int
    held_out: float = 0.2
    seed: int = 0

    def counts(self, fold: int, rows: range) -> Parts:
        """See `Folds`."""

        def fill(own: range, trained: NDArray[np.bool_], scored: NDArray[np.bool_]) -> None:
            trained[:], scored[:] = self._of_numbers(fold, np.arange(own.start, own.stop, dtype=np.uint64))

        found = np.empty(len(rows), np.bool_), np.empty(len(rows), np.bool_)
        vectors.each(fill, rows, *found)
        return found

    def of_classes(
        self, fold: int, classes: NDArray[Any], n_before: NDArray[np.int64], n_all: NDArray[np.int64]
    ) -> Parts:
        """Return `counts` that divide each class evenly, given its numbers of rows before these and in all pieces.

        The rows of a class are dealt in turns. Each turn gives one row to each fold, and begins at a random one. Its
        rows are far apart: neighbours would give all folds the same rate of events in each part of a sorted table, and
        so reward a model that learns noise. For that reason a single fold only divides small classes.
        """
        if self.n_folds == 1 and n_all.min() * self.held_out >= FEW_HELD_OUT:
            return self.counts(fold, range(n_before.sum(), n_before.sum() + len(classes)))
        order = np.argsort(classes.astype(np.min_scalar_type(len(n_all))), kind="stable")
        sizes, numbers = np.bincount(classes, minlength=len(n_all)), np.empty(len(classes), np.int64)
        numbers[order] = np.arange(len(classes)) + np.repeat(n_before - (sizes.cumsum() - sizes), sizes)
        firsts = (n_all.cumsum() - n_all)[classes]
        if self.n_folds == 1:
            is_small = n_all[classes] * self.held_out < FEW_HELD_OUT
            numbers = np.where(is_small, firsts + numbers, n_before.sum() + np.arange(len(classes)))
            return self._of_numbers(fold, numbers.astype(np.uint64))
        n_turns = (n_all // self.n_folds)[classes]
        seats, turns = np.divmod(numbers, np.maximum(n_turns, 1))
        dealt = seats + (hashed(firsts + turns, self.seed) >> np.uint64(32)).astype(np.int64)
        # The rows that are left over follow each other, so that small classes together fill all folds.
        is_held = np.where(numbers < n_turns * self.n_folds, dealt, firsts + numbers) % self.n_folds == fold
        return ~is_held, is_held

    def of_counts(self, fold: int, rows: range, weights: Array) -> Parts:
        """Return `counts` as parts of rows, if each observation that a weight counts goes to a random fold."""
        from scipy.stats import binom

        def drawn(n: Array, probability: float, draw: int) -> Array:
            return np.asarray(binom.ppf(uniform(hashed(of_rows, draw)), n, probability))

        of_rows, whole = hashed(np.arange(rows.start, rows.stop), self.seed), np.maximum(weights.round(), 1.0)
        held, first, end = drawn(whole, self.held_out, 0) if self.n_folds == 1 else whole, 0, self.n_folds
        while (middle := (first + end) // 2) > first:
            left = drawn(held, (middle - first) / (end - first), middle)
            held, first, end = (left, first, middle) if fold < middle else (held - left, middle, end)
        return 1.0 - held / whole, held / whole

    def _of_numbers(self, fold: int, numbers: NDArray[np.uint64]) -> Parts:
        places = self._places(numbers) >> np.uint64(32)
        if self.n_folds == 1:
            is_held = places < int(self.held_out * 2**32)
        else:
            is_held = (places * np.uint64(self.n_folds)) >> np.uint64(32) == fold
        return ~is_held, is_held

    def _places(self, numbers: NDArray[np.uint64]) -> NDArray[np.uint64]:
        return numbers * np.uint64(GOLDEN) + np.uint64(self.seed * SEED_STEP % 2**64)

    def shuffled(self, n_rows: int) -> SpreadFolds:
        """Return `RandomFolds` of the same sizes, unless chance might leave one of them nearly empty."""
        part = min(self.held_out, 1.0 - self.held_out) if self.n_folds == 1 else 1.0 / self.n_folds
        return RandomFolds(self.n_folds, self.held_out, self.seed) if part * n_rows >= 2 * FEW_HELD_OUT else self


class RandomFolds(SpreadFolds):
    """Folds in which each row has a random place. No order of a table misleads them."""

    def _places(self, numbers: NDArray[np.uint64]) -> NDArray[np.uint64]:
        places = super()._places(numbers)  # only the high bits count, which need less mixing than `hashed` does
        places ^= places >> np.uint64(29)
        places *= np.uint64(SEED_STEP)
        return places


@dataclass(frozen=True, eq=False, repr=False)
class ListedFolds:
    """Folds that list their rows, as the splitters of scikit-learn do.

    Attributes
    ----------
    splits : sequence of tuple
        For each fold the sorted numbers of the training rows, and those of the held-out ones.
    are_given : bool
        Whether the user has asked for these folds.
    """

    splits: Sequence[tuple[NDArray[np.intp], NDArray[np.intp]]]
    are_given: bool = True

    def __repr__(self) -> str:
        """Return a text that differs for other folds."""
        lists = [numbers for both in self.splits for numbers in both]
        return f"{self.n_folds} folds of checksum {checksums.of_arrays(lists, list(map(len, lists))):x}"

    @property
    def n_folds(self) -> int:
        """See `Folds`."""
        return len(self.splits)

    def counts(self, fold: int, rows: range) -> Parts:
        """See `Folds`."""

        def among(numbers: NDArray[np.intp]) -> Array:
            first, end = np.searchsorted(numbers, [rows.start, rows.stop])
            return np.bincount(numbers[first:end] - rows.start, minlength=len(rows)).astype(np.float64)

        return among(self.splits[fold][0]), among(self.splits[fold][1])


# --- ranges of the time of rows, or of a hash of their group; test rows and folds are such ranges ---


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
