"""Reading selected rows of a source into one array, which is allocated once."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import threads
from goco_mpi.data.source import Source
from goco_mpi.data.split import Rows, count
from goco_mpi.data.tasks import in_order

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
    """Read the features of several selections of rows, one after the other.

    Parameters
    ----------
    source : Source
    parts : sequence of Rows
    intercept : bool
        Whether to append a column of ones.
    last_use : bool
        Whether the source may free these rows.

    Returns
    -------
    ndarray or csr_array of shape (n_rows, n_features + intercept)

    Raises
    ------
    InputError
        If they cannot be read or are not finite.
    """
    if source.sparse:
        return _read_sparse(source, parts, intercept, last_use)
    n_features = source.n_features
    out = np.empty((sum(map(count, parts)), n_features + intercept), source.dtype)
    if source.cuts is None and threads.count() > 1:  # otherwise the threads write the rows themselves
        for start, stop in itertools.pairwise(np.cumsum([0, *map(count, parts)])):
            threads.touch(out[start:stop])

    def store(part: _Range, block: Any) -> None:
        out[part.positions, :n_features] = block
        out[part.positions, n_features:] = 1.0

    for _ in _each_range(source, parts, last_use, store):
        pass
    return out


def _each_range(
    source: Source, parts: Sequence[Rows], last_use: bool, use: Callable[[_Range, Any], Any]
) -> Iterator[Any]:
    """Yield the results of a function for the wanted features of each range; on all cores if the source allows it."""

    def task(part: _Range, read: Callable[[], Any]) -> Any:
        return use(part, read() if isinstance(part.wanted, slice) else read()[part.wanted])

    def task_of(part: _Range) -> Callable[[], Any]:
        if source.before_block is not None:
            source.before_block()
        return functools.partial(task, part, source.features_task(part.start, part.stop, last_use))

    tasks = map(task_of, _ranges(parts, source.block_bytes, source.row_bytes, source.cuts))
    return (one() for one in tasks) if source.cuts is None else in_order(tasks)


def read_targets(source: Source, parts: Sequence[Rows], fold_keys: bool = False) -> NDArray[np.float64]:
    """Read the targets, or else the ``fold_keys``, of several selections of rows, one after the other.

    Raises
    ------
    InputError
        If they cannot be read or are not finite.
    """
    out, read = np.empty(sum(map(count, parts))), source.fold_keys if fold_keys else source.targets
    for part in _ranges(parts, source.block_bytes, out.itemsize, source.cuts):
        out[part.positions] = read(part.start, part.stop)[part.wanted]
    return out


def _ranges(
    parts: Sequence[Rows], block_bytes: int, row_bytes: int, cuts: NDArray[np.int64] | None
) -> Iterator[_Range]:
    """Divide selected rows at the cuts, or into about ``block_bytes``. Rows of an array are read in ascending order."""
    length, gap = max(1, block_bytes // row_bytes), GAP_BYTES // row_bytes
    slices = [rows for rows in parts if isinstance(rows, slice)]
    if len(slices) == len(parts):
        position = 0
        for part in filter(count, slices):
            inner = (
                range(part.start + length, part.stop, length)
                if cuts is None
                else cuts[(part.start < cuts) & (cuts < part.stop)].tolist()
            )
            for start, stop in itertools.pairwise([part.start, *inner, part.stop]):
                yield _Range(start, stop, slice(None), slice(position, position + stop - start))
                position += stop - start
        return
    selected = np.concatenate([np.r_[rows] for rows in parts])
    order = np.argsort(selected, kind="stable")
    selected = selected[order]
    if cuts is not None:
        ends = np.searchsorted(selected, cuts)
    else:
        ends = np.flatnonzero((np.diff(selected) > gap + 1) | (np.diff(selected // length) > 0)) + 1
    for first, end in itertools.pairwise([0, *ends.tolist(), len(selected)]):
        rows = selected[first:end]
        if len(rows):
            start, stop = int(rows[0]), int(rows[-1]) + 1
            if cuts is not None:  # the whole block is read anyway
                start, stop = cuts[np.searchsorted(cuts, start, side="right") - 1 :][:2].tolist()
            yield _Range(start, stop, rows - start, order[first:end])


def _read_sparse(source: Source, parts: Sequence[Rows], intercept: bool, last_use: bool) -> sp.csr_array:
    import scipy.sparse as sp

    n_rows, n_columns = sum(map(count, parts)), source.n_features + intercept
    lengths, positions = np.empty(n_rows, np.int64), np.empty(n_rows, np.intp)
    # Extended as rows arrive: the system moves large blocks without copying them, which `resize` of numpy 2.5 does not.
    data, indices = bytearray(), bytearray()
    row = stored = 0

    def extended(part: _Range, block: Any) -> tuple[Any, ...]:
        values, columns = block.data, block.indices
        if intercept:
            values = np.insert(values, block.indptr[1:], 1.0)
            columns = np.insert(columns, block.indptr[1:], n_columns - 1)
        return part, values, columns, np.diff(block.indptr) + intercept

    for part, values, columns, sizes in _each_range(source, parts, last_use, extended):
        data += np.ascontiguousarray(values, source.dtype).data
        indices += np.ascontiguousarray(columns, np.int32).data
        rows = slice(row, row + len(sizes))
        lengths[rows], positions[rows] = sizes, np.r_[part.positions]
        row, stored = rows.stop, stored + len(values)
    indptr = np.concatenate([[0], np.cumsum(lengths)])
    if stored <= np.iinfo(np.int32).max:
        indptr = indptr.astype(np.int32)
    arrays = np.frombuffer(data, source.dtype), np.frombuffer(indices, np.int32), indptr
    matrix = sp.csr_array(arrays, shape=(n_rows, n_columns))
    ascending = bool((np.diff(positions) == 1).all())
    return matrix if ascending else matrix[np.argsort(positions)]
