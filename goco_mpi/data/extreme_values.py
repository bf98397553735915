"""Winsorized standard deviations of the numbers, from a sample of rows that does not depend on the shards."""

from collections.abc import Mapping

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.compute.vectors import Array
from goco_mpi.data.row_numbers import Rows, count, select
from goco_mpi.data.split import SPAN_ROWS, Split

SAMPLED_ENTRIES, MIN_SAMPLED_ROWS, MAX_SAMPLED_ROWS = 1 << 18, 64, 4096
MAX_DISTANCE = 10.0
"""Distance from the median at which values are clipped, in usual distances: 6.7 deviations of a normal column."""
MIN_VARYING_ROWS = 8
"""Rows of the sample that must differ from the median to show a usual distance."""


def sampled_rows(split: Split, owned: Mapping[int, Rows], n_numbers: int) -> dict[int, Rows]:
    """Return the rows of each ``owned`` shard that belong to the sample, which has one row of each span of rows."""
    span = -(-split.n_train // min(max(SAMPLED_ENTRIES // n_numbers, MIN_SAMPLED_ROWS), MAX_SAMPLED_ROWS))
    starts = np.arange(0, split.n_train, span)
    chosen = starts + stream(0, Purpose.SAMPLE).integers(span, size=len(starts))

    def among(shard: int, start: int) -> NDArray[np.intp]:
        positions = select(split.shards[shard], slice(start, min(start + SPAN_ROWS, count(owned[shard]))))
        if isinstance(positions, slice):
            inside = chosen[slice(*chosen.searchsorted([positions.start, positions.stop]))]
            return np.asarray(start + inside - positions.start)
        return start + np.flatnonzero(chosen[positions // span] == positions)

    return {
        shard: select(rows, np.concatenate([among(shard, start) for start in range(0, count(rows), SPAN_ROWS)]))
        for shard, rows in owned.items()
        if count(rows)
    }


def winsorized_deviations(values: Array, weights: Array) -> Array:
    """Return the deviation of each column after its extreme values are clipped; NaN if too few of its values vary.

    The usual distance is the median of the distances from the median that are not 0. So neither the rare ones of an
    indicator nor the amounts among many zeros are extreme. A missing value is NaN, and counts as the median.

    Examples
    --------
    >>> values = np.array([[0.0, 0.0]] * 90 + [[1.0, 1.0]] * 9 + [[1.0, 1e9]])
    >>> winsorized_deviations(values, np.ones(100)).round(2).tolist()
    [0.3, 1.03]
    """
    columns, shares = np.ascontiguousarray(values.T), weights / weights.sum()
    distances = np.nan_to_num(columns - _medians(columns, shares * ~np.isnan(columns)))
    is_varying = distances != 0.0
    limits = MAX_DISTANCE * _medians(np.abs(distances), shares * is_varying)
    clipped = distances.clip(-limits, limits)
    variances = (shares * (clipped - (shares * clipped).sum(axis=1, keepdims=True)) ** 2).sum(axis=1)
    return np.asarray(np.where(is_varying.sum(axis=1) >= MIN_VARYING_ROWS, np.sqrt(variances), np.nan))


def _medians(columns: Array, weights: Array) -> Array:
    """Return the lower weighted median of each row. Rounding does not decide at exactly half of the weight."""
    order = columns.argsort(axis=1)
    sums = np.take_along_axis(weights, order, 1).cumsum(axis=1)
    middle = (sums >= (0.5 - 1e-9) * sums[:, -1:]).argmax(axis=1, keepdims=True)
    return np.take_along_axis(columns, np.take_along_axis(order, middle, 1), 1)
