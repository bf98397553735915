"""The interface of all data sources: their shape is known when they are opened, their rows are read in ranges."""

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from types import MappingProxyType, TracebackType
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Self

import numpy as np
from numpy.typing import NDArray

from goco_mpi.data.row_numbers import Rows
from goco_mpi.data.split import Split
from goco_mpi.data.standardize import Scaling
from goco_mpi.errors import InputError
from goco_mpi.pieces.ranks import Ranks

if TYPE_CHECKING:
    from goco_mpi.data.input_file import InputFile
    from goco_mpi.linear.objectives.categorical import Layout

Values = Literal["targets", "weights", "offsets", "fold_keys"]
"""The numbers of a row beside its features. Weights are positive. Offsets include the logarithm of the exposure. A fold
key is the time of ``data.time``, or a hash of the group of ``data.groups``."""
RANGE_ROWS = 1 << 20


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
    resized_format : str or None
        The format of a table with gaps, if this rank knows that its size has changed its blocks. The last bits of the
        means for the gaps depend on the blocks.
    stored_encoding : ndarray of uint8 or None
        For a table, `goco_mpi.linear.preparation.Preparation.encoding`.
    categories : tuple of tuple of str
        For a table, the words of each categorical column.
    unused_columns : mapping of str to (str, str)
        For a table, the columns that were left out as identifiers of rows, or as they hold no single values, each with
        the reason and perhaps an advice.
    checksum : int or None
        Of all rows, if it is known without reading them.
    cuts : ndarray or None
        The first rows of blocks that several threads can read, with `features_task`.
    has_weights, has_offsets : bool
    layout : Layout or None
        For a table with sparse features: `features_task` then returns `CategoricalRows` of this layout.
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
    resized_format: str | None = None
    stored_encoding: NDArray[np.uint8] | None = None
    categories: tuple[tuple[str, ...], ...] = ()
    unused_columns: Mapping[str, tuple[str, str]] = MappingProxyType({})
    checksum: int | None = None
    cuts: NDArray[np.int64] | None = None
    has_weights = has_offsets = False
    layout: Layout | None = None
    quick_to_read: bool = True
    reading_s: list[float] | None = None
    """Seconds that each rank needs to read an equal part, if opening the source has shown that."""
    keeps_first_scaling: bool = False
    """Whether to leave out `goco_mpi.data.standardize.by_deviation`, for a run that began without it."""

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

    def features_task(self, start: int, stop: int, last_use: bool, wanted: Rows | None = None) -> Callable[[], Any]:
        """Return a function that returns `features` of rows between two `cuts`, or of the ``wanted`` ones among them.

        With ``last_use``, earlier rows will hardly be read again.
        """
        is_all = wanted is None or (isinstance(wanted, slice) and wanted == slice(0, stop - start))
        return lambda: self.features(start, stop) if is_all else self.features(start, stop)[wanted]

    def each_block[T](self, task_of: Callable[[int], Callable[[], T]], places: Iterable[int]) -> Iterator[T]:
        """Yield the results of a task for each of some ascending ranges of rows, which lie between the `cuts`."""
        return (task_of(place)() for place in places)

    def values(self, name: Values, start: int, stop: int, wanted: Rows = slice(None)) -> NDArray[np.float64]:
        """Return one number for each row from ``start`` to ``stop`` - 1, or for the ``wanted`` ones among them."""
        if name != "targets":  # the others are only asked for if the source has them
            raise self.without_columns()
        return self.targets(start, stop)[wanted]

    def without_columns(self) -> InputError:
        """Return the error of a source that has no fold keys."""
        return InputError(f"data.groups and data.time need a table with named columns. Got {self.name!r}.")

    def own_ranges(self, group: Ranks) -> list[slice]:
        """Return the rows whose `values` this rank reads if the ranks examine all rows together. Collective.

        The ranges are short and not empty. Those of a source with weights do not depend on the ranks.
        """
        own = group.local_slice(self.n_samples)
        return [slice(start, min(start + RANGE_ROWS, own.stop)) for start in range(own.start, own.stop, RANGE_ROWS)]

    def receive(self, parts: Sequence[Rows], group: Ranks) -> None:  # noqa: B027 - most sources are read directly
        """Get the rows that this rank reads next from the ranks that have parsed them. Collective."""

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

    def extent(self) -> Extent:
        """Return the size of all samples."""
        return Extent(1.0, self.n_features)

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


# --- the size of all samples, of which perhaps only a few blocks were read ---


class Extent(NamedTuple):
    """The size of all samples. It is an estimate if ``growth`` is above 1.

    Attributes
    ----------
    growth : float
        The number of all rows, relative to those that were read.
    n_features : int
    n_words : int
        The categories of a table that are not hashed.
    widths : tuple of int
        The features of each of its categorical columns.
    """

    growth: float
    n_features: int
    n_words: int = 0
    widths: tuple[int, ...] = ()


def values_in_all(blocks: Sequence[NDArray[Any]], growth: float) -> int:
    """Estimate the different values in ``growth`` times as many blocks, given the different ones of each block.

    Values in only one block give the rate of new ones, and those in two how fast it falls (Good & Toulmin, Biometrika
    43, 1956). It is taken to fall with a power of the size. Counts of rows would mislead in a sorted table. There, one
    value of each block is not new, as it has begun in the block before.
    """
    counts = np.unique(np.concatenate(blocks), return_counts=True)[1]
    n_once, n_twice = (int(np.count_nonzero(counts == times)) for times in (1, 2))
    if n_once <= len(blocks):
        return len(counts)
    power = 1.0 - 2.0 * n_twice / n_once * len(blocks) / max(len(blocks) - 1, 1)
    gain = (math.pow(growth, power) - 1.0) / power if power else math.log(growth)
    return len(counts) + round((n_once - len(blocks)) * gain)
