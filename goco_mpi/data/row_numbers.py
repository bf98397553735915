"""Selections of rows by their numbers. Those of a large source are rules, of which a rank only lists its own part."""

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import threads
from goco_mpi.compute.random_streams import Purpose, split_mix, stream

Rows = slice | NDArray[np.intp]
"""Row numbers, or a slice with a start, a stop and step 1."""
N_FEISTEL_ROUNDS = 6


@dataclass(frozen=True, eq=False)
class MarkedRows:
    """The rows with or without a mark, in ascending order. The marks of a span of rows are made when they are needed.

    Attributes
    ----------
    bounds : ndarray of shape (n_spans + 1,)
        The first row of each span, and the number of rows.
    n_marked : ndarray like ``bounds``
        The number of marked rows before each bound.
    marks : callable (span) -> ndarray of bool
    is_marked : bool
        Whether these are the rows with the mark.
    """

    bounds: NDArray[np.int64]
    n_marked: NDArray[np.int64]
    marks: Callable[[int], NDArray[np.bool_]]
    is_marked: bool

    def __len__(self) -> int:
        return int(self.n_marked[-1] if self.is_marked else self.bounds[-1] - self.n_marked[-1])

    def __getitem__(self, positions: Rows) -> NDArray[np.intp]:
        firsts = self.n_marked if self.is_marked else self.bounds - self.n_marked
        return _looked_up(positions, firsts, self._of_span, np.intp)

    def have(self, rows: Rows) -> NDArray[np.bool_]:
        """Return for each row whether it is one of these."""
        return np.asarray(_looked_up(rows, self.bounds, self.marks, np.bool_) == self.is_marked)

    def around(self, rows: slice) -> NDArray[np.intp]:
        """Return these rows in all spans that a range touches. It must not be empty."""
        first, last = np.searchsorted(self.bounds, [rows.start, rows.stop - 1], side="right") - 1
        return np.concatenate([self._of_span(span) for span in range(first, last + 1)])

    def _of_span(self, span: int) -> NDArray[np.intp]:
        return np.asarray(self.bounds[span] + np.flatnonzero(self.marks(span) == self.is_marked))


def _looked_up(
    wanted: Rows, firsts: NDArray[np.int64], of_span: Callable[[int], NDArray[Any]], dtype: Any
) -> NDArray[Any]:
    """Return some entries of an array that is made in spans, which begin at these positions."""
    found = np.empty(count(wanted), dtype)
    order: Rows = slice(0, len(found))
    if isinstance(wanted, slice):
        ends = (firsts - wanted.start).clip(0, len(found))
    elif (wanted[:-1] <= wanted[1:]).all():
        ends = np.searchsorted(wanted, firsts)
    else:
        order = np.argsort(wanted, kind="stable")
        ends = np.searchsorted(wanted, firsts, sorter=order)

    def fill(span: int) -> None:
        own = select(order, slice(ends[span], ends[span + 1]))
        found[own] = of_span(span)[np.r_[select(wanted, own)] - firsts[span]]

    threads.each(fill, np.flatnonzero(np.diff(ends)).tolist(), calls_blas=False)
    return found


@dataclass(frozen=True)
class ShuffledRows:
    """A ``part`` of a random order of ``n_rows`` rows, listed in ascending order.

    The order is a cipher for the row numbers, so that any part of it can be computed alone. Results beyond the last row
    are enciphered again.

    References
    ----------
    Black & Rogaway, "Ciphers with arbitrary finite domains", CT-RSA 2002.

    Examples
    --------
    >>> sorted(np.concatenate([listed(ShuffledRows(5, 0, part)) for part in (slice(0, 2), slice(2, 5))]).tolist())
    [0, 1, 2, 3, 4]
    """

    n_rows: int
    seed: int
    part: slice

    def __len__(self) -> int:
        return count(self.part)

    def __getitem__(self, positions: Rows) -> NDArray[np.intp]:
        found = self._enciphered(np.arange(self.part.start, self.part.stop, dtype=np.uint64))
        while len(beyond := np.flatnonzero(found >= self.n_rows)):
            found[beyond] = self._enciphered(found[beyond])
        return np.sort(found.astype(np.intp))[positions]

    def _enciphered(self, numbers: NDArray[np.uint64]) -> NDArray[np.uint64]:
        base = np.uint64(math.isqrt(self.n_rows) + 1)
        left, right = np.divmod(numbers, base)
        for key in stream(self.seed, Purpose.PARTITION).bit_generator.random_raw(N_FEISTEL_ROUNDS).tolist():
            left, right = right, (left + split_mix(right, key) % base) % base
        return np.asarray(left * base + right)


@dataclass(frozen=True)
class JoinedRows:
    """The rows of two ranges."""

    first: slice
    second: slice

    def __len__(self) -> int:
        return count(self.first) + count(self.second)

    def __getitem__(self, positions: Rows) -> NDArray[np.intp]:
        return np.asarray(np.r_[self.first, self.second][positions], np.intp)


Selection = Rows | MarkedRows | ShuffledRows | JoinedRows


def count(rows: Selection) -> int:
    """Return the number of rows.

    Examples
    --------
    >>> count(slice(2, 5)), count(np.array([7, 3]))
    (3, 2)
    """
    return rows.stop - rows.start if isinstance(rows, slice) else len(rows)


def select(rows: Selection, positions: Rows) -> Rows:
    """Return ``rows[positions]``."""
    if isinstance(rows, slice) and isinstance(positions, slice):
        return slice(rows.start + positions.start, rows.start + positions.stop)
    return np.asarray(rows.start + positions if isinstance(rows, slice) else rows[positions], dtype=np.intp)


def listed(rows: Selection) -> Rows:
    """Return all rows of a selection."""
    return select(rows, slice(0, count(rows)))


def are_among(rows: Rows, selection: Rows | MarkedRows) -> NDArray[np.bool_]:
    """Return for each row whether an ascending selection has it.

    Examples
    --------
    >>> are_among(slice(2, 5), np.array([0, 3])).tolist(), are_among(np.array([7, 1]), slice(0, 4)).tolist()
    ([False, True, False], [False, True])
    """
    if isinstance(selection, MarkedRows):
        return selection.have(rows)
    numbers = np.r_[rows]
    if isinstance(selection, slice):
        return np.asarray((selection.start <= numbers) & (numbers < selection.stop))
    return np.asarray(np.searchsorted(selection, numbers, side="right") > np.searchsorted(selection, numbers))


def are_close(rows: Rows) -> bool:
    """Return whether rows can be read without reading many others, as all or most of them are next to each other.

    Examples
    --------
    >>> are_close(slice(3, 9)), are_close(np.array([2, 3, 5])), are_close(np.array([2, 90]))
    (True, True, False)
    """
    return isinstance(rows, slice) or len(rows) == 0 or int(rows[-1] - rows[0]) < 2 * len(rows)


def as_slice(rows: NDArray[np.intp]) -> Rows:
    """Return consecutive row numbers as a slice, which takes no memory; return others unchanged."""
    if len(rows) and rows[-1] - rows[0] == len(rows) - 1 and (np.diff(rows) == 1).all():
        return slice(int(rows[0]), int(rows[-1]) + 1)
    return rows
