"""A solver's long vectors in slices, so that its work on a rank shrinks with more ranks.

Each team of ranks keeps one range of the columns, and all its members update it. A few *common* columns, those of the
head, are on every rank. A rank's *local* vector has its range, followed by the common columns::

    columns    0 1 2 3 | 4 5 6 7        common: 1, 7
    team 0     0 . 2 3 1 7
    team 1     4 5 6 . 1 7

The dots are 0. Scalar products count the common columns only in the first slice.
"""

from dataclasses import dataclass, field
from functools import cached_property
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.pieces.column_terms import ColumnSet, Mask, concatenated, taken
from goco_mpi.pieces.sums import Share, Sums, agreed

MIN_SLICED = 1 << 16
"""Number of parameters from which slices save more time than their messages take."""
MAX_PLANNED_SLICES = 8


def planned_slices(n_ranks: int, n_params: int) -> int:
    """Return about how many slices there are, for an estimate of the work.

    Examples
    --------
    >>> [planned_slices(n_ranks, 10**6) for n_ranks in (2, 4, 16, 1024)], planned_slices(16, 1000)
    ([1, 2, 8, 8], 1)
    """
    return min(max(n_ranks // 2, 1), MAX_PLANNED_SLICES) if n_params >= MIN_SLICED else 1


@dataclass(frozen=True, eq=False)
class Slices:
    """The slice of one rank. With one part its vectors are whole, and no method needs another rank.

    Attributes
    ----------
    part, n_parts : int
    n_columns, width : int
        Number of all columns, and of the numbers for each in a vector.
    common : ndarray of int
    held : ColumnSet or None
        The columns that this rank's pieces need of a point, with the common ones; None for all.
    """

    part: int = 0
    n_parts: int = 1
    n_columns: int = 0
    width: int = 1
    common: NDArray[np.intp] = field(default_factory=lambda: np.empty(0, np.intp))
    held: ColumnSet | None = None

    @property
    def are_whole(self) -> bool:
        """Whether every rank has all columns."""
        return self.n_parts == 1

    @property
    def uncounted(self) -> int:
        """Number of elements at the end of a local vector that another slice adds to scalar products."""
        return len(self.common) * self.width if self.part else 0

    @cached_property
    def _ends(self) -> list[int]:
        return [self.n_columns * part // self.n_parts for part in range(self.n_parts + 1)]

    @cached_property
    def _own(self) -> range:
        return range(self._ends[self.part], self._ends[self.part + 1])

    @property
    def own(self) -> slice:
        """The range of the columns that this rank keeps."""
        return slice(self._own.start, self._own.stop)

    @cached_property
    def _wanted(self) -> list[Mask] | None:
        return None if self.held is None else [self.held.mask(*ends)[0] for ends in pairwise(self._ends)]

    def places(self, columns: NDArray[np.intp]) -> NDArray[np.intp]:
        """Return the local places of some common columns."""
        return columns if self.are_whole else len(self._own) + np.searchsorted(self.common, columns)

    @cached_property
    def dots(self) -> NDArray[np.intp]:
        """The places of the common columns in this rank's range, where a local vector has zeros."""
        return self.common[(self._own.start <= self.common) & (self.common < self._own.stop)] - self._own.start

    def parts_of(self, ranges: NDArray[np.intp]) -> tuple[list[tuple[int, slice]], list[tuple[int, slice]]]:
        """Return the numbers and local places of ranges of columns: in this rank's range, and among the common ones."""
        own = ranges if self.are_whole else ranges.clip(self._own.start, self._own.stop) - self._own.start
        in_range, in_common = (
            [(number, slice(first, end)) for number, (first, end) in enumerate(ends.tolist()) if first < end]
            for ends in (own, len(self._own) + np.searchsorted(self.common, ranges))
        )
        return in_range, in_common

    def column(self, place: int) -> int:
        """Return the column in a local place."""
        if self.are_whole or place < len(self._own):
            return self._own.start + place
        return int(self.common[place - len(self._own)])

    def local(self, vector: Array, filler: float = 0.0) -> Array:
        """Return this rank's part of a whole vector or table. ``filler`` takes the place of the dots."""
        if self.are_whole:
            return vector
        table = vector.reshape(self.n_columns, -1)
        out = np.concatenate([table[self.own], table[self.common]])
        out[self.dots] = filler
        return np.ascontiguousarray(out).reshape(-1, *vector.shape[1:])

    def joined(self, vector: Array) -> Sums[Array]:
        """Return the whole vector or table for a local one."""
        if self.are_whole:
            return vector
        table = vector.reshape(len(self._own) + len(self.common), -1)
        out = concatenated((yield Share("vector", table[: len(self._own)].ravel()))).reshape(self.n_columns, -1)
        out[self.common] = table[len(self._own) :]
        return out.reshape(-1, *vector.shape[1:])

    def spread(self, point: Array) -> Sums[Array]:
        """Return a table with the `held` columns of a point."""
        if self.held is None or self._wanted is None:
            return (yield from self.joined(point)).reshape(-1, self.width)
        end, width = len(self._own) * self.width, self.width
        parts = yield Share("point", point[:end], self._wanted, width)
        for part, (first, last) in enumerate(pairwise(self._ends)):
            if len(parts[part]) == (last - first) * width:  # its holder did not know the wanted columns yet
                parts[part] = taken(parts[part], self._wanted[part], width)
        out = concatenated(parts).reshape(-1, width)
        out[self.held.position_of[self.common]] = point[end:].reshape(-1, width)
        return out

    def gathered(self, numbers: Array) -> Sums[list[Array]]:
        """Return the numbers of each slice."""
        return [numbers] if self.are_whole else (yield Share("numbers", numbers))

    def summed(self, numbers: Array) -> Sums[Array]:
        """Return the sum of the numbers of all slices."""
        first, *others = yield from self.gathered(numbers)
        return np.asarray(sum(others, first))

    def any(self, vector: NDArray[np.generic]) -> Sums[bool]:
        """Return whether a vector has an element that is not 0. The answer is the same on all ranks."""
        return (yield from self.agreed(bool((yield from self.summed(np.array([float(vector.any())])))[0])))

    def agreed[T](self, value: T) -> Sums[T]:
        """Return the same bits on all ranks for a value from which each computes its slice, or decides to share one."""
        return value if self.are_whole else (yield from agreed(value))

    def on_all_ranks(self, vector: Array) -> Array:
        """Return the part of a local vector that every rank has, and on which they can agree."""
        return vector if self.are_whole else vector[len(self._own) * self.width :]

    def with_agreed(self, vector: Array, part: Array) -> Array:
        """Return a local vector with other numbers in place of those `on_all_ranks`."""
        if self.are_whole:
            return part
        end = len(vector) - len(part)
        return vector if np.array_equal(vector[end:], part) else concatenated([vector[:end], part])

    def agreed_vector(self, vector: Array) -> Sums[Array]:
        """Return a local vector after the ranks have agreed on the part that all have."""
        return self.with_agreed(vector, (yield from agreed(self.on_all_ranks(vector))))


WHOLE = Slices()
