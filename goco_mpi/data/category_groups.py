"""Count the training rows of each category of a table, and find the groups of `goco_mpi.linear.inner_columns`."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from itertools import chain
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import threads
from goco_mpi.compute.vectors import Array
from goco_mpi.data.row_numbers import Rows
from goco_mpi.data.standardize import ordered_sum
from goco_mpi.linear.nested_columns import Link, category_blocks, groups_of, nested_links
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.preparation import Category, Preparation
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.pieces.sums import Computation, computed_alone
from goco_mpi.pieces.terms import added

if TYPE_CHECKING:
    from goco_mpi.data.tables.encoding import Encoding

Parts = Mapping[int, tuple[WeightedRows, Rows]]
"""The rows that this rank counts, by the number of their piece."""


def with_groups(
    prepared: Preparation,
    encoding: Encoding,
    over_parts: Callable[[Callable[[Parts, Ranks], Any]], Any],
    *,
    unit_weight: float | None,
    has_errors: bool,
    is_positive: bool,
    chooses_penalty: bool = False,
) -> Preparation:
    """Return the preparation with its categories, and their sizes and groups if its model needs them. Collective.

    Parameters
    ----------
    prepared : Preparation
    encoding : Encoding
    over_parts : callable (action) -> result
        Runs a collective action on the parts before any scaling, and their ranks.
    unit_weight : float or None
        The weight that counts as one row. None if each row counts once.
    has_errors : bool
        The bases of standard errors depend on the sizes.
    is_positive : bool
        Coefficients that must not be negative cannot be moved, and get no groups.
    chooses_penalty : bool
        A chosen penalty is hardly ever weak, so that the search for nested columns waits for the choice.
    """
    if not encoding.categorical:
        return prepared
    starts, kinds = np.array(encoding.starts), None if is_positive else _kinds(encoding)
    are_rows = np.array(True) if unit_weight is None else None
    prepared = replace(prepared, category_starts=starts, category_kinds=kinds, sizes_are_rows=are_rows)

    def blocks(part: tuple[WeightedRows, Rows]) -> Iterator[tuple[NDArray[Any], Array]]:
        return category_blocks(prepared, part[0], np.r_[part[1]])

    def nested(parts: Parts, ranks: Ranks) -> list[Link]:
        is_known = np.ones(encoding.n_features, np.bool_)
        search = Computation("links", lambda: nested_links(prepared, lambda piece: blocks(parts[piece]), is_known))
        return computed_alone(search, lambda term: added(chain(*ranks.gather([*map(term, parts)]))))

    links = [] if is_positive else list(_of_pairs(encoding))
    if prepared.category_counts is not None and not chooses_penalty:
        links += over_parts(nested)
    fills_bins = any(bins.rounding != "never" for bins in encoding.bins)  # see `ReaderOption.RAW_EDGES`
    if not (links or fills_bins or has_errors):
        return prepared

    def sizes_of(part: tuple[WeightedRows, Rows]) -> Array:
        found = np.zeros(encoding.n_features)
        for positions, weights in blocks(part):
            for start, column in zip(encoding.starts, positions.T, strict=False):
                own = np.bincount(column, None if unit_weight is None else weights / unit_weight)
                found[start : start + len(own)] += own
        return found

    def all_sizes(parts: Parts, ranks: Ranks) -> Array:
        own = dict(zip(parts, threads.each(sizes_of, list(parts.values()), calls_blas=False), strict=True))
        return ordered_sum(own, encoding.n_features, ranks)

    sizes = over_parts(all_sizes)
    groups, bins = groups_of(links, sizes) if links else None, _coordinates(encoding) if fills_bins else None
    return replace(prepared, category_groups=groups, category_bins=bins).with_sizes(sizes)


def _kinds(encoding: Encoding) -> NDArray[np.int8]:
    """Return `Preparation.category_kinds`."""
    n_bins = {bins.name: len(bins.upper_edges) for bins in encoding.bins}
    n_single = len(encoding.categorical) - len(encoding.pairs)
    found = np.full(encoding.n_features, Category.WORD, np.int8)
    for column, start in zip(encoding.categorical[:n_single], encoding.starts, strict=False):
        found[start : start + n_bins.get(column.name, 0)] = Category.BIN
        found[start : start + column.n_hashes] = Category.HASH
    found[encoding.starts[n_single] :] = Category.COMBINATION
    return found


def _coordinates(encoding: Encoding) -> NDArray[np.int32]:
    """Return `Preparation.category_bins`. The features of a hashed pair have no bins."""
    n_bins = {bins.name: len(bins.upper_edges) for bins in encoding.bins}
    pairs = {pair.name: pair for pair in encoding.pairs if not pair.n_hashes}
    found = np.full((2, encoding.n_features), -1, np.int32)
    for place, column in enumerate(encoding.categorical):
        axes: Any = [(column.name, np.arange(column.width))] if column.name in n_bins else []
        if pair := pairs.get(column.name):
            axes = zip(pair.names, pair.parts(), strict=True)
        for axis, (name, positions) in zip(found, axes, strict=False):
            axis[_features(encoding, place)] = np.where(positions < n_bins.get(name, 0), positions, -1 - positions)
    return found


def _of_pairs(encoding: Encoding) -> Iterator[Link]:
    """Yield the links of each pair with its two columns. A hash has combinations of any values, and so no group."""
    places = {column.name: place for place, column in enumerate(encoding.categorical)}
    for pair in (pair for pair in encoding.pairs if not pair.n_hashes):
        cells = _features(encoding, places[pair.name])
        for name, positions in zip(pair.names, pair.parts(), strict=True):
            outer = _features(encoding, places[name]) if name in places else cells[:0]
            yield places[pair.name], np.append(cells, outer), np.append(positions, np.arange(len(outer)))


def _features(encoding: Encoding, place: int) -> NDArray[np.intp]:
    return np.arange(*encoding.starts[place : place + 2])
