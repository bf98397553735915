"""The interface of all data sources: their shape is known when they are opened, their rows are read in ranges."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

import numpy as np
from numpy.typing import NDArray

from goco_mpi.data.split import Split
from goco_mpi.data.standardize import Scaling
from goco_mpi.errors import InputError
from goco_mpi.pieces.ranks import Ranks

if TYPE_CHECKING:
    from goco_mpi.data.input_file import InputFile


class Source(ABC):
    """Samples that are read in ranges of rows.

    Attributes
    ----------
    name : str
        As given in ``data.source``.
    n_samples, n_features : int
    sparse : bool
        Whether the features are CSR.
    n_stored : int
        Number of stored values of CSR features, or an estimate.
    dtype : numpy.dtype
        Of the returned features: float64 or float32. Targets are float64.
    on_root : bool
        Whether only rank 0 of the group that opened the source can read it and must send the others their rows.
    files : sequence of InputFile
        Open files. They are closed with the source.
    block_bytes : int
        Features to request at a time: large reads are fast, and small ones stay in the processor's cache.
    split : Split or None
        The training rows, test rows and shards, if the source defines them itself, as a shard store does.
    scaling : Scaling or None
        The scaling for ``data.standardize``, if it is known without reading the features.
    labels : ndarray or None
        All different targets in ascending order, if they are known without reading the targets.
    words : ndarray of str or None
        If the targets are words: the different ones in ascending order. `targets` then returns their positions.
    feature_names : tuple of str or None
        The names of the columns, if they have any.
    first_feature : int
        Number of the first feature in an svmlight file: 0 or 1.
    stored_encoding : ndarray of uint8 or None
        For a table, `goco_mpi.linear.preparation.Preparation.encoding`.
    categories : tuple of tuple of str
        For a table, the words of each categorical column.
    unused_columns : tuple of str
        For a table, the columns that were left out as identifiers of rows, or as they hold no single values.
    checksum : int or None
        Of all rows, if it is known without reading them.
    cuts : ndarray or None
        The first rows of blocks that several threads can read, with `features_task`.
    quick_to_read : bool
        Whether rows can be read during the training, when they are first needed.
    """

    name: str
    n_samples: int
    n_features: int
    sparse: bool = False
    n_stored: int = 0
    dtype: np.dtype[Any]
    on_root: bool = False
    files: Sequence[InputFile] = ()
    block_bytes: int = 4 << 20
    split: Split | None = None
    scaling: Scaling | None = None
    labels: NDArray[np.float64] | None = None
    words: NDArray[np.str_] | None = None
    feature_names: tuple[str, ...] | None = None
    first_feature: int = 1
    stored_encoding: NDArray[np.uint8] | None = None
    categories: tuple[tuple[str, ...], ...] = ()
    unused_columns: tuple[str, ...] = ()
    checksum: int | None = None
    cuts: NDArray[np.int64] | None = None
    quick_to_read: bool = True
    reading_s: list[float] | None = None
    """Seconds that each rank needs to read an equal part, if opening the source has shown that."""
    keeps_first_scaling: bool = False
    """Whether to leave out `goco_mpi.data.standardize.by_deviation`, for a run that began without it, or a replay."""
    before_block: Callable[[], None] | None = None
    """Called before each block of features. An exception ends the reading."""

    @abstractmethod
    def features(self, start: int, stop: int) -> Any:
        """Return the features of the rows from ``start`` to ``stop`` - 1, at least one: ndarray or csr_array.

        The array may be part of the source: copy it before you change it.

        Raises
        ------
        InputError
            If they cannot be read or are not finite.
        """

    @abstractmethod
    def targets(self, start: int, stop: int) -> NDArray[np.float64]:
        """Return the targets of the rows from ``start`` to ``stop`` - 1.

        Raises
        ------
        InputError
            If they cannot be read or are not finite.
        """

    def features_task(self, start: int, stop: int, last_use: bool) -> Callable[[], Any]:
        """Return a function that returns `features` of rows between two `cuts`.

        With ``last_use``, earlier rows will hardly be read again.
        """
        return lambda: self.features(start, stop)

    def weights(self, group: Ranks) -> NDArray[np.float64] | None:
        """Return the positive weights of all rows, if they have any. Collective."""
        return None

    def offsets(self, group: Ranks) -> NDArray[np.float64] | None:
        """Return the offset plus the logarithm of the exposure of all rows, if they have any. Collective."""
        return None

    def fold_keys(self, start: int, stop: int) -> NDArray[np.float64]:
        """Return for some rows the time of ``data.time``, or a hash of the group of ``data.groups``."""
        raise InputError(f"data.groups and data.time need a table with named columns. Got {self.name!r}.")

    def column(self, name: str) -> NDArray[Any]:
        """Return a named column, such as the site of each sample, shape (n_samples,).

        Raises
        ------
        InputError
            If there is no such column.
        """
        raise InputError(
            f"data.partition = 'column:{name}': {self.name!r} has no named columns. Use another partition."
        )

    @property
    def bytes_read(self) -> int:
        """Number of bytes that this process has read from files."""
        return sum(file.bytes_read for file in self.files)

    @property
    def row_bytes(self) -> int:
        """Mean size of the features of a row in memory."""
        if self.sparse:
            return 12 * self.n_stored // self.n_samples + 8
        return self.n_features * self.dtype.itemsize

    def forget(self) -> None:  # noqa: B027 - most sources keep nothing
        """Free what is only kept for the next read."""

    def close(self) -> None:
        """Close the files."""
        for file in self.files:
            file.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
