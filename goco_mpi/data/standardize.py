"""Centring and scaling features by the mean and deviation of all training rows, of which each rank has some.

The sums of each shard are computed by one rank and added in the order of the shards. The result is therefore the same
to the last bit for any number of ranks.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.data.row_numbers import Rows, count
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.objectives.features import entries_of
from goco_mpi.pieces.ranks import Ranks, equal_part

BLOCK_BYTES = 1 << 18
"""Size of the float64 blocks that dense features are processed in: they fit into the processor's cache."""
SPARSE_ROWS = 1 << 10
"""Rows of the blocks that CSR features are processed in. A constant, so that sums are the same on every rank."""
MIN_PART_LENGTH = 1 << 10
"""Columns from which it pays to add them up on a further rank."""
CONSTANT = 1e-12
"""A column whose deviation is at most this part of its mean is constant: the rest is rounding."""
FAR_FROM_ZERO = 4.0
"""Ratio of mean to deviation from which the root mean square of a sparse column says nothing about its spread."""
SAMPLED_ENTRIES, MIN_SAMPLED_ROWS = 1 << 19, 100
"""Size of the sample of all ranks for `sampled_deviations`."""


@dataclass(frozen=True, eq=False)
class Scaling:
    """Shift and scale that standardize the features: (features - shift) / scale.

    Attributes
    ----------
    shift : ndarray of shape (n_features,)
        Mean of each column. For CSR features it is 0, but for the columns that `by_deviation` centres.
    scale : ndarray of shape (n_features,)
        Standard deviation of each column, 1 for constant columns. For CSR features `measure` gives the root mean
        square instead, 1 for empty columns.
    """

    shift: Array
    scale: Array


def from_moments(mean: Array, variance: Array) -> Scaling:
    """Return the scaling for columns of a mean and variance. Constant columns are only centred."""
    deviation = np.sqrt(variance)
    return Scaling(mean, np.where(deviation <= CONSTANT * np.abs(mean), 1.0, deviation))


def apply(scaling: Scaling, features: Any) -> None:
    """Scale features in place.

    Parameters
    ----------
    scaling : Scaling
    features : ndarray or csr_array
        Columns behind those of the scaling, such as the intercept, do not change.
    """
    n_features = len(scaling.scale)
    if not isinstance(features, np.ndarray):
        factors, shifts = np.ones(features.shape[1]), np.pad(scaling.shift, (0, features.shape[1] - n_features))
        factors[:n_features] /= scaling.scale
        if (is_shifted := shifts.any()) and features.shape[0]:
            _store_zeros(features, np.flatnonzero(shifts))
        step = BLOCK_BYTES // 8
        for start in range(0, len(features.data), step):
            data, indices = features.data[start : start + step], features.indices[start : start + step]
            np.multiply(data - shifts[indices] if is_shifted else data, factors[indices], out=data, casting="same_kind")
        return
    n_rows = _block_rows(n_features)
    for start in range(0, len(features), n_rows):
        block = features[start : start + n_rows, :n_features]
        np.subtract(block, scaling.shift, out=block, casting="same_kind")
        np.divide(block, scaling.scale, out=block, casting="same_kind")


def measure(features: Any, owned: Mapping[int, Rows], n_features: int, n_samples: int, group: Ranks) -> Scaling:
    """Return the scaling for the training rows of all ranks. Collective.

    Dense columns take two passes, first the mean, then the squared distances from it: one pass would lose digits where
    the mean is large.

    Parameters
    ----------
    features : ndarray or csr_array
        The unscaled rows of this rank. Columns behind ``n_features``, such as the intercept, are ignored.
    owned : mapping of int to Rows
        For each shard that this rank sums up, where its rows are in ``features``. Each shard is summed up by one rank.
    n_features : int
    n_samples : int
        Training rows of all ranks.
    group : Ranks
    """
    if not isinstance(features, np.ndarray):
        squares = {shard: _sparse_squares(features, rows, n_features) for shard, rows in owned.items()}
        return from_moments(np.zeros(n_features), ordered_sum(squares, n_features, group) / n_samples)
    zero = np.zeros(n_features)
    sums = {shard: _moment(features, rows, zero, 1) for shard, rows in owned.items()}
    mean = ordered_sum(sums, n_features, group) / n_samples
    squares = {shard: _moment(features, rows, mean, 2) for shard, rows in owned.items()}
    return from_moments(mean, ordered_sum(squares, n_features, group) / n_samples)


