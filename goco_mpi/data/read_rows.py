"""Reading selected rows of a source in one pass, into arrays that are allocated once."""

import functools
import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import threads
from goco_mpi.data.row_numbers import Rows, as_slice, count
from goco_mpi.data.source import Source, Values
from goco_mpi.data.tasks import in_order
from goco_mpi.linear.objectives.categorical import CategoricalRows
from goco_mpi.linear.objectives.features import copy_of, view_of

if TYPE_CHECKING:
    import scipy.sparse as sp

GAP_BYTES = 64 << 10
"""Unwanted rows between two wanted ones are read too if they are no longer than this: it is faster than another read.

Thakur, Gropp & Lusk, "Data sieving and collective I/O in ROMIO", 1999.
"""


class _Range(NamedTuple):
    """Consecutive rows of a source that are read at once."""

    start: int
    stop: int
    wanted: Rows
    """Which of these rows are wanted, counted from ``start``."""
    positions: Rows
    """Positions of the wanted rows in the result."""


def read_features(source: Source, parts: Sequence[Rows], intercept: bool, last_use: bool = False) -> Any:
    """Return the only result of `read_matrices` for these parts."""
    return read_matrices(source, [parts], intercept, last_use)[0]


def read_matrices(
    source: Source, selections: Sequence[Sequence[Rows]], intercept: bool, last_use: bool = False, compact: bool = False
) -> list[Any]:
    """Read the features of several selections of rows, such as training and test rows, in one pass.

    Parameters
    ----------
    source : Source
    selections : sequence of sequence of Rows
        For each result its parts, whose rows follow each other in it.
    intercept : bool
        Whether to append a column of ones.
    last_use : bool
        Whether the source may free these rows.
    compact : bool
        Whether to return `CategoricalRows`. The source must have their ``layout``.

    Returns
    -------
    list of ndarray, csr_array or CategoricalRows of shape (n_rows, n_features + intercept)

    Raises
    ------
    InputError
        If they cannot be read or are not finite.
    """
    kind = _CompactResult if compact else _SparseResult if source.sparse else _DenseResult
    results = [kind(source, parts, intercept) for parts in selections]
    ends = list(itertools.accumulate((result.n_rows for result in results), initial=0))

    def task(positions: Rows, read: Callable[[], Any]) -> list[Callable[[], None] | None]:
        block, numbers, appends = read(), np.r_[positions], []
        for result, (first, end) in zip(results, itertools.pairwise(ends), strict=True):
            if len(own := np.flatnonzero((first <= numbers) & (numbers < end))):
                rows = view_of(block, run) if isinstance(run := as_slice(own), slice) else copy_of(block, own)
                appends.append(result.add(rows, as_slice(numbers[own] - first)))
        return appends

    def task_of(part: _Range) -> Callable[[], list[Callable[[], None] | None]]:
        read = source.features_task(part.start, part.stop, last_use, part.wanted)
        return functools.partial(task, part.positions, read)

    parts = list(itertools.chain.from_iterable(selections))
    tasks = map(task_of, ranges(parts, source.block_bytes, source.row_bytes, source.cuts))
    for appends in (one() for one in tasks) if source.cuts is None else in_order(tasks):
        for append in filter(None, appends):
            append()
    return [result.matrix() for result in results]


def read_values(source: Source, parts: Sequence[Rows], name: Values = "targets") -> NDArray[np.float64]:
    """Read one of the `Source.values` of several selections of rows, one after the other.

    Raises
    ------
    InputError
        If they cannot be read or are not finite.
    """
    out = np.empty(sum(map(count, parts)))
    if threads.count() > 1:  # new pages take most of the time
        threads.touch(out)
    for part in ranges(parts, source.block_bytes, out.itemsize, source.cuts):
        out[part.positions] = source.values(name, part.start, part.stop, part.wanted)
    return out


