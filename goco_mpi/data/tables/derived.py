"""Add the columns that follow from others, ``data.bins`` and ``data.pairs``, to the encoding of a table.

Each takes one more pass over the parsed blocks. The edges of the bins come first, as a pair may have bins as its parts.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

import numpy as np
from msgspec.structs import replace

from goco_mpi.compute import threads
from goco_mpi.config.data_keys import AUTO_CATEGORIES, BINS_OF_PAIR, DEFAULT_BINS, DataConfig
from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.data.tables.bins import Bins, ValueCounts
from goco_mpi.data.tables.columns import Names, listed
from goco_mpi.data.tables.encoding import Encoding
from goco_mpi.data.tables.evidence import Findings
from goco_mpi.data.tables.pairs import Pair, as_keys, as_words
from goco_mpi.data.tables.summary import Vocabulary
from goco_mpi.data.tables.table_rows import TableRows
from goco_mpi.data.tasks import notify
from goco_mpi.errors import InputError
from goco_mpi.pieces.ranks import Ranks

EachBlock = Callable[[Callable[[TableRows], Any]], Iterable[Any]]
"""Applies a function to each block of this rank, in any thread."""
JOINED_BLOCKS = 16
"""Blocks whose counts are joined at a time."""


class Derived(NamedTuple):
    """The keys with the names that the columns have in the table.

    Attributes
    ----------
    bins : dict of str to int or Bins
        The number of the bins of each column, or those of its given edges.
    pairs : list of (str, str)
    """

    bins: dict[str, int | Bins]
    pairs: list[tuple[str, str]]

    @property
    def columns(self) -> dict[str, str]:
        """The columns that are named, each with one of its keys."""
        return {name: "pairs" for pair in self.pairs for name in pair} | dict.fromkeys(self.bins, "bins")

    def observe(self, rows: TableRows, found: Findings) -> None:
        """Add the ``singles`` and the ``filled`` bins of a block to its findings."""
        for name, numbers in rows.to_bin.items():
            if numbers.dtype == np.float32:
                found.singles.add(name)
            if isinstance(bins := self.bins.get(name), Bins):
                sizes = np.bincount(bins.intervals(numbers))
                found.filled.update((name, place) for place in np.flatnonzero(sizes).tolist())


def derived_of(config: DataConfig, names: Names, features: Sequence[str], target: str) -> Derived:
    """Return the bins and the pairs that the keys ask for, or raise an `InputError` before any rows are read."""
    given = config.bins if isinstance(config.bins, dict) else dict.fromkeys(config.bins, DEFAULT_BINS)
    given = {names.of_key("bins", name): value for name, value in given.items()}
    are_raw = ReaderOption.RAW_EDGES in config.reader_options
    for name, edges in given.items():
        if not isinstance(edges, int) and len(edges) > AUTO_CATEGORIES and not are_raw:
            raise InputError(
                f"data.bins must have at most {AUTO_CATEGORIES} edges per column. Got {len(edges)} for {name!r}. Give "
                "fewer edges, or the number of bins."
            )
    bins = {
        name: one if isinstance(one, int) else Bins(name, one, True, True, "float32") for name, one in given.items()
    }
    found = Derived(bins, [(names.of_key("pairs", a), names.of_key("pairs", b)) for a, b in config.pairs])
    for name, key in found.columns.items():
        if name == target:
            raise InputError(f"data.{key} must name features. Got the target, {name!r}. Leave it out.")
        if name not in features:
            raise InputError(f"data.{key} must name features. Got {name!r}, which another key leaves out or uses.")
    for place, pair in enumerate(found.pairs):
        if pair[0] == pair[1] or {*pair} in map(set, found.pairs[:place]) or Pair(pair, 0).name in features:
            rule = "must have two different columns in each pair, and no pair twice or with the name of a column"
            raise InputError(f"data.pairs {rule}. Got {[*pair]}. Leave it out.")
    return found


def with_derived(
    encoding: Encoding, wanted: Derived, found: Findings, config: DataConfig, each_block: EachBlock, group: Ranks
) -> Encoding:
    """Return the encoding with the bins and the pairs of the rows of all ranks. Collective."""
    columns = {column.name: column for column in encoding.columns}
    for name, key in wanted.columns.items():
        if name not in columns:
            raise InputError(f"data.{key} must name features. Got {name!r}, which is empty or identifies the rows.")
        if key == "bins" and columns[name].kind == "category":
            raise InputError(f"data.bins must name numbers or dates. Got {name!r}, which has categories. Leave it out.")

    sizes = {name: wanted.bins.get(name, BINS_OF_PAIR) for name in wanted.columns if columns[name].kind != "category"}
    counts = _value_counts([name for name, size in sizes.items() if isinstance(size, int)], each_block, group)

    are_raw = ReaderOption.RAW_EDGES in config.reader_options

    def bins_of(name: str, size: int | Bins) -> Bins:
        bins = Bins(name, (), columns[name].has_gaps, name in wanted.bins)
        if not are_raw:
            bins = replace(bins, rounding="always" if name in found.singles else "float32")
        if isinstance(size, Bins):
            empty = (place for place in range(len(size.edges) + 1) if (name, place) not in found.filled)
            return replace(bins, edges=size.edges, empty=() if are_raw else tuple(empty))
        own = counts[name].as_decimals() if bins.rounding == "always" else counts[name]
        if not bins.is_feature and len(own.values) <= BINS_OF_PAIR:
            bins = replace(bins, is_feature=True, values=tuple(own.values.tolist()))
        return replace(bins, edges=own.edges(size))

    encoding = replace(encoding, bins=tuple(bins_of(name, sizes[name]) for name in columns if name in sizes))
    for bins in encoding.bins if group.rank == 0 else ():
        name, size, n_bins = bins.name, wanted.bins.get(bins.name), len(bins.edges) + 1
        if bins.empty:
            empty = listed(encoding.parts[name].words[place] for place in bins.empty)
            notify(
                f"no row that was read has column {name!r} in {empty}. New rows there get the nearest bin with rows."
            )
        elif isinstance(size, int) and 2 * n_bins <= size < len(counts[name].values):
            notify(
                f"column {name!r} gets only {n_bins} of {size} bins, as many rows have the same value. For more, give "
                "its edges or a larger number in bins."
            )

    pairs = [Pair(names, encoding.parts[names[1]].width) for names in wanted.pairs]
    of_parts = {pair: max(encoding.parts[name].n_hashes for name in pair.names) for pair in pairs}
    seen = _combinations([pair for pair in pairs if not of_parts[pair]], encoding, config, each_block, group)
    for place, pair in enumerate(pairs):
        words, n_hashes = seen[pair].ordered() if pair in seen else None, max(of_parts[pair], config.n_hashes(0))
        pairs[place] = replace(pair, n_hashes=n_hashes) if words is None else replace(pair, keys=as_keys(words))
    return replace(encoding, pairs=tuple(pairs))


def _value_counts(names: list[str], each_block: EachBlock, group: Ranks) -> dict[str, ValueCounts]:
    def of_own_blocks() -> dict[str, ValueCounts]:
        blocks: list[list[ValueCounts]] = []
        for found in each_block(lambda rows: [ValueCounts.of(rows.to_bin[name]) for name in names]):
            blocks = [joined(blocks), found] if len(blocks) == JOINED_BLOCKS else [*blocks, found]
        return dict(zip(names, joined(blocks), strict=False))  # a rank may have no block

    def joined(blocks: list[list[ValueCounts]]) -> list[ValueCounts]:
        return threads.each(ValueCounts.joined, list(zip(*blocks, strict=True)), calls_blas=False)

    return group.merged(group.on_all_ranks(of_own_blocks), ValueCounts.joined) if names else {}


def _combinations(
    pairs: list[Pair], encoding: Encoding, config: DataConfig, each_block: EachBlock, group: Ranks
) -> dict[Pair, Vocabulary]:
    found = {pair: Vocabulary(config.most_categories) for pair in pairs}

    def of_block(rows: TableRows) -> dict[Pair, Any]:
        open_pairs = [pair for pair in pairs if not found[pair].has_too_many]
        positions = dict(encoding.positions_of(rows, {name for pair in open_pairs for name in pair.names}))
        return {pair: as_words(pair.keys_of(*map(positions.__getitem__, pair.names))).unique() for pair in open_pairs}

    def of_own_blocks() -> dict[Pair, Vocabulary]:
        encoding.prepare()
        for block in each_block(of_block):
            for pair, words in block.items():
                found[pair].add(words)
            if sum(vocabulary.excess for vocabulary in found.values()) > 0:
                threads.each(Vocabulary.distinct, list(found.values()), calls_blas=False)
        return found

    return group.merged(group.on_all_ranks(of_own_blocks), Vocabulary.union) if pairs else {}
