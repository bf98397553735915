"""Refuse features that each rank has scaled by its own rows, as a scaler of scikit-learn does in a pipeline."""

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
import scipy.sparse as sp

from goco_mpi.errors import ArgumentError

SCALED_PER_RANK = "scaled_per_rank"
"""The value of ``distributed`` that accepts such features."""
N_COLUMNS, N_VALUES, MIN_ROWS = 6, 16, 5
"""Columns that are examined, values of each that are compared, and rows that a rank needs for that."""
TOLERANCE, N_DIGITS = 1e-6, 6


class Trace(NamedTuple):
    """The mark that a scaler has left in a column, and the smallest values above the column's minimum."""

    mark: str
    values: frozenset[float]


def traces_of(features: Any) -> dict[int, Trace] | None:
    """Return the traces in some columns of one rank; None if its features cannot show any."""
    n_rows, n_columns = features.shape
    if sp.issparse(features) or n_rows < MIN_ROWS:
        return None
    found = {}
    for place in sorted(set(np.linspace(0, n_columns - 1, N_COLUMNS).astype(int).tolist())):
        column = features[:, place].astype(np.float64)
        with np.errstate(all="ignore"):
            mark = _mark(column)
        if mark is not None:
            found[place] = Trace(mark, frozenset(np.unique(column)[1:-1][:N_VALUES].round(N_DIGITS).tolist()))
    return found


def _mark(column: Any) -> str | None:
    if abs(column.mean()) < TOLERANCE:
        variance = column.var()
        if min(abs(variance - 1.0), abs(variance * len(column) / (len(column) - 1) - 1.0)) < TOLERANCE:
            return "mean 0 and variance 1"
    # Shares, pixels and clipped values have this range too, but many of them lie at its ends.
    if np.count_nonzero(column < TOLERANCE) == 1 == np.count_nonzero(column > 1.0 - TOLERANCE):
        is_grid = np.ptp(np.diff(np.sort(column))) < TOLERANCE  # as of numpy.linspace
        if not is_grid and max(abs(column.min()), abs(column.max() - 1.0)) < TOLERANCE:
            return "the range from 0 to 1"
    return None


def check_traces(of_ranks: Sequence[dict[int, Trace] | None]) -> None:
    """Raise an `ArgumentError` if a column has one mark on all ranks, but other values on some.

    Ranks with the same values, as in a balanced design or on a rating scale, have the same units.
    """
    first, *others = [traces for traces in of_ranks if traces is not None] or [{}]
    for place, (mark, values) in first.items():
        has_one_mark = all(place in other and other[place].mark == mark for other in others)
        if has_one_mark and any(4 * len(values & other[place].values) < len(values) for other in others):
            raise ArgumentError(
                f"X must have the same units on all ranks. Column {place} has exactly {mark} on each, so each rank has "
                "scaled its rows alone. Use goco_mpi.StandardScaler(distributed=True). If that scaling is intended, "
                f"set distributed={SCALED_PER_RANK!r}."
            )
