"""The tiles of `CategoricalRows`, which are read from the rows themselves.

Each categorical column is a stripe. A row has exactly one entry in it, so that its position is enough. The numbers,
their gaps and the column of ones have the slots. Only rows that lack most categories, as a small piece does, get a copy
of their positions, which counts the categories that they have.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
from numpy.lib.stride_tricks import as_strided
from numpy.typing import NDArray

from goco_mpi.compute import kernels, threads, vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives.categorical import CategoricalRows, position_type
from goco_mpi.linear.objectives.tiles import SIDE, Tiles, Wave


def supports(rows: CategoricalRows, shift: Array | None) -> bool:
    """Return whether all categories are known, only numbers are shifted, and the rows are not mostly zeros."""
    if rows.layout.sums_as_csr:
        return False
    shifts_ones = shift is not None and shift[len(rows.layout.means) :].any()
    are_known = rows.positions.dtype == position_type(rows.layout) and rows.positions.size > 0
    return are_known and not shifts_ones and rows.numbers.size <= 2 * rows.nnz


def used_columns(rows: CategoricalRows, shift: Array | None) -> NDArray[np.bool_]:
    """Return which features have entries.

    Raises
    ------
    ValueError
        If a category is outside its column.
    """
    marks, starts, (features, slots) = np.zeros(rows.shape[1], np.uint8), rows.layout.starts, _slots(rows)

    def mark(stripe: int) -> None:
        own = marks[starts[stripe] : starts[stripe + 1]]
        kernels.compiled.mark_categories((rows.positions[:, stripe].ravel(), own))

    def count(part: slice) -> Array:
        counts, numbers = np.zeros(2 * len(rows.layout.means) + 1), rows.numbers[part]
        arrays = numbers.ravel(), *_means_and_shifts(rows, shift), np.ones(len(numbers)), counts
        kernels.compiled.number_product(arrays, 1, 0)
        return counts

    threads.each(mark, range(len(starts) - 1), calls_blas=False)
    parts = threads.parts(rows.shape[0], rows.numbers.nbytes)
    marks[features] = threads.added(count, parts, calls_blas=False)[slots] > 0
    return marks.view(np.bool_)


class TableTiles(Tiles):
    """The tiles of rows minus a shift, if this module `supports` them."""

    _task_rows = 8 * SIDE  # each task of a product fetches the vectors of all stripes into the cache

    def __init__(self, rows: CategoricalRows, shift: Array | None) -> None:
        super().__init__(rows)
        (n_rows, n_stripes), self._n_features = rows.positions.shape, rows.shape[1]
        is_used, (features, slots) = used_columns(rows, shift), _slots(rows)
        self.columns, self._stripes = np.flatnonzero(is_used), rows.layout.starts.astype(np.int64)
        self._frequent, self._own_slots = features[is_used[features]], slots[is_used[features]]
        self._n_all_slots, self._slot_bytes = 2 * len(rows.layout.means) + 1, rows.numbers.nbytes
        self._numbers, self._constants = rows.numbers, _means_and_shifts(rows, shift)
        places, lacks_most = rows.positions.T, 2 * len(self.columns) < self._n_features
        if lacks_most:
            places = self._without_unused(places)
        elif places.strides[1] != places.itemsize or places.strides[0] < 0:
            places = places.copy()
        self._has_unused = not lacks_most and len(self.columns) < self._n_features
        self.n_bytes = places.nbytes * places.flags.owndata
        self._step = places.strides[0] // places.itemsize  # other rows may lie between two stripes
        self._places = as_strided(places, ((n_stripes - 1) * self._step + n_rows,), (places.itemsize,))
        self._shares = self._shares_of_stripes(np.full(n_stripes, n_rows))

    def _without_unused(self, positions: NDArray[Any]) -> NDArray[Any]:
        """Count the stripes and the slots among `columns`, and return the positions in these stripes."""
        starts = self._stripes
        self._stripes, self._frequent = self.columns.searchsorted(starts), self.columns.searchsorted(self._frequent)
        places = np.empty(positions.shape, np.uint16 if np.diff(self._stripes).max() <= SIDE else np.int32)

        def renumber(stripe: int) -> None:
            used = self.columns[self._stripes[stripe] : self._stripes[stripe + 1]] - starts[stripe]
            numbers = np.empty(used[-1] + 1, places.dtype)
            numbers[used] = np.arange(len(used))
            places[stripe] = numbers.take(positions[stripe])

        threads.each(renumber, range(len(places)), calls_blas=False)
        return places

    def times(self, table: Array, out: Array, then: Callable[[slice], object], short: bool = False) -> Wave:
        """See `Tiles`."""
        if self._has_unused:
            given, table = table, vectors.zeros(self._n_features * table.shape[1]).reshape(-1, table.shape[1])
            vectors.each(table.__setitem__, self.columns, given[: len(self.columns)])
        return super().times(table, out, then, short)

    def pull_back(self, values: Array, out: Array, power: int = 1) -> Iterator[Wave]:
        """See `Tiles`."""
        width = values.shape[1]
        sums = vectors.zeros(self._n_features * width).reshape(-1, width) if self._has_unused else out
        yield from super().pull_back(values, sums, power)
        if self._has_unused:
            vectors.each(lambda own, at: np.add(own, sums.take(at, 0), own), out[: len(self.columns)], self.columns)

    def _slot_product(self, rows: Array, of_slots: Array, first: int, end: int, power: int) -> None:
        own = slice(self._first_rows[first], self._first_rows[end])
        arrays = self._numbers[own].ravel(), *self._constants, rows[own].ravel(), of_slots.ravel()
        kernels.compiled.number_product(arrays, rows.shape[1], power)

    def _tile_product(self, rows: Array, columns: Array, ranges: tuple[int, ...], power: int) -> None:
        arrays = self._places, self._stripes, rows.reshape(-1), columns.reshape(-1)
        own = self._first_rows[ranges[0]], self._first_rows[ranges[1]]
        kernels.compiled.category_product(arrays, self._step, *own, *ranges[2:], rows.shape[1], power)


def _slots(rows: CategoricalRows) -> tuple[NDArray[np.intp], NDArray[np.intp]]:
    """Return the features that are no categories, and their rows in the table of ``number_product``."""
    means, gaps, starts, intercept, _ = rows.layout
    features = np.append(np.arange(starts[0]), starts[-1])
    slots = np.concatenate([np.arange(len(means)), len(means) + gaps, [2 * len(means)]])
    return (features, slots) if intercept else (features[:-1], slots[:-1])


def _means_and_shifts(rows: CategoricalRows, shift: Array | None) -> tuple[Array, Array]:
    means = rows.layout.means.astype(rows.dtype).astype(np.float64)  # as in expanded rows
    return means, np.zeros(len(means)) if shift is None else np.array(shift[: len(means)], np.float64)
