"""The categories of a table's rows, as their positions among the categories of each column."""

import itertools
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

MANY_ROWS = 1 << 14
"""Rows from which each column has its own type. On fewer, a call of a kernel for each type would take too long."""


class Positions:
    """A table of shape (n_rows, n_columns) whose columns may have different types. An index returns an ndarray.

    Parameters
    ----------
    tables : sequence of ndarray
        Neighbouring columns of one type each.
    dtype : dtype
        The type that holds all columns. In a signed one, -1 stands for an unknown category.

    Examples
    --------
    >>> [(table.shape[1], table.itemsize) for table in Positions.empty([3, 256, 257, 10**5], 10**5).tables]
    [(2, 1), (1, 2), (1, 4)]
    """

    def __init__(self, tables: Sequence[NDArray[Any]], dtype: np.dtype[Any]) -> None:
        self.tables, self.dtype = tuple(tables), dtype
        self.shape = len(tables[0]), sum(table.shape[1] for table in tables)
        self.size, self.nbytes = self.shape[0] * self.shape[1], sum(table.nbytes for table in tables)

    @classmethod
    def empty(cls, widths: Sequence[int], n_rows: int) -> Positions:
        """Return room for the known categories of columns with so many. A pass reads them column by column."""
        common = common_type(widths)
        if n_rows < MANY_ROWS or not len(widths):
            return cls([np.empty((n_rows, len(widths)), common, order="F")], common)
        runs = itertools.groupby(map(smallest_type, widths))
        return cls([np.empty((n_rows, len(list(run))), dtype, order="F") for dtype, run in runs], common)

    def __len__(self) -> int:
        return self.shape[0]

    def __getitem__(self, rows: Any) -> NDArray[Any]:
        own = self.chosen(rows)
        if len(own.tables) == 1:
            return own.tables[0].astype(self.dtype, copy=False)
        return np.concatenate(own.tables, axis=1, dtype=self.dtype)

    def __array__(self, dtype: Any = None, copy: bool | None = None) -> NDArray[Any]:
        return np.array(self[:], dtype) if copy else np.asarray(self[:], dtype)

    def __setitem__(self, rows: Any, values: NDArray[Any] | Positions) -> None:
        values = np.asarray(values)
        for columns, table in self.runs():
            table[rows] = values[:, columns]

    def runs(self) -> Iterator[tuple[slice, NDArray[Any]]]:
        """Yield each of the ``tables`` with its columns."""
        ends = itertools.accumulate((table.shape[1] for table in self.tables), initial=0)
        return zip(itertools.starmap(slice, itertools.pairwise(ends)), self.tables, strict=True)

    def columns(self) -> list[NDArray[Any]]:
        """Return a view of each column."""
        return [column for table in self.tables for column in table.T]

    def chosen(self, rows: Any) -> Positions:
        """Return some rows in the same form: views for a slice, otherwise a copy."""
        return Positions([rows_of(table, rows) for table in self.tables], self.dtype)


def smallest_type(width: int) -> np.dtype[Any]:
    """Return the type for the positions of a column with so many categories."""
    return np.dtype(np.uint8 if width <= 1 << 8 else np.uint16 if width <= 1 << 16 else np.int32)


def common_type(widths: Sequence[int]) -> np.dtype[Any]:
    """Return `Positions.dtype` for known categories. Stored checksums depend on it."""
    return np.promote_types(smallest_type(max(widths, default=0)), np.uint16)


def rows_of(table: NDArray[Any], rows: Any) -> NDArray[Any]:
    """Return ``table[rows]``. For a contiguous table that takes less time, and keeps the order of its memory."""
    if not (isinstance(rows, np.ndarray) and rows.dtype.kind == "i" and table.flags.forc):
        return np.asarray(table[rows])
    return np.asarray(table.take(rows, 0) if table.flags.c_contiguous else table.T.take(rows, 1).T)