def by_deviation(
    first: Scaling,
    features: Any,
    owned: Mapping[int, Rows],
    n_samples: int,
    group: Ranks,
    *,
    is_table: bool,
    intercept: bool,
) -> Scaling:
    """Return the scaling of CSR features, given the ``first`` one of `measure`, which has the other arguments.

    All columns of a table are divided by their deviation, as its user has not chosen sparse features. In other data,
    only those that are `FAR_FROM_ZERO` are, such as a year. With an ``intercept``, such a column is also centred if its
    mean exceeds its deviation: it would shorten every gradient step, and most of its entries are stored. Collective.
    """
    n_features = len(first.scale)

    def moment(centre: Array, power: int) -> Array:
        parts = {shard: _sparse_moment(features, rows, centre, power) for shard, rows in owned.items()}
        return ordered_sum(parts, n_features, group) / n_samples

    mean = moment(np.zeros(n_features), 1)
    is_full = mean**2 * (1.0 + (1.0 if is_table else FAR_FROM_ZERO**-2)) > first.scale**2
    if not (is_table or is_full.any()):
        return first
    deviation = from_moments(mean, moment(mean, 2)).scale
    return Scaling(np.where(is_full & intercept, mean, 0.0), np.where(is_full | is_table, deviation, first.scale))


