"""The division of samples into training rows, test rows and shards, as row numbers."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.partition import partition
from goco_mpi.errors import InputError
from goco_mpi.linear.paths.key_ranges import cuts_at, places_of
from goco_mpi.pieces.ranks import Ranks, equal_part
from goco_mpi.pieces.sums import Computation, computed_alone

if TYPE_CHECKING:
    from goco_mpi.data.source import Source

Rows = slice | NDArray[np.intp]
"""Row numbers, or a slice with a start, a stop and step 1."""

PARTITIONS_BY_TARGET = ("by_label", "dirichlet")
"""Values of ``data.partition`` for which `split` needs the targets."""


@dataclass(frozen=True, eq=False)
class Split:
    """The rows of a source: for training, in shards, and for testing.

    Attributes
    ----------
    train, test : Rows
        Row numbers in the source, ascending.
    shards : tuple of Rows
        For each shard, positions in ``train``.
    """

    train: Rows
    test: Rows
    shards: tuple[Rows, ...]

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
        return _select(self.train, self.shards[shard])

    def test_rows(self, positions: slice) -> Rows:
        """Return the row numbers of some test rows in the source."""
        return _select(self.test, positions)


def count(rows: Rows) -> int:
    """Return the number of rows.

    Examples
    --------
    >>> count(slice(2, 5)), count(np.array([7, 3]))
    (3, 2)
    """
    return rows.stop - rows.start if isinstance(rows, slice) else len(rows)


def are_close(rows: Rows) -> bool:
    """Return whether rows can be read without reading many others, as all or most of them are next to each other.

    Examples
    --------
    >>> are_close(slice(3, 9)), are_close(np.array([2, 3, 5])), are_close(np.array([2, 90]))
    (True, True, False)
    """
    return isinstance(rows, slice) or len(rows) == 0 or int(rows[-1] - rows[0]) < 2 * len(rows)


def _select(rows: Rows, positions: Rows) -> Rows:
    """Return ``rows[positions]``."""
    if isinstance(rows, slice) and isinstance(positions, slice):
        return slice(rows.start + positions.start, rows.start + positions.stop)
    return np.asarray(rows.start + positions if isinstance(rows, slice) else rows[positions], dtype=np.intp)


def parts_of_test(n_test: int, n_workers: int, reader: int, n_readers: int) -> dict[int, slice]:
    """Return the positions of the test rows that a reader takes, by the worker that has them if all workers read.

    Examples
    --------
    >>> parts_of_test(30, n_workers=3, reader=1, n_readers=2)
    {1: slice(10, 20, None), 2: slice(20, 30, None)}
    """
    workers = range(n_workers)[equal_part(n_workers, reader, n_readers)]
    return {worker: equal_part(n_test, worker, n_workers) for worker in workers}


def train_test(n_samples: int, test_fraction: float, seed: int) -> tuple[Rows, Rows]:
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
    order = stream(seed, Purpose.SPLIT).permutation(n_samples)
    return np.sort(order[n_test:]), np.sort(order[:n_test])


def train_test_by_keys(config: DataConfig, source: Source, seed: int, group: Ranks) -> tuple[Rows, Rows] | None:
    """Return training and test rows by ``data.groups`` or ``data.time``; None if they need neither. Collective.

    Raises
    ------
    InputError
        If all rows have one group or time.
    """
    if not (by := config.held_out_by) or not config.test_fraction:
        return None
    part = group.local_slice(source.n_samples)
    places = places_of(group.on_all_ranks(lambda: source.fold_keys(part.start, part.stop)), by, seed)
    ascending = np.sort(places)
    search = Computation("test rows", lambda: cuts_at([1.0 - config.test_fraction], lambda _: ascending))
    if not len(cuts := computed_alone(search, lambda term: np.sum(group.gather(np.asarray(term(0))), axis=0))):
        raise InputError(
            f"data.{by} = {getattr(config, by)!r} must have different values, to set test rows apart. Got only one. "
            "Name another column."
        )
    is_test = np.concatenate(group.gather(places >= cuts[0]))
    return as_slice(np.flatnonzero(~is_test)), as_slice(np.flatnonzero(is_test))


def split(
    config: DataConfig,
    n_samples: int,
    seed: int,
    targets: NDArray[np.float64] | None = None,
    groups: NDArray[Any] | None = None,
    by_keys: tuple[Rows, Rows] | None = None,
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
    by_keys : tuple of Rows, optional
        The result of `train_test_by_keys`.

    Raises
    ------
    InputError
        If no training rows are left, or fewer than shards.
    """
    train, test = by_keys or train_test(n_samples, config.test_fraction, seed)
    shards = partition(
        config.partition_kind,
        np.empty(count(train)) if targets is None else targets[train],
        config.n_shards,
        seed,
        concentration=config.concentration,
        groups=None if groups is None else groups[train],
    )
    return Split(train, test, tuple(as_slice(shard) for shard in shards))


def as_slice(rows: NDArray[np.intp]) -> Rows:
    """Return consecutive row numbers as a slice, which takes no memory; return others unchanged."""
    if len(rows) and rows[-1] - rows[0] == len(rows) - 1 and (np.diff(rows) == 1).all():
        return slice(int(rows[0]), int(rows[-1]) + 1)
    return rows
