"""Weighted statistics of the columns from all rows, and the coordinates in which a solver works.

A solver leaves out columns that are empty, or constant beside an intercept. It centres those whose mean is far larger
than their deviation. It does not scale any: floating-point arithmetic is as exact in any unit.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core import vectors
from goco_mpi.core.objectives import LeastSquares
from goco_mpi.core.objectives.passes import moments
from goco_mpi.core.solvers.shard_terms import RowTerms, Term
from goco_mpi.core.vectors import Array

EPSILON = float(np.finfo(np.float64).eps)
MAX_WHOLE = 2048
"""Largest number of columns whose Hessian is used whole. Data with more are *wide*."""
MAX_OFFSET = 16.0
"""Ratio of mean to deviation from which a column is centred."""
MIN_SQUARE, MAX_SQUARE = 1e-280, 1e280
"""Range of the mean square of a column in which no product underflows or overflows."""


@dataclass(frozen=True, eq=False)
class Columns:
    """The columns that a solver uses.

    A solver's *point* has their coefficients, for shifted features and targets. The model's *parameters* have those of
    all columns, for the data as they are.

    Attributes
    ----------
    n_all : int
        Number of all columns, with that of the intercept.
    used : ndarray of int
    has_intercept : bool
        Whether the last column is 1 in all rows, and has no penalty.
    shift : ndarray of shape (n_all,) or None
    target_shift : float
    constants : dict of int to float
        The value of each constant column that is left out.
    squares : ndarray like ``used``
        The weighted mean square of each shifted column.
    counts : ndarray like ``used``
        For wide data, the number of rows in which a column has an entry.
    weight, mean_target : float
        The sum of the weights, and the weighted mean of the shifted targets.
    n_rows, n_entries : int
        Numbers of the rows with a weight above 0, and of the stored features.
    resolution : float
        Relative rounding error of the stored features.
    """

    n_all: int
    used: NDArray[np.intp]
    has_intercept: bool = False
    shift: Array | None = None
    target_shift: float = 0.0
    constants: dict[int, float] = field(default_factory=dict)
    squares: Array = field(default_factory=lambda: np.empty(0))
    counts: NDArray[np.float32] = field(default_factory=lambda: np.empty(0, np.float32))
    weight: float = 0.0
    mean_target: float = 0.0
    n_rows: int = 0
    n_entries: int = 0
    resolution: float = EPSILON

    def __deepcopy__(self, memo: object) -> Columns:
        """Return the same object, which never changes. Prepared pieces are found by its identity."""
        return self

    @property
    def is_dense(self) -> bool:
        """Whether most entries of these columns are stored."""
        return 2 * self.n_entries > self.n_rows * len(self.used)

    def places(self) -> NDArray[np.int32]:
        """Return the place of each column in ``used``, or -1."""
        places = np.full(self.n_all, -1, np.int32)
        places[self.used] = np.arange(len(self.used), dtype=np.int32)
        return places

    def point(self, params: Array) -> Array:
        """Return the point with the same outputs as these parameters."""
        table = params.reshape(self.n_all, -1)
        point = table[self.used]
        if self.has_intercept:
            point[-1] += self._offset(table) + sum(value * table[column] for column, value in self.constants.items())
        return point.reshape(-1)

    def params(self, point: Array, n_outputs: int) -> Array:
        """Return the parameters of a point."""
        table = np.zeros((self.n_all, n_outputs))
        vectors.each(table.__setitem__, self.used, point.reshape(-1, n_outputs))
        if self.has_intercept:
            table[-1] -= self._offset(table)
        return table.reshape(-1)

    def _offset(self, table: Array) -> Array | float:
        return (0.0 if self.shift is None else np.einsum("i,ik", self.shift, table)) - self.target_shift


class ColumnSums:
    """Measures the `Columns` in one to three sums: counts for wide data, moments, and moments about large means.

    Attributes
    ----------
    columns : Columns
        Complete when ``is_done``, unless ``error`` is set.
    is_done : bool
    error : str or None
        The reason for which no model can be fitted.
    """

    def __init__(self, n_columns: int) -> None:
        self.columns = Columns(n_columns, np.arange(n_columns))
        self.is_done = False
        self.error: str | None = None
        self._counts_next = n_columns > MAX_WHOLE

    def term(self, terms: RowTerms, piece: int) -> Term:
        """Return what a piece adds to the next sum."""
        found = terms.piece(piece, self.columns)
        rows, matrix = found.rows, found.rows.matrix
        n_rows = vectors.total(np.count_nonzero, rows.weights)
        if self._counts_next:
            if matrix.is_dense:
                return np.full(matrix.n_columns, float(n_rows))
            return found.term(matrix.pull_back(np.ones((rows.n_rows, 1)), (0,)).reshape(-1), 1)
        with np.errstate(over="ignore", invalid="ignore"):
            sums = moments(LeastSquares(1, 0.0), np.zeros((matrix.n_columns, 1)), rows)
        weight, targets = vectors.total(np.sum, rows.weights), vectors.dot(rows.weights, rows.targets)
        numbers = [weight, targets, n_rows, rows.features.size, n_rows * (rows.features.dtype == np.float32)]
        return found.term(np.append(sums[:, :, 0].T, numbers), 2)

    def take_sum(self, terms: RowTerms, total: Array) -> None:
        """Continue with the sum over all pieces."""
        columns, objective = self.columns, terms.objective
        if self._counts_next:
            used = np.flatnonzero(total > 0.0)
            self.columns, self._counts_next = replace(columns, used=used, counts=total[used].astype(np.float32)), False
            return
        weight, targets, n_rows, n_entries, n_single = total[-5:].tolist()
        self.is_done = True
        if not weight > 0.0:
            self.error = "sample_weight must have a value above 0. Got only zeros."
            return
        with np.errstate(over="ignore"):
            means, squares = total[:-5:2] / weight, total[1:-5:2] / weight
        l2 = objective.strengths[:: objective.n_outputs]
        self.error = _range_error(columns.used, means, squares, l2)
        if self.error is not None:
            return
        is_last_free = columns.used[-1:].tolist() == [columns.n_all - 1] and objective.penalty.is_free(-1)
        is_last_free &= terms.may_have_intercept
        has_intercept = bool(is_last_free and abs(means[-1] - 1.0) + abs(squares[-1] - 1.0) < 1e-9)
        kept = squares > MIN_SQUARE
        if has_intercept and columns.shift is None:
            offset = np.flatnonzero((kept & (means**2 * (1.0 + MAX_OFFSET**-2) > squares))[:-1])
            if len(offset):
                shift = np.zeros(columns.n_all)
                shift[columns.used[offset]] = means[offset]
                self.columns, self.is_done = replace(columns, shift=shift), False
                return
        if columns.shift is not None:
            centres = columns.shift[columns.used]
            is_constant = (centres != 0.0) & (squares - means**2 <= (EPSILON * centres) ** 2 + 1e-8 * squares)
            kept &= ~is_constant
            columns = _without_shifts(columns, columns.used[is_constant].tolist())
        target_shift = targets / weight if has_intercept and objective.quadratic else 0.0
        index = slice(None) if kept.all() else kept
        self.columns = replace(
            columns,
            used=columns.used[index],
            has_intercept=has_intercept,
            target_shift=target_shift,
            squares=squares[index],
            counts=columns.counts[index] if len(columns.counts) else columns.counts,
            weight=weight,
            mean_target=targets / weight - target_shift,
            n_rows=round(n_rows),
            n_entries=round(n_entries),
            resolution=float(np.finfo(np.float32).eps) if n_single else EPSILON,
        )


def _without_shifts(columns: Columns, constant: list[int]) -> Columns:
    """Return the columns with these as constants, which need no shift as their coefficients are 0."""
    if columns.shift is None or not constant:
        return columns
    shift = columns.shift.copy()
    shift[constant] = 0.0
    constants = {column: float(columns.shift[column]) for column in constant}
    return replace(columns, shift=shift if shift.any() else None, constants=constants)


def _range_error(used: NDArray[np.intp], means: Array, squares: Array, l2: Array) -> str | None:
    """Return a message if a column has values with which float64 cannot compute."""
    if not squares.max(initial=0.0) < MAX_SQUARE:
        place = int(np.argmin(squares < MAX_SQUARE))
        if np.isnan(squares[place]):
            return f"X contains NaN in feature {used[place]}. Fill in the missing values, or leave out their rows."
        return f"X must have smaller values: feature {used[place]} contains infinity or exceeds 1e140. Scale it."
    tiny = used[(squares <= MIN_SQUARE) & (means != 0.0)]
    if not l2[tiny].all():
        return f"X must have larger values: feature {tiny[l2[tiny] == 0.0][0]} is below 1e-140. Scale it."
    return None
