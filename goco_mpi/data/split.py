"""The division of samples into training rows, test rows and shards, as row numbers."""

import functools
import itertools
import zlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, cast

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.partition import check_shards, partition
from goco_mpi.data.row_numbers import (
    JoinedRows,
    MarkedRows,
    Rows,
    Selection,
    ShuffledRows,
    are_among,
    are_close,
    as_slice,
    count,
    listed,
    select,
)
from goco_mpi.errors import InputError
from goco_mpi.linear.paths.folds import cuts_at, places_of
from goco_mpi.pieces.ranks import Ranks, equal_part
from goco_mpi.pieces.sums import Computation, computed_alone

if TYPE_CHECKING:
    from goco_mpi.data.source import Source

PARTITIONS_BY_TARGET = ("by_label", "dirichlet", "dirichlet_equal")
"""Values of ``data.partition`` for which `split` needs the targets."""
MAX_NAMED_SITES = 100
"""Largest number of values of the partition column that the record lists for one shard."""
SPAN_ROWS = 1 << 16
"""Each span of so many rows draws its own test rows, so that no rank needs an array over all rows."""


@dataclass(frozen=True, eq=False)
class Split:
    """The rows of a source: for training, in shards, and for testing.

    Attributes
    ----------
    train, test : Selection
        Row numbers in the source, ascending.
    shards : tuple of Selection
        For each shard, positions in ``train``.
    marked : Selection or None
        For ``model.refit``: the test rows. They are then part of ``train``, and ``test`` is empty.
    sites : list of list of str, or None
        For the partition by a column: its first values in each shard.
    """

    train: Selection
    test: Selection
    shards: tuple[Selection, ...]
    marked: Selection | None = None
    sites: list[list[str]] | None = None

    @property
    def n_train(self) -> int:
        """Number of training rows."""
        return count(self.train)

    @property
    def n_test(self) -> int:
        """Number of test rows."""
        return count(self.test)

    @property
    def sizes(self) -> list[int]:
        """Number of rows of each shard."""
        return [count(positions) for positions in self.shards]

    def shard_rows(self, shard: int) -> Rows:
        """Return the row numbers of a shard in the source."""
        return select(self.train, listed(self.shards[shard]))

    def has_close_rows(self, shard: int) -> bool:
        """Return whether a shard can be read without reading many other rows."""
        return isinstance(self.shards[shard], JoinedRows) or are_close(self.shard_rows(shard))

    def test_marks(self, parts: Sequence[Rows]) -> NDArray[np.bool_] | None:
        """Return for the rows of these parts whether they are ``marked``; None if there are no marks."""
        if self.marked is None:
            return None
        assert not isinstance(self.marked, ShuffledRows | JoinedRows)  # only shards are
        return np.concatenate([np.empty(0, np.bool_), *(are_among(rows, self.marked) for rows in parts)])

    def with_marked_test(self) -> Split:
        """Return the split of a source in which each shard also has a part of the test rows, which are its last."""
        assert isinstance(self.test, slice)
        parts = (self.test_rows(equal_part(self.n_test, shard, len(self.shards))) for shard in range(len(self.shards)))
        shards = tuple(JoinedRows(*cast("tuple[slice, slice]", both)) for both in zip(self.shards, parts, strict=True))
        return Split(slice(0, self.test.stop), slice(0, 0), shards, self.test, self.sites)

    def test_rows(self, positions: slice) -> Rows:
        """Return the row numbers of some test rows in the source."""
        return select(self.test, positions)

    def train_rows_in(self, rows: slice) -> Rows:
        """Return the training rows of a range, counted from its start."""
        if isinstance(train := self.train, slice):
            return slice(max(train.start - rows.start, 0), max(min(train.stop, rows.stop) - rows.start, 0))
        assert not isinstance(train, ShuffledRows | JoinedRows)  # only shards are
        if isinstance(train, MarkedRows):
            train = train.around(rows)
        return np.asarray(train[slice(*np.searchsorted(train, [rows.start, rows.stop]))] - rows.start)


def parts_of_test(n_test: int, n_workers: int, reader: int, n_readers: int) -> dict[int, slice]:
    """Return the positions of the test rows that a reader takes, by the worker that has them if all workers read.

    Examples
    --------
    >>> parts_of_test(30, n_workers=3, reader=1, n_readers=2)
    {1: slice(10, 20, None), 2: slice(20, 30, None)}
    """
    workers = range(n_workers)[equal_part(n_workers, reader, n_readers)]
    return {worker: equal_part(n_test, worker, n_workers) for worker in workers}


def train_test(n_samples: int, test_fraction: float, seed: int, in_spans: bool = True) -> tuple[Selection, Selection]:
    """Draw training and test rows at random; both are returned in ascending order.

    Raises
    ------
    InputError
        If no training rows are left.

    Examples
    --------
    >>> train_test(5, 0.4, seed=0)
    (array([0, 2, 4]), array([1, 3]))
    """
    n_test = round(n_samples * test_fraction)
    if n_test >= n_samples:
        raise InputError(
            f"data.test_fraction = {test_fraction:g} leaves none of {n_samples} samples for training. Lower it."
        )
    if not n_test:
        return slice(0, n_samples), slice(0, 0)
    if not in_spans or n_samples <= SPAN_ROWS:
        is_test = _drawn(seed, 0, n_samples, n_test)
        return np.flatnonzero(~is_test), np.flatnonzero(is_test)
    bounds = np.append(np.arange(0, n_samples, SPAN_ROWS), n_samples)
    n_before = np.round(bounds * test_fraction).astype(np.int64)
    marks = functools.partial(_drawn_in_span, seed, bounds, n_before)
    return MarkedRows(bounds, n_before, marks, False), MarkedRows(bounds, n_before, marks, True)


