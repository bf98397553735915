"""Rows of numbers and categories, stored without their ones. They take about a third of the memory of CSR rows."""

from functools import cached_property
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import kernels, threads
from goco_mpi.linear.objectives.positions import Positions, rows_of

BLOCK_ROWS = 1 << 14
"""Rows that are expanded at a time if only some of their columns are wanted."""


class Layout(NamedTuple):
    """The features of a row: its numbers, then indicators of their gaps, then one feature per category.

    Attributes
    ----------
    means : ndarray of shape (n_numbers,)
        They replace missing numbers.
    gaps : ndarray of int32
        The numbers that have an indicator.
    starts : ndarray of int32, shape (n_categorical + 1,)
        The first feature of each categorical column, and the number of features.
    intercept : bool
        Whether a column of ones follows.
    sums_as_csr : bool
        Whether passes add the entries in the order of CSR rows. See `matrix.with_csr_sums`.
    """

    means: NDArray[np.float64]
    gaps: NDArray[np.int32]
    starts: NDArray[np.int32]
    intercept: bool = False
    sums_as_csr: bool = False


class CsrArrays(NamedTuple):
    """The arrays of CSR rows, for code that needs no more. The import of scipy takes a tenth of a short job."""

    data: NDArray[Any]
    indices: NDArray[Any]
    indptr: NDArray[Any]
    shape: tuple[int, int]

    @property
    def nnz(self) -> int:
        """Number of entries."""
        return len(self.data)


class CategoricalRows:
    """A sparse matrix that is stored as the columns of a table. Any index returns a ``csr_array``.

    Parameters
    ----------
    layout : Layout
    numbers : ndarray of shape (n_rows, n_numbers)
        With NaN for gaps.
    positions : Positions, or ndarray of int32 or uint16, shape (n_rows, n_categorical)
        The position of each category among those of its column. With -1, no feature is set.

    Examples
    --------
    >>> layout = Layout(np.array([4.0]), np.array([0], np.int32), np.array([2, 4], np.int32))
    >>> CategoricalRows(layout, np.array([[3.0], [np.nan]]), np.array([[1], [-1]], np.int32))[:].toarray()
    array([[3., 0., 0., 1.],
           [4., 1., 0., 0.]])
    """

    def __init__(self, layout: Layout, numbers: NDArray[Any], positions: NDArray[Any] | Positions) -> None:
        self.layout, self.numbers = layout, numbers
        self.positions = positions if isinstance(positions, Positions) else Positions([positions], positions.dtype)
        self.shape, self.dtype = (len(numbers), int(layout.starts[-1]) + layout.intercept), numbers.dtype

    @classmethod
    def empty(cls, layout: Layout, n_rows: int, dtype: np.dtype[Any]) -> CategoricalRows:
        """Return room for rows that have a known category in each column."""
        positions = Positions.empty(np.diff(layout.starts).tolist(), n_rows)
        return cls(layout, np.empty((n_rows, len(layout.means)), dtype), positions)

    @cached_property
    def nnz(self) -> int:
        """Number of entries, if no mean is 0 and all categories are known."""

        def of_numbers(rows: slice) -> int:
            return int(np.count_nonzero(self.numbers[rows] != 0.0) + np.count_nonzero(np.isnan(self.numbers[rows])))

        counts = threads.each(of_numbers, threads.parts(self.shape[0], self.numbers.nbytes), calls_blas=False)
        return sum(counts) + self.positions.size + self.layout.intercept * self.shape[0]

    @property
    def size(self) -> int:
        """The same as `nnz`, as in scipy."""
        return self.nnz

    def with_intercept(self, intercept: bool) -> CategoricalRows:
        """Return the same rows with or without a last column of ones."""
        return CategoricalRows(self.layout._replace(intercept=intercept), self.numbers, self.positions)

    def chosen(self, rows: Any) -> CategoricalRows:
        """Return some rows in the same form: views for a slice, otherwise a copy."""
        return CategoricalRows(self.layout, rows_of(self.numbers, rows), self.positions.chosen(rows))

    def sample(self, n_entries: int) -> CsrArrays:
        """Return evenly spread rows with about so many entries."""
        return self.chosen(slice(None, None, 1 + self.nnz // n_entries)).expanded()

    def __getitem__(self, index: Any) -> Any:
        if not isinstance(index, tuple):
            return self.chosen(index).tocsr()
        import scipy.sparse as sp

        rows, columns = self.chosen(index[0]), index[1]
        starts = range(0, max(rows.shape[0], 1), BLOCK_ROWS)
        return sp.csr_array(sp.vstack([rows[start : start + BLOCK_ROWS][:, columns] for start in starts], "csr"))

    def tocsr(self) -> Any:
        """Return all rows as a ``csr_array`` without stored zeros."""
        import scipy.sparse as sp

        matrix = sp.csr_array(self.shape, dtype=self.dtype)  # the constructor would check every index
        matrix.data, matrix.indices, matrix.indptr, _ = self.expanded()
        return matrix

    def expanded(self) -> CsrArrays:
        """Return the arrays of `tocsr`."""
        (means, gaps, starts, intercept, _), n_rows = self.layout, self.shape[0]
        width = len(means) + len(gaps) + self.positions.shape[1] + intercept
        if kernels.compiled is None or n_rows * width >= 2**31:
            return self._expanded_by_numpy(width)
        data, indices = np.empty(n_rows * width, self.dtype), np.empty(n_rows * width, np.int32)
        stored = (np.ascontiguousarray(one).reshape(-1) for one in (self.numbers, self.positions[:]))
        indptr = np.empty(n_rows + 1, np.int32)
        kernels.compiled.expand_categories((*stored, means, gaps, starts, data, indices, indptr), intercept)
        return CsrArrays(data[: indptr[-1]], indices[: indptr[-1]], indptr, self.shape)

    def _expanded_by_numpy(self, width: int) -> CsrArrays:
        (means, gaps, starts, *_), n_rows = self.layout, self.shape[0]
        is_gap, categorical = np.isnan(self.numbers), slice(starts[0], starts[0] + self.positions.shape[1])
        index_type = np.int32 if n_rows * width < 2**31 else np.int64
        values, indices = np.ones((n_rows, width), self.dtype), np.full((n_rows, width), starts[-1], index_type)
        values[:, : len(means)], values[:, len(means) : starts[0]] = (
            np.where(is_gap, means, self.numbers),
            is_gap[:, gaps],
        )
        indices[:, : starts[0]] = np.arange(starts[0])
        positions = self.positions[:]
        values[:, categorical], indices[:, categorical] = positions >= 0, np.maximum(positions, 0) + starts[:-1]
        is_stored = values != 0
        indptr = np.append(0, is_stored.sum(axis=1)).cumsum(dtype=index_type)
        return CsrArrays(values[is_stored], indices[is_stored], indptr, self.shape)
