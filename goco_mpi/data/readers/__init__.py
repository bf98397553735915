"""One reader for each data format, and `open_source`, which chooses one; no partitioning, scaling or distribution."""

import importlib
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, NoReturn

from goco_mpi.config.data_source import BUNDLED, GENERATED, NO_TARGET
from goco_mpi.config.schema import DataConfig, RunConfig
from goco_mpi.data.files.listing import DataFile, unpacked_bytes
from goco_mpi.data.input_file import as_input_error
from goco_mpi.data.readers.formats import PARSED, STORE, TABLES, find_files
from goco_mpi.data.row_size import sampled_size
from goco_mpi.data.source import Source
from goco_mpi.errors import InputError
from goco_mpi.linear import objectives
from goco_mpi.pieces.deal import JobSize
from goco_mpi.pieces.ranks import Ranks

if TYPE_CHECKING:
    from goco_mpi.data.tables.reading import Identifiers

OPENERS = {
    **dict.fromkeys(BUNDLED, "bundled:read_bundled"),
    "synthetic": "synthetic:make_synthetic",
    **dict.fromkeys(GENERATED, "synthetic_blocks:SyntheticBlocks"),
}
"""By the values of ``data.source`` that are not paths: a module of this package, and its function (config, seed)."""

FILE_OPENERS = {
    "svmlight": "svmlight:SvmlightSource",
    "npz": "numpy_files:read_npz",
    "npy": "numpy_files:open_npy",
    "hdf5": "hdf5:Hdf5Source",
    "parquet": "tables:TableSource",
    "csv": "tables:TableSource",
}
"""By format: a module of this package, and its function (config, labelled).

For the formats in `PARSED` the function is collective, and takes (config, files, group, streaming, sample).
A table takes the result of ``tables.describe`` instead of its files.
"""

READ_BY_ALL = {*GENERATED, STORE, "npy", "hdf5"}
"""Sources of which each rank reads the rows that it needs, besides large `PARSED` ones. Rank 0 reads the others."""
SMALL_BYTES = 16 << 20
"""Rank 0 alone parses files up to this size: importing Arrow would take the other ranks longer."""
MAX_GROWTH = 28
"""Most bytes of memory for a byte of plain text, which may be a cell: 16 in CSR with its row, and 12 in tiles."""


class Location(NamedTuple):
    """The opener of a source, its files, and whether every rank reads the rows that it needs."""

    kind: str
    files: list[DataFile]
    by_all: bool
    store_bytes: int = 0

    @property
    def n_bytes(self) -> int:
        """`shared_bytes`, or the size of a shard store."""
        return self.store_bytes or self.shared_bytes

    @property
    def shared_bytes(self) -> int:
        """About the size of the files that all ranks read, without their compression."""
        return unpacked_bytes(self.files) if self.by_all else 0

    def import_reader(self) -> None:
        """Import the modules for a table that every rank will parse."""
        if self.by_all and self.kind in TABLES:
            _reader(FILE_OPENERS[self.kind])

    def is_visible(self) -> bool:
        """Return whether this node sees files of the same names and sizes."""
        return all(Path(file.path).is_file() and Path(file.path).stat().st_size == file.size for file in self.files)


class RootSource(Source):
    """The source that the other ranks get if rank 0 alone reads: they cannot read it."""

    on_root = True

    def features(self, start: int, stop: int) -> NoReturn:
        """Raise an error."""
        raise RuntimeError("only rank 0 can read this source")

    def targets(self, start: int, stop: int) -> NoReturn:
        """Raise an error."""
        self.features(start, stop)


def open_source(
    config: DataConfig,
    seed: int,
    group: Ranks | None = None,
    streaming: bool = False,
    sample: bool = False,
    is_guess: bool = False,
    identifiers: Identifiers = "keep",
    is_regression: bool = False,
    location: Location | None = None,
) -> Source:
    """Open the samples that ``config.source`` names. Collective.

    Parameters
    ----------
    config : DataConfig
    seed : int
        For synthetic samples.
    group : Ranks, optional
        The processes that open it together (default: this process alone).
    streaming : bool
        Whether to parse tables and svmlight files again for each read, for files larger than memory.
    sample : bool
        Whether to use only some blocks of these formats.
    is_guess : bool
        Whether ``skip_unlabelled`` is set without the user. A label that may be a class, such as NA, is then refused.
    identifiers : {'keep', 'drop', 'drop beside words'}
        Whether a table is used without identifiers and unusable columns. The last keeps those of a table of numbers.
    is_regression : bool
        Whether the target of a table is known to be a quantity, so that 042 and 42 are the same.
    location : Location, optional
        The result of `locate`, if all ranks have it already.

    Raises
    ------
    InputError
        On all ranks if any rank cannot open the source.

    Examples
    --------
    >>> with open_source(DataConfig(source="synthetic"), seed=0) as source:
    ...     source.n_samples, source.features(0, 10).shape
    (4000, (10, 50))
    """
    group = Ranks() if group is None else group
    # Rank 0 looks at the file for all ranks, to keep the load on the file system small.
    kind, files, by_all, _ = location or group.from_root(lambda: locate(config))
    if kind == STORE:
        return _reader("store_reader:open_store")(config, group)
    choices = is_guess, identifiers, is_regression
    if kind in PARSED and by_all:
        return _open_parsed(kind, config, files, group, streaming, sample, choices)
    source: Source | None = None

    def open_here() -> tuple[int, int] | None:
        nonlocal source
        if group.rank != 0 and not by_all:
            return None
        if kind in PARSED:
            source = _open_parsed(kind, config, files, Ranks(), streaming, sample, choices)
        elif config.target == NO_TARGET and kind in FILE_OPENERS:
            source = open_unlabelled(kind, config)
        else:
            source = _reader(OPENERS[kind])(config, seed) if kind in OPENERS else _reader(FILE_OPENERS[kind])(config)
        return source.n_samples, source.n_features

    try:
        shapes = group.gather_or_raise(open_here)
        for rank, shape in enumerate(shapes if by_all else ()):
            if shape != shapes[0]:
                raise InputError(
                    f"data.source {config.source!r} must be the same to all ranks. Rank 0 sees samples of shape "
                    f"{shapes[0]}, rank {rank} samples of shape {shape}. Put it on a file system that all nodes share."
                )
    except InputError:
        if source is not None:
            source.close()
        raise
    if source is None:
        return RootSource()
    source.on_root = not by_all
    return source


