"""A compact copy of wide sparse rows, with which threads multiply without a vector of full length each.

The rows are cut into *bands*, and the columns into *stripes*, of at most 2^16 each. A *tile* has the entries of a band
in one stripe: 4 bytes for row and column, and the value unless it is 1. The part of a vector for one stripe stays in
the cache. Columns without entries are left out.

The ones in the most frequent columns are kept apart, row by row, as 2 bytes for the *slot* of the column. The vector of
all slots stays in the fastest cache.

Threads share the bands for a product, and the stripes for a product with the transpose.

References
----------
Buluç, Fineman, Frigo, Gilbert & Leiserson, "Parallel sparse matrix-vector and matrix-transpose-vector multiplication
using compressed sparse blocks", SPAA 2009.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import accumulate, pairwise
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import kernels, threads
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives.features import Features, sample_of

Wave = list[Callable[[], object]]
"""Tasks that may run at the same time."""
Stored = tuple[NDArray[Any], NDArray[Any], NDArray[Any]]
"""The data, indices and indptr of CSR rows. The first row may begin anywhere."""

SIDE = 1 << 16
ENTRY_BYTES = 4
N_SLOTS, FIRST_SLOT = 1 << 12, 4
MIN_ENTRIES_FOR_SLOTS, MIN_SLOTS_PER_ROW = 1 << 16, 3
MAX_SAMPLE, SAMPLE_RUN = 1 << 18, 64
"""Entries from which the frequent columns are estimated, and the number of them that follow each other."""


class Tiles(ABC):
    """The products with tiles, and their division into tasks. A subclass stores the entries.

    Attributes
    ----------
    columns : ndarray of int
        The columns that have entries. Vectors have a place for each of them.
    n_bytes : int
        Size of the copy.
    """

    columns: NDArray[np.intp]
    n_bytes: int
    _stripes: NDArray[np.int64]  # the first place of each stripe, and the end of the last
    _shares: list[tuple[int, int, int, int]]
    _frequent: NDArray[np.intp]  # the places of the columns that have slots
    _own_slots: NDArray[np.intp] | slice  # the slots of these columns
    _n_all_slots: int
    _slot_bytes: int  # read by a product with the slots
    _task_rows = SIDE

    def __init__(self, features: Features) -> None:
        n_rows = features.shape[0]
        self._n_bands = max(len(threads.parts(n_rows, ENTRY_BYTES * features.nnz)), -(-n_rows // SIDE))
        self._bands = np.arange(self._n_bands + 1) * n_rows // self._n_bands
        self._first_rows: list[int] = self._bands.tolist()

    def _shares_of_stripes(self, n_entries: NDArray[np.int64]) -> list[tuple[int, int, int, int]]:
        """Return the bands and the stripes of each task of a product with the transpose.

        A stripe with many entries is shared by several tasks, each with a vector of the stripe's length.
        """
        if self._n_bands == 1:
            return [(0, 1, 0, len(n_entries))]
        per_task = np.maximum(n_entries.sum() // self._n_bands, threads.DATA_PER_RESULT * np.diff(self._stripes)) + 1
        n_tasks = (n_entries // per_task).clip(1).tolist()
        return [(*ends, stripe, stripe + 1) for stripe, n in enumerate(n_tasks) for ends in self._groups(n)]

    def times(self, table: Array, out: Array, then: Callable[[slice], object], short: bool = False) -> Wave:
        """Return the tasks that write the product with a table of shape (n_columns, k) into ``out``.

        They call ``then`` with the rows of each finished band. ``short`` tasks use the cache less well.
        """
        of_slots = np.zeros((self._n_all_slots, table.shape[1]))
        of_slots[self._own_slots], of_stripes = table.take(self._frequent, 0), table[self._stripes[0] :]

        def multiply(first: int, end: int) -> None:
            self._slot_product(out, of_slots, first, end, kernels.FORWARD)
            self._tile_product(out, of_stripes, (first, end, 0, len(self._stripes) - 1), kernels.FORWARD)
            for band in pairwise(self._first_rows[first : end + 1]):
                then(slice(*band))

        n_tasks = self._n_bands if short else max(-(-len(out) // self._task_rows), 2 * threads.count())
        return [partial(multiply, *ends) for ends in self._groups(n_tasks)]

    def pull_back(self, values: Array, out: Array, power: int = 1) -> Iterator[Wave]:
        """Yield the tasks that add the transpose of a power of the entries, times ``values``, to ``out``."""
        stripes, parts = self._stripes.tolist(), dict[tuple[int, ...], Array]()
        slot_tasks, of_slots = self._slot_tasks(values, power)

        def multiply(share: tuple[int, int, int, int]) -> None:
            own = out[stripes[share[2]] : stripes[share[3]]]
            if share[0]:
                own = parts[share] = np.zeros_like(own)
            self._tile_product(values, own, share, power)

        def add(stripe: int) -> None:
            for share in self._shares:
                if share[0] and share[2] == stripe:
                    out[stripes[stripe] : stripes[stripe + 1]] += parts[share]

        yield [*(partial(multiply, share) for share in self._shares), *slot_tasks]
        if parts:
            yield [partial(add, stripe) for stripe in {share[2] for share in parts}]
        if len(of_slots):
            out[self._frequent] += of_slots.sum(axis=0)[self._own_slots]

    def pull_back_powers(self, values: Array, out: Array, powers: Sequence[int]) -> Iterator[Wave]:
        """Yield the tasks of `pull_back` for several powers, each with a table of zeros in ``out``."""
        for power, own in zip(powers, out, strict=True):
            yield from self.pull_back(values, own, power)

    def _slot_tasks(self, values: Array, power: int) -> tuple[Wave, Array]:
        """Return the tasks of a transposed product with the slots, and the table into which each writes."""
        width = values.shape[1]
        n_tasks = len(threads.parts(self._n_bands, width * self._slot_bytes, 8 * self._n_all_slots * width))
        of_slots = np.zeros((n_tasks if len(self._frequent) else 0, self._n_all_slots, width))
        bands = zip(of_slots, self._groups(n_tasks), strict=False)
        return [partial(self._slot_product, values, own, *ends, power) for own, ends in bands], of_slots

    def _groups(self, n: int) -> list[tuple[int, int]]:
        if (n := min(n, self._n_bands)) == 1:
            return [(0, self._n_bands)]
        return list(pairwise(self._n_bands * k // n for k in range(n + 1)))

    @abstractmethod
    def _slot_product(self, rows: Array, of_slots: Array, first: int, end: int, power: int) -> None:
        """Write the product of some bands with the slots into ``rows``, or add the transposed one to ``of_slots``."""

    @abstractmethod
    def _tile_product(self, rows: Array, columns: Array, ranges: tuple[int, ...], power: int) -> None:
        """Add the product of some bands and stripes. ``columns`` begins with the first of these stripes."""


class CsrTiles(Tiles):
    """The tiles of a CSR matrix whose indices have been checked.

    Parameters
    ----------
    features : csr_array or CategoricalRows
    stored : callable (slice) -> Stored
        Returns the rows of a band as they are to be stored.
    """

    def __init__(self, features: Features, stored: Callable[[slice], Stored]) -> None:
        super().__init__(features)
        n_rows, n_columns = features.shape
        bands = [slice(*ends) for ends in pairwise(self._first_rows)]
        n_stripes, frequent = -(-n_columns // SIDE), _frequent_columns(sample_of(features, 8 * MAX_SAMPLE))
        marks, counts = np.zeros(n_columns, np.uint16), np.zeros((len(bands), n_stripes, 2), np.int64)
        marks[frequent], self._n_slots = FIRST_SLOT + np.arange(len(frequent)), np.empty(n_rows, np.uint32)

        def count(band: int) -> int:
            own, n_slots = np.zeros(2 * n_stripes, np.int64), self._n_slots[bands[band]]
            kernels.compiled.count_tiles((*stored(bands[band]), marks, own, n_slots))
            counts[band] = own.reshape(-1, 2)
            return int(n_slots.sum())

        self._first_slots = [0, *accumulate(threads.each(count, range(len(bands)), calls_blas=False))]
        places = np.empty(n_columns, np.uint16)

        def number(first: int) -> NDArray[np.intp]:
            columns = np.flatnonzero(marks[first : first + SIDE] != 0) + first
            places[columns] = np.arange(len(columns), dtype=np.uint16)
            return columns

        of_stripes = threads.each(number, range(0, n_columns, SIDE), calls_blas=False)
        self.columns, self._stripes = np.concatenate(of_stripes), _starts(np.array(list(map(len, of_stripes))))
        self._frequent = np.searchsorted(self.columns, frequent)
        starts, value_starts = _starts(counts), _starts(counts[:, :, 1])
        entries, values = np.empty(starts[-1], np.uint32), np.empty(value_starts[-1])
        self._slots = np.empty(self._first_slots[-1], np.uint16)
        self._own_slots, self._n_all_slots = slice(FIRST_SLOT, None), FIRST_SLOT + len(frequent)
        self._slot_bytes = self._slots.nbytes

        def fill(band: int) -> None:
            rows, slots = stored(bands[band]), self._slots[self._first_slots[band] :]
            cursors = (table[:-1].reshape(len(bands), -1)[band].copy() for table in (starts, value_starts))
            kernels.compiled.fill_tiles((*rows, marks, places, *cursors, entries, values, slots))

        threads.each(fill, range(len(bands)), calls_blas=False)
        self._arrays = entries, values, starts, value_starts, self._bands, self._stripes
        self.n_bytes = sum(array.nbytes for array in (entries, values, self._slots, self._n_slots))
        self._shares = self._shares_of_stripes(counts.sum(axis=(0, 2)))

    def _slot_product(self, rows: Array, of_slots: Array, first: int, end: int, power: int) -> None:
        own = slice(self._first_rows[first], self._first_rows[end])
        arrays = self._slots[self._first_slots[first] :], self._n_slots[own], rows[own].ravel(), of_slots.ravel()
        kernels.compiled.slot_product(arrays, rows.shape[1], power == kernels.FORWARD)

    def _tile_product(self, rows: Array, columns: Array, ranges: tuple[int, ...], power: int) -> None:
        arrays = *self._arrays, rows.reshape(-1), columns.reshape(-1)
        kernels.compiled.tile_product(arrays, *ranges, rows.shape[1], power)


def _frequent_columns(features: Features) -> NDArray[np.intp]:
    """Return the columns that get a slot: those with the most ones in a sample, if rows have enough of them."""
    if features.nnz < MIN_ENTRIES_FOR_SLOTS:
        return np.empty(0, np.intp)
    n_runs = min(features.nnz // 8, MAX_SAMPLE) // SAMPLE_RUN
    sample = (np.arange(n_runs)[:, None] * (features.nnz // n_runs) + np.arange(SAMPLE_RUN)).ravel()
    columns, counts = np.unique(features.indices[sample[features.data[sample] == 1.0]], return_counts=True)
    columns, counts = columns[counts > 1], counts[counts > 1]
    best = np.argsort(counts, kind="stable")[FIRST_SLOT - N_SLOTS :]
    is_useful = counts[best].sum() / len(sample) * features.nnz >= MIN_SLOTS_PER_ROW * features.shape[0]
    return np.sort(columns[best]).astype(np.intp) if is_useful else np.empty(0, np.intp)


def _starts(counts: NDArray[Any]) -> NDArray[np.int64]:
    return np.concatenate([[0], counts.cumsum()])