def sampled_deviations(
    parts: Sequence[tuple[WeightedRows, Rows]], n_features: int, gather: Callable[[Any], list[Any]]
) -> Array:
    """Return the standard deviation of each feature, for large data from a sample of each part. Collective."""
    sizes = [(count(own), count(own) * rows.features.size // max(rows.n_rows, 1)) for rows, own in parts]
    n_rows, n_entries = np.sum([size for of_rank in gather(sizes) for size in of_rank], axis=0)
    fraction = min(max(SAMPLED_ENTRIES / max(n_entries, 1), MIN_SAMPLED_ROWS / n_rows), 1.0)

    def sample(rows: WeightedRows, own: Rows) -> Any:
        numbers = np.arange(np.ceil(fraction * count(own)))
        places = np.minimum((numbers + numbers * 2**0.5 % 1.0) / fraction, count(own) - 1).astype(np.intp)
        places = own.start + places if isinstance(own, slice) else own[places]
        return entries_of(rows.features, places[rows.weights[places] > 0.0])

    def moments(samples: list[Any]) -> tuple[Any, ...]:
        """Return the size of samples and their columns; and for each the number, sum and scatter of its entries."""
        if isinstance(samples[0], np.ndarray):
            x = np.concatenate([one[:, :n_features] for one in samples], dtype=np.float64)
            x -= (sums := x.sum(axis=0)) / max(len(x), 1)
            return len(x), slice(None), len(x), sums, np.einsum("ij,ij->j", x, x)
        indices, values = np.concatenate([x.indices for x in samples]), np.concatenate([x.data for x in samples])
        indices, values = indices[indices < n_features], values[indices < n_features]
        columns, n_stored = np.unique(indices, return_counts=True)  # with the inverse it would take far longer
        of_features = np.empty(n_features, np.int32)
        of_features[columns] = np.arange(len(columns))
        at = of_features.take(indices)
        sums = np.bincount(at, values)
        scatter = np.bincount(at, (values - (sums / n_stored)[at]) ** 2)
        return sum(x.shape[0] for x in samples), columns, n_stored, sums, scatter

    with np.errstate(all="ignore"):  # the solver refuses values that are not finite
        found = [one for one in gather(moments([sample(*part) for part in parts]) if parts else (0,)) if one[0]]
        n_sampled, (means, n_all_stored, squares) = sum(one[0] for one in found), np.zeros((3, n_features))
        for _, columns, n_stored, sums, _ in found:
            means[columns] += sums / n_sampled
            n_all_stored[columns] += n_stored
        for _, columns, n_stored, sums, scatter in found:
            squares[columns] += scatter + n_stored * (sums / n_stored - means[columns]) ** 2
        return np.asarray(np.nan_to_num(np.sqrt((squares + (n_sampled - n_all_stored) * means**2) / n_sampled)))


def _moment(features: Any, rows: Rows, centre: Array, power: int) -> Array:
    """Return the column sums of (features - centre) ** power over one shard."""
    total = np.zeros(len(centre))
    for part in _pieces(rows, _block_rows(len(centre))):
        # In C order: a sum over another memory layout may differ in the last bit.
        block = np.array(features[part, : len(centre)], dtype=np.float64, order="C")
        block -= centre
        if power == 2:
            np.multiply(block, block, out=block)
        total += block.sum(axis=0)
    return total


def _sparse_squares(features: Any, rows: Rows, n_features: int) -> Array:
    """Return the column sums of the squares over one shard."""
    total, of_block = np.zeros((2, features.shape[1]))
    for indices, data in _entries(features, rows):  # a block only visits its own columns
        np.add.at(of_block, indices, data * data)
        total[indices] += of_block[indices]
        of_block[indices] = 0.0
    return np.asarray(total[:n_features])


def _sparse_moment(features: Any, rows: Rows, centre: Array, power: int) -> Array:
    """Return the `_moment` of CSR features. With the power 1 the centre must be 0."""
    total, n_stored = np.zeros((2, features.shape[1]))
    centres = np.pad(centre, (0, len(total) - len(centre)))
    for indices, data in _entries(features, rows):
        np.add.at(total, indices, data if power == 1 else (data - centres[indices]) ** 2)
        if power == 2:
            np.add.at(n_stored, indices, 1.0)
    return np.asarray(total + (count(rows) - n_stored) * centres**2)[: len(centre)]


def _entries(features: Any, rows: Rows) -> Iterator[tuple[NDArray[Any], Array]]:
    """Yield the columns and the values of the entries of CSR rows, in blocks."""
    for part in _pieces(rows, SPARSE_ROWS):
        if isinstance(part, slice):
            ends = features.indptr
            stored = slice(ends[part.start], ends[part.stop])
            indices, data = features.indices[stored], features.data[stored]
        else:
            block = features[part]
            indices, data = block.indices, block.data
        yield indices, data.astype(np.float64)


def _store_zeros(features: Any, columns: NDArray[np.intp]) -> None:
    """Give each row of CSR features an entry in these columns, in place."""
    (n_rows, width), ends = features.shape, features.indptr
    features.sort_indices()
    found = []
    for part in _pieces(slice(0, n_rows), SPARSE_ROWS):
        assert isinstance(part, slice)
        firsts = np.arange(part.start, part.stop, dtype=np.int64) * width
        stored = np.repeat(firsts, np.diff(ends[part.start : part.stop + 1]))
        stored += features.indices[ends[part.start] : ends[part.stop]]
        wanted = (firsts[:, None] + columns).reshape(-1)
        places = np.searchsorted(stored, wanted)
        is_missing = np.append(stored, -1)[places] != wanted
        found.append((wanted[is_missing], ends[part.start] + places[is_missing]))
    missing, places = map(np.concatenate, zip(*found, strict=True))
    if not len(missing):
        return
    rows, added = np.divmod(missing, width)
    dtype = ends.dtype if len(features.data) + len(rows) < 2**31 else np.int64
    features.data = np.insert(features.data, places, 0.0)
    features.indices = np.insert(features.indices, places, added).astype(dtype, copy=False)
    features.indptr = (ends + np.searchsorted(rows, np.arange(n_rows + 1))).astype(dtype)


def _pieces(rows: Rows, n_rows: int) -> Iterator[Rows]:
    """Divide row numbers into pieces of ``n_rows``."""
    if isinstance(rows, slice):
        for start in range(rows.start, rows.stop, n_rows):
            yield slice(start, min(start + n_rows, rows.stop))
    else:
        for start in range(0, len(rows), n_rows):
            yield rows[start : start + n_rows]


def _block_rows(n_features: int) -> int:
    return max(1, BLOCK_BYTES // (8 * n_features))


def ordered_sum(parts: Mapping[int, Array], length: int, group: Ranks) -> Array:
    """Return the sum of the vectors of all ranks, added in the order of their numbers. Collective.

    Each rank adds up a part of the columns, so that it receives about as many numbers as it sends.
    """
    n_ranks = min(group.size, 1 + length // MIN_PART_LENGTH)
    columns = [equal_part(length, rank, n_ranks) for rank in range(n_ranks)]
    sent = {rank: {number: part[own] for number, part in parts.items()} for rank, own in enumerate(columns)}
    received = {number: part for of_rank in group.exchange(sent).values() for number, part in of_rank.items()}
    total = np.zeros(count(columns[group.rank]) if group.rank < n_ranks else 0)
    for number in sorted(received):
        total += received[number]
    return np.concatenate(group.gather(total))