def open_data(
    config: RunConfig,
    group: Ranks | None = None,
    streaming: bool = False,
    location: Location | None = None,
    sample: bool = False,
) -> Source:
    """Open the samples of an experiment for its model, as `open_source` does. Collective."""
    is_regression = objectives.is_regression(config.model.kind)
    return open_source(
        config.data, config.seed, group, streaming, sample, is_regression=is_regression, location=location
    )


def shared_bytes(config: DataConfig, seed: int, run: RunConfig | None = None, harmless: float = 0.0) -> int | None:
    """Return the memory for one copy of all features; None if rank 0 alone reads them, as they then fit into one node.

    The ``run`` decides whether a wide table is kept as `CategoricalRows`. For text that surely needs less than
    ``harmless`` bytes, the result is an upper bound: all ranks would wait while this one parses a sample.

    Raises
    ------
    InputError
        If the source cannot be read.
    """
    kind, files, by_all, _ = location = locate(config)
    if not by_all:
        return None
    n_bytes = sum(file.size for file in files)
    is_plain_text = kind in ("csv", "svmlight") and unpacked_bytes(files) == n_bytes
    if is_plain_text and not files[0].constants and MAX_GROWTH * n_bytes <= harmless:
        return MAX_GROWTH * n_bytes
    return round(estimated_size(config, seed, location, run).n_bytes)


def estimated_size(config: DataConfig, seed: int, location: Location, run: RunConfig | None = None) -> JobSize:
    """Return the size of a source, judged by its first rows; see `shared_bytes`."""
    if location.kind in PARSED:
        from goco_mpi.data.readers.sizes import estimated_rows

        n_rows, row, n_features = estimated_rows(location.kind, config, location.files, run)
    else:
        with open_source(config, seed) as source:
            n_rows, row, n_features = source.n_samples, sampled_size(source), source.n_features
    return JobSize(n_rows * (row.n_values + row.n_ones), n_features, n_rows * (row.stored + row.tiled))


def _open_parsed(
    kind: str,
    config: DataConfig,
    files: list[DataFile],
    group: Ranks,
    streaming: bool,
    sample: bool,
    choices: tuple[bool, Identifiers, bool],
) -> Source:
    reader = _reader(FILE_OPENERS[kind])  # first, so that all ranks import Arrow at the same time
    arguments = kind, config, files, group, *choices
    given = group.from_root(lambda: _reader("tables:describe")(*arguments)) if kind in TABLES else files
    return reader(config, given, group, streaming, sample)


def _reader(name: str) -> Callable[..., Source]:
    """Import the function or class ``module:name``. Each rank imports only the reader that it uses."""
    module, _, function = name.partition(":")
    found: Callable[..., Source] = getattr(importlib.import_module(f"{__name__}.{module}"), function)
    return found


def open_unlabelled(kind: str, config: DataConfig) -> Source:
    """Open samples that need no targets, in a format that is not in `PARSED`."""
    return _reader(FILE_OPENERS[kind])(config, labelled=False) if kind in FILE_OPENERS else open_source(config, 0)


def keys_of_source(source: str, target: str | None = None, /, **keys: object) -> DataConfig:
    """Return a checked ``[data]`` for a source, its target and other keys, with those that a shard store has fixed."""
    from goco_mpi.config.reading import parse_config  # most ranks of a run read no experiment file

    return parse_config({"data": {"source": source, "target": target, **keys}}).data


def locate(config: DataConfig) -> Location:
    """Find the files of a source, or raise an `InputError`."""
    kind, files = find_files(config)
    if kind == STORE:
        with as_input_error(f"data.source {config.source!r} cannot be read"):
            sizes = [path.stat().st_size for path in Path(config.source).glob("*.npy")]
        return Location(kind, files, True, sum(sizes))
    if kind == "parquet":  # the test rows and the shards of recorded runs follow from this order
        files.sort()
    return Location(kind, files, unpacked_bytes(files) > SMALL_BYTES if kind in PARSED else kind in READ_BY_ALL)
