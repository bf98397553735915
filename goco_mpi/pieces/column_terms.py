"""Terms for wide sparse rows, which have numbers only in the columns that the rows use.

A piece, the sum of a rank's pieces and their messages then take time and space in proportion to these columns.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import kernels, threads, vectors
from goco_mpi.compute.vectors import Array

Places = NDArray[np.int32]
Mask = NDArray[np.uint8]
"""A bit for each column of a range, in whole words of 64."""

MAX_MASKED_FILL = 0.5
"""Part of the columns up to which a mask and their numbers are sent in place of all columns."""
N_FIELDS = 5


def taken(table: Array, columns: Places | Mask, width: int) -> Array:
    """Return the numbers of some columns from a vector with ``width`` numbers for each column.

    Examples
    --------
    >>> some = ColumnSet(np.array([0, 2], np.int32), n_all=3)
    >>> [taken(np.arange(6.0), columns, 2).tolist() for columns in (some.places, some.mask(0, 3)[0])]
    [[0.0, 1.0, 4.0, 5.0], [0.0, 1.0, 4.0, 5.0]]
    """
    n = _n_marked(columns) if columns.dtype == np.uint8 else len(columns)
    own = np.empty(n * width)
    _move(table, own, columns, width, adds=False)
    return own


def _n_marked(mask: NDArray[Any]) -> int:
    return int.from_bytes(mask.data).bit_count()


def _move(table: Array, own: Array, columns: NDArray[Any], width: int, adds: bool) -> None:
    """Add the numbers of some columns to a table, or copy them from there."""
    if kernels.compiled is None:
        index = np.flatnonzero(np.unpackbits(columns, bitorder="little")) if columns.dtype == np.uint8 else columns
        if adds:
            table.reshape(-1, width)[index] += own.reshape(-1, width)
        else:
            own.reshape(-1, width)[...] = table.reshape(-1, width)[index]
    elif columns.dtype == np.uint8 or threads.count() == 1:
        kernels.compiled.move_columns((table, own, columns), width, adds)
    else:

        def move(part: slice) -> None:
            arrays = table, own[part.start * width : part.stop * width], columns[part]
            kernels.compiled.move_columns(arrays, width, adds)

        threads.each(move, vectors.parts(len(columns)), calls_blas=False)


class ColumnSet:
    """Some of ``n_all`` columns, by their ascending ``places``. It keeps what it has computed about them."""

    def __init__(self, places: Places, n_all: int) -> None:
        self.places, self.n_all = places, n_all
        self._masks: dict[tuple[int, int], tuple[Mask, slice]] = {}
        self._unions: dict[tuple[ColumnSet, ...], tuple[ColumnSet, list[Places]]] = {}
        self._positions: dict[ColumnSet, Places] = {}

    @classmethod
    def marked(cls, marks: NDArray[np.bool_]) -> ColumnSet:
        """Return the columns with a mark."""
        return cls(np.flatnonzero(marks).astype(np.int32), len(marks))

    def mask(self, first: int, end: int) -> tuple[Mask, slice]:
        """Return the mask of the columns in a range, and their positions in this set."""
        if (first, end) not in self._masks:
            own = slice(*np.searchsorted(self.places, np.array([first, end], np.int32)).tolist())
            marks = np.zeros(-(-(end - first) // 64) * 64, np.bool_)
            marks[self.places[own].astype(np.intp) - first] = True
            self._masks[first, end] = np.packbits(marks, bitorder="little"), own
        return self._masks[first, end]

    def positions_in(self, larger: ColumnSet) -> Places:
        """Return the positions of these columns in a set that has them all."""
        if larger not in self._positions:
            self._positions[larger] = larger.position_of[self.places]
        return self._positions[larger]

    @cached_property
    def position_of(self) -> Places:
        """The position of each of the ``n_all`` columns in this set, or -1."""
        positions = np.full(self.n_all, -1, np.int32)
        positions[self.places] = np.arange(len(self.places), dtype=np.int32)
        return positions

    def joined(self, others: tuple[ColumnSet, ...]) -> tuple[ColumnSet, list[Places]]:
        """Return the union with other sets, and the positions of the columns of each in it."""
        if others not in self._unions:
            marks, sets = np.zeros(self.n_all, np.bool_), (self, *others)
            for one in sets:
                marks[one.places] = True
            union = ColumnSet.marked(marks)
            self._unions[others] = union, [union.position_of[one.places] for one in sets]
            del union.position_of
        return self._unions[others]


@dataclass(frozen=True, eq=False)
class ColumnTerm:
    """A vector with ``width`` numbers for each column, followed by a rest. Only `plus` may change its arrays.

    Attributes
    ----------
    tables : tuple of (ColumnSet, ndarray)
        The numbers of some columns. Those of several pieces are added when they are needed, in this order.
    width : int
    rest : ndarray
    common : ndarray of int, or None
        For a sum in slices, the columns that every slice gets; see `goco_mpi.pieces.slices.Slices`.
    """

    tables: tuple[tuple[ColumnSet, Array], ...]
    width: int
    rest: Array
    common: NDArray[np.intp] | None = None

    dtype = np.dtype(np.float64)

    @property
    def size(self) -> int:
        """Length of the vector."""
        return self.tables[0][0].n_all * self.width + len(self.rest)

    @property
    def shape(self) -> tuple[int]:
        """Shape of the vector."""
        return (self.size,)

    @property
    def nbytes(self) -> int:
        """Size of the stored numbers."""
        return sum(values.nbytes for _, values in self.tables) + self.rest.nbytes

    def plus(self, other: ColumnTerm) -> ColumnTerm:
        """Return the sum with the term of a further piece. A sum of several pieces gives it the memory of its rest."""
        rest = np.add(self.rest, other.rest, out=self.rest if len(self.tables) > 1 else None)
        return ColumnTerm(self.tables + other.tables, self.width, rest, self.common)

    def add_into(self, out: Array) -> None:
        """Add the vector to an array."""
        columns, values = self.tables[0] if len(self.tables) == 1 else self._merged
        _move(out[: self.size - len(self.rest)], values, columns.places, self.width, adds=True)
        out[self.size - len(self.rest) :] += self.rest

    def part(self, part: int, n_parts: int) -> Array | MaskedTerm:
        """Return one of equal parts of the vector. For a sum in slices: its columns, the common ones, and some rest."""
        width, n_all = self.width, self.tables[0][0].n_all
        if self.common is not None:
            first, end = (n_all * place // n_parts for place in (part, part + 1))
            rest = self.rest[len(self.rest) * part // n_parts : len(self.rest) * (part + 1) // n_parts]
            return self._masked(self.rest[:0], first, end, np.concatenate([self._of_common, rest]))
        begin, stop = (self.size * place // n_parts for place in (part, part + 1))
        first, end = min(-(-begin // width), n_all), min(stop // width, n_all)
        if first > end or self._is_full:
            return self._whole[begin:stop]
        lead = self._numbers(begin, min(first * width, stop))
        return self._masked(lead, first, end, self._numbers(max(end * width, begin), stop))

    @cached_property
    def _is_full(self) -> bool:
        columns = self.tables[0][0].joined(tuple(columns for columns, _ in self.tables[1:]))[0]
        return len(columns.places) > MAX_MASKED_FILL * columns.n_all

    @cached_property
    def _whole(self) -> Array:
        out = vectors.zeros(self.size)
        for columns, values in self.tables:
            _move(out[: self.size - len(self.rest)], values, columns.places, self.width, adds=True)
        out[self.size - len(self.rest) :] += self.rest
        out.flags.writeable = False
        return out

    @cached_property
    def _merged(self) -> tuple[ColumnSet, Array]:
        """The sum of the tables."""
        columns, positions = self.tables[0][0].joined(tuple(columns for columns, _ in self.tables[1:]))
        out = vectors.zeros(len(columns.places) * self.width)
        for (_, values), own in zip(self.tables, positions, strict=True):
            _move(out, values, own, self.width, adds=True)
        return columns, out

    @cached_property
    def _of_common(self) -> Array:
        """The numbers of the common columns. They become 0 in their own places, where they would count twice."""
        assert self.common is not None
        table, (positions, is_found) = self._merged[1].reshape(-1, self.width), self._find(self.common)
        out = np.zeros((len(self.common), self.width))
        out[is_found], table[positions] = table[positions], 0.0
        return out.reshape(-1)

    def _find(self, columns: NDArray[np.intp]) -> tuple[NDArray[np.intp], NDArray[np.bool_]]:
        """Return the positions of those of some columns that have numbers, and which ones these are."""
        places = self._merged[0].places
        positions = np.searchsorted(places, columns.astype(np.int32))
        is_found = positions < len(places)
        is_found[is_found] = places[positions[is_found]] == columns[is_found]
        return positions[is_found], is_found

    def _numbers(self, begin: int, stop: int) -> Array:
        """Return a range of the vector that has less than one column before the rest."""
        end = self.size - len(self.rest)
        rest = self.rest[max(begin - end, 0) : max(stop - end, 0)]
        if begin >= min(stop, end):
            return rest
        column, offset = divmod(begin, self.width)
        numbers = self._merged[1].reshape(-1, self.width)[self._find(np.array([column]))[0]].sum(axis=0)
        return np.concatenate([numbers[offset : offset + min(stop, end) - begin], rest])

    def _masked(self, lead: Array, first: int, end: int, rest: Array) -> MaskedTerm:
        (columns, values), width = self._merged, self.width
        mask, own = columns.mask(first, end)
        size = len(lead) + (end - first) * width + len(rest)
        return MaskedTerm(size, width, mask, lead, values[own.start * width : own.stop * width], rest)


@dataclass(eq=False, slots=True)
class MaskedTerm:
    """A part of a `ColumnTerm`: some numbers, a range of columns of which a mask has those with values, and a rest."""

    size: int
    width: int
    mask: Mask
    lead: Array
    values: Array
    rest: Array

    dtype = np.dtype(np.float64)

    @property
    def shape(self) -> tuple[int]:
        """Shape of the vector."""
        return (self.size,)

    def add_into(self, out: Array) -> None:
        """Add the vector to an array."""
        first, end = len(self.lead), self.size - len(self.rest)
        _move(out[first:end], self.values, self.mask, self.width, adds=True)
        if first:
            out[:first] += self.lead
        out[end:] += self.rest

    def packed(self) -> NDArray[np.uint16]:
        """Return one array with all fields. No other term of a sum has its type."""
        fields = np.array([self.size, self.width, len(self.mask) // 8, len(self.lead), len(self.values)], np.int64)
        parts = fields.view(np.float64), self.mask.view(np.float64), self.lead, self.values, self.rest
        return concatenated(parts).view(np.uint16)

    @classmethod
    def unpacked(cls, packed: NDArray[np.uint16]) -> MaskedTerm:
        """Return the term of which `packed` has made an array."""
        size, width, n_words, n_lead, n_values = packed[: 4 * N_FIELDS].view(np.int64).tolist()
        numbers = packed.view(np.float64)[N_FIELDS:]
        first, end = n_words + n_lead, n_words + n_lead + n_values
        return cls(
            size, width, numbers[:n_words].view(np.uint8), numbers[n_words:first], numbers[first:end], numbers[end:]
        )


def concatenated(parts: Sequence[Array]) -> Array:
    """Return vectors one after the other."""
    return np.concatenate(parts, dtype=np.float64)