def ranges(parts: Sequence[Rows], block_bytes: int, row_bytes: int, cuts: NDArray[np.int64] | None) -> Iterator[_Range]:
    """Divide selected rows at the cuts, or into about ``block_bytes``. The ranges come in ascending order."""
    length, gap = max(1, block_bytes // row_bytes), GAP_BYTES // row_bytes
    slices = [rows for rows in parts if isinstance(rows, slice)]
    if len(slices) == len(parts):
        positions = itertools.accumulate(map(count, slices), initial=0)
        for part, position in sorted(zip(slices, positions, strict=False), key=lambda pair: pair[0].start):
            inner = (
                range(part.start + length, part.stop, length)
                if cuts is None
                else cuts[(part.start < cuts) & (cuts < part.stop)].tolist()
            )
            for start, stop in itertools.pairwise([part.start, *inner, part.stop] if count(part) else ()):
                own = slice(position + start - part.start, position + stop - part.start)
                yield _Range(start, stop, slice(0, stop - start), own)
        return
    selected = np.concatenate([np.r_[rows] for rows in parts])
    order = np.argsort(selected, kind="stable")
    selected = selected[order]
    if cuts is not None:
        ends = np.searchsorted(selected, cuts)
    else:
        ends = np.flatnonzero((np.diff(selected) > gap + 1) | (np.diff(selected // length) > 0)) + 1
    for first, end in itertools.pairwise([0, *ends.tolist(), len(selected)]):
        if len(rows := selected[first:end]):
            start, stop = int(rows[0]), int(rows[-1]) + 1
            yield _Range(start, stop, as_slice(rows - start), order[first:end])


class _DenseResult:
    """An array into which any thread writes rows."""

    def __init__(self, source: Source, parts: Sequence[Rows], intercept: bool) -> None:
        self.n_rows, self._n_features = sum(map(count, parts)), source.n_features
        self._out = np.empty((self.n_rows, source.n_features + intercept), source.dtype)
        if source.cuts is None and threads.count() > 1:  # otherwise the threads write the rows themselves
            for start, stop in itertools.pairwise(np.cumsum([0, *map(count, parts)])):
                threads.touch(self._out[start:stop])

    def add(self, block: Any, positions: Rows) -> Callable[[], None] | None:
        """Take rows in any thread. If a function is returned, the caller's thread must call it, in order."""
        self._out[positions, : self._n_features] = block
        self._out[positions, self._n_features :] = 1.0
        return None

    def matrix(self) -> Any:
        return self._out


class _CompactResult:
    """`CategoricalRows`, with the methods of `_DenseResult`."""

    def __init__(self, source: Source, parts: Sequence[Rows], intercept: bool) -> None:
        assert source.layout is not None  # see read_matrices
        self.n_rows = sum(map(count, parts))
        self._out = CategoricalRows.empty(source.layout._replace(intercept=intercept), self.n_rows, source.dtype)

    def add(self, block: CategoricalRows, positions: Rows) -> Callable[[], None] | None:
        self._out.numbers[positions], self._out.positions[positions] = block.numbers, block.positions
        return None

    def matrix(self) -> Any:
        return self._out


class _SparseResult:
    """CSR rows, with the methods of `_DenseResult`."""

    def __init__(self, source: Source, parts: Sequence[Rows], intercept: bool) -> None:
        self.n_rows, self._n_columns = sum(map(count, parts)), source.n_features + intercept
        self._dtype, self._intercept, self._n_taken = source.dtype, intercept, 0
        self._lengths, self._positions = np.empty(self.n_rows, np.int64), np.empty(self.n_rows, np.intp)
        # They grow: the system moves large blocks without copying them, which `resize` of numpy 2.5 does not.
        self._data, self._indices = bytearray(), bytearray()

    def add(self, block: Any, positions: Rows) -> Callable[[], None] | None:
        if isinstance(block, CategoricalRows):
            block = block.with_intercept(self._intercept).tocsr()
        values, columns, lengths = block.data, block.indices, np.diff(block.indptr)
        if block.shape[1] < self._n_columns:
            values = np.insert(values, block.indptr[1:], 1.0)
            columns, lengths = np.insert(columns, block.indptr[1:], self._n_columns - 1), lengths + 1

        def append() -> None:
            self._data += np.ascontiguousarray(values, self._dtype).data
            self._indices += np.ascontiguousarray(columns, np.int32).data
            rows = slice(self._n_taken, self._n_taken + len(lengths))
            self._lengths[rows], self._positions[rows], self._n_taken = lengths, np.r_[positions], rows.stop

        return append

    def matrix(self) -> sp.csr_array:
        import scipy.sparse as sp

        indptr = np.concatenate([[0], np.cumsum(self._lengths)])
        if indptr[-1] <= np.iinfo(np.int32).max:
            indptr = indptr.astype(np.int32)
        arrays = np.frombuffer(self._data, self._dtype), np.frombuffer(self._indices, np.int32), indptr
        matrix = sp.csr_array(arrays, shape=(self.n_rows, self._n_columns))
        if (np.diff(self._positions) == 1).all():
            return matrix
        order = np.empty_like(self._positions)
        order[self._positions] = np.arange(self.n_rows)
        return matrix[order]