def _drawn(seed: int, span: int, n_rows: int, n_test: int) -> NDArray[np.bool_]:
    is_test = np.zeros(n_rows, np.bool_)
    is_test[stream(seed, Purpose.SPLIT, round_=span).permutation(n_rows)[:n_test]] = True
    return is_test


_drawn_once = functools.lru_cache(maxsize=32)(_drawn)  # a rank needs a span for its test rows and for several pieces


def _drawn_in_span(seed: int, bounds: NDArray[np.int64], n_before: NDArray[np.int64], span: int) -> NDArray[np.bool_]:
    return _drawn_once(seed, span, int(bounds[span + 1] - bounds[span]), int(n_before[span + 1] - n_before[span]))


def train_test_by_keys(
    config: DataConfig, source: Source, seed: int, group: Ranks
) -> tuple[Selection, Selection] | None:
    """Return training and test rows by ``data.groups`` or ``data.time``; None if they need neither. Collective.

    Every rank gets one bit per row, compressed.

    Raises
    ------
    InputError
        If all rows have one group or time.
    """
    if not (by := config.held_out_by) or not config.test_fraction:
        return None
    own = source.own_ranges(group)
    places = group.on_all_ranks(lambda: [places_of(source.values("fold_keys", r.start, r.stop), by, seed) for r in own])
    ascending = np.sort(np.concatenate([np.empty(0, np.uint64), *places]))
    search = Computation("test rows", lambda: cuts_at([1.0 - config.test_fraction], lambda _: ascending))
    if not len(cuts := computed_alone(search, lambda term: np.sum(group.gather(np.asarray(term(0))), axis=0))):
        raise InputError(
            f"data.{by} = {getattr(config, by)!r} must have different values, to set test rows apart. Got only one. "
            "Name another column."
        )
    of_spans = [
        (rows.start, int(np.count_nonzero(is_test)), zlib.compress(np.packbits(is_test).data, 1))
        for rows, is_test in zip(own, (one >= cuts[0] for one in places), strict=True)
    ]
    starts, counts, packed = zip(*sorted(itertools.chain.from_iterable(group.gather(of_spans))), strict=True)
    bounds, n_before = np.array([*starts, source.n_samples]), np.cumsum([0, *counts])
    marks = functools.partial(_unpacked, packed, bounds)
    return MarkedRows(bounds, n_before, marks, False), MarkedRows(bounds, n_before, marks, True)


def _unpacked(packed: Sequence[bytes], bounds: NDArray[np.int64], span: int) -> NDArray[np.bool_]:
    bits = np.frombuffer(zlib.decompress(packed[span]), np.uint8)
    return np.unpackbits(bits, count=int(bounds[span + 1] - bounds[span])).view(np.bool_)


def split(
    config: DataConfig,
    n_samples: int,
    seed: int,
    targets: NDArray[np.float64] | None = None,
    groups: NDArray[Any] | None = None,
    by_keys: tuple[Selection, Selection] | None = None,
    marks_test: bool = False,
) -> Split:
    """Divide samples into training and test rows, and the training rows into shards.

    Parameters
    ----------
    config : DataConfig
    n_samples, seed : int
    targets : ndarray of shape (n_samples,), optional
        Required for the partitions in `PARTITIONS_BY_TARGET`.
    groups : ndarray of shape (n_samples,), optional
        The values of the column, required for the partition ``column:NAME``.
    by_keys : tuple of Selection, optional
        The result of `train_test_by_keys`.
    marks_test : bool
        Whether the test rows are in the shards too, as `Split.marked`.

    Raises
    ------
    InputError
        If no training rows are left, or fewer than shards.
    """
    in_spans = n_samples > SPAN_ROWS and ReaderOption.ONE_SPAN not in config.reader_options
    train, test = by_keys or train_test(n_samples, config.test_fraction, seed, in_spans)
    train, test, marked = (slice(0, n_samples), slice(0, 0), test) if marks_test else (train, test, None)
    kind, n_train, n_shards = config.partition_kind, count(train), config.n_shards
    check_shards(n_shards, n_train)
    size, n_larger = divmod(n_train, n_shards)
    parts = itertools.starmap(slice, itertools.pairwise(k * size + min(k, n_larger) for k in range(n_shards + 1)))
    if kind == "in_order":
        return Split(train, test, tuple(parts), marked)
    if kind == "iid" and in_spans:
        return Split(train, test, tuple(ShuffledRows(n_train, seed, part) for part in parts), marked)
    train = listed(train)
    shards = partition(
        kind,
        np.empty(n_train) if targets is None else targets[train],
        n_shards,
        seed,
        concentration=config.concentration,
        groups=None if groups is None else groups[train],
    )
    sites = None if groups is None else [_first_values(groups[select(train, shard)]) for shard in shards]
    return Split(train, test, tuple(as_slice(shard) for shard in shards), marked, sites)


def _first_values(groups: NDArray[Any]) -> list[str]:
    return [str(value) for value in np.unique(groups)[:MAX_NAMED_SITES].tolist()]
