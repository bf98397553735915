"""A compact copy of wide sparse rows, with which threads multiply without a vector of full length each.

The rows are cut into *bands*, and the columns into *stripes*, of at most 2^16 each. A *tile* has the entries of a band
in one stripe: 4 bytes for row and column, and the value unless it is 1. The part of a vector for one stripe stays in
the cache. Columns without entries are left out.

Threads share the bands for a product, and the stripes for a product with the transpose.

References
----------
Buluç, Fineman, Frigo, Gilbert & Leiserson, "Parallel sparse matrix-vector and matrix-transpose-vector multiplication
using compressed sparse blocks", SPAA 2009.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import pairwise
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core import threads
from goco_mpi.core.objectives import kernels
from goco_mpi.core.objectives.features import Array, Features

Wave = list[Callable[[], object]]
"""Tasks that may run at the same time."""

SIDE = 1 << 16
ENTRY_BYTES = 4
FORWARD = -1
"""Takes the place of the power for a product with the matrix itself."""


class Tiles:
    """The tiles of a CSR matrix whose indices have been checked.

    Parameters
    ----------
    features : csr_array
    block : callable (slice) -> csr_array
        Returns the rows of a band as they are to be stored.

    Attributes
    ----------
    columns : ndarray of int
        The columns that have entries. Vectors have a place for each of them.
    """

    def __init__(self, features: Features, block: Callable[[slice], Features]) -> None:
        n_rows, n_columns = features.shape
        self._n_bands = max(len(threads.parts(n_rows, ENTRY_BYTES * features.nnz)), -(-n_rows // SIDE))
        self._bands = np.arange(self._n_bands + 1) * n_rows // self._n_bands
        bands = [slice(*ends) for ends in pairwise(self._bands.tolist())]
        n_stripes = -(-n_columns // SIDE)
        used, counts = np.zeros(n_columns, np.uint8), np.zeros((len(bands), n_stripes, 2), np.int64)

        def count(band: int) -> None:
            rows, own = block(bands[band]), np.zeros(2 * n_stripes, np.int64)
            kernels.compiled.count_tiles((rows.data, rows.indices, used, own))
            counts[band] = own.reshape(-1, 2)

        threads.each(count, range(len(bands)))
        self.columns = np.flatnonzero(used.view(np.bool_))
        self._stripes = np.searchsorted(self.columns, np.arange(n_stripes + 1) * SIDE)
        places = np.empty(n_columns, np.uint16)
        for first, end in pairwise(self._stripes.tolist()):
            places[self.columns[first:end]] = np.arange(end - first, dtype=np.uint16)
        starts, value_starts = _starts(counts), _starts(counts[:, :, 1])
        entries, values = np.empty(starts[-1], np.uint32), np.empty(value_starts[-1])

        def fill(band: int) -> None:
            rows = block(bands[band])
            cursors = (table[:-1].reshape(len(bands), -1)[band].copy() for table in (starts, value_starts))
            kernels.compiled.fill_tiles((rows.data, rows.indices, rows.indptr, places, *cursors, entries, values))

        threads.each(fill, range(len(bands)))
        self._arrays = entries, values, starts, value_starts, self._bands, self._stripes
        # A stripe with many entries is shared by several tasks, each with a vector of the stripe's length.
        per_task = np.maximum(len(entries) // len(bands), threads.DATA_PER_RESULT * np.diff(self._stripes)) + 1
        self._n_tasks: list[int] = (counts.sum(axis=(0, 2)) // per_task).clip(1).tolist()

    def times(self, table: Array, out: Array, then: Callable[[slice], object], short: bool = False) -> Wave:
        """Return the tasks that write the product with a table of shape (n_columns, k) into ``out``.

        They call ``then`` with the rows of each finished band. ``short`` tasks use the cache less well.
        """

        def multiply(first: int, end: int) -> None:
            ends = self._bands[first : end + 1].tolist()
            out[ends[0] : ends[-1]] = 0.0
            self._product(out, table, (first, end, 0, len(self._n_tasks)), FORWARD)
            for band in pairwise(ends):
                then(slice(*band))

        return [partial(multiply, *ends) for ends in self._groups(self._n_bands if short else 2 * threads.count())]

    def pull_back(self, values: Array, out: Array, power: int = 1) -> Iterator[Wave]:
        """Yield the tasks that add the transpose of a power of the entries, times ``values``, to ``out``."""
        parts: dict[tuple[int, int], Array] = {}
        stripes = [out[first:end] for first, end in pairwise(self._stripes.tolist())]

        def multiply(stripe: int, first: int, end: int) -> None:
            own = parts[stripe, first] = np.zeros_like(stripes[stripe]) if first else stripes[stripe]
            self._product(values, own, (first, end, stripe, stripe + 1), power)

        def add(stripe: int) -> None:
            for first, _ in self._groups(self._n_tasks[stripe])[1:]:
                stripes[stripe] += parts[stripe, first]

        yield [partial(multiply, stripe, *ends) for stripe, n in enumerate(self._n_tasks) for ends in self._groups(n)]
        yield [partial(add, stripe) for stripe, n in enumerate(self._n_tasks) if n > 1]

    def _groups(self, n: int) -> list[tuple[int, int]]:
        n = min(n, self._n_bands)
        return list(pairwise(self._n_bands * k // n for k in range(n + 1)))

    def _product(self, rows: Array, columns: Array, ranges: tuple[int, ...], power: int) -> None:
        arrays = *self._arrays, rows.reshape(-1), columns.reshape(-1)
        kernels.compiled.tile_product(arrays, *ranges, rows.shape[1], power)


def _starts(counts: NDArray[Any]) -> NDArray[np.int64]:
    return np.concatenate([[0], counts.cumsum()])
