"""Count the training rows of each category of a table, and find the groups of `goco_mpi.linear.inner_columns`."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import threads
from goco_mpi.compute.vectors import Array
from goco_mpi.data.row_numbers import Rows
from goco_mpi.data.standardize import ordered_sum
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.objectives.categorical import CategoricalRows
from goco_mpi.linear.preparation import Preparation
from goco_mpi.linear.without_events import lacking
from goco_mpi.pieces.ranks import Ranks

if TYPE_CHECKING:
    from goco_mpi.data.tables.encoding import Encoding

Parts = Mapping[int, tuple[WeightedRows, Rows]]
"""The rows that this rank counts, by the number of their piece."""
Link = tuple[int, NDArray[Any], NDArray[Any]]
"""The place of an inner column, its features and those of one outer column, and the group of each."""
BLOCK_ROWS = 1 << 16


def with_groups(
    prepared: Preparation,
    encoding: Encoding,
    over_parts: Callable[[Callable[[Parts, Ranks], Any]], Any],
    *,
    unit_weight: float | None,
    has_errors: bool,
    is_positive: bool,
    chooses_penalty: bool = False,
    scored_counts: Array | None = None,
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
        A chosen penalty is hardly ever so weak that a search for nested columns pays.
    scored_counts : ndarray, optional
        With ``model.refit`` and a weak penalty: `Preparation.category_counts` without the test rows.
    """

    def links_of(counts: Array | None, chosen: Callable[[Parts], Parts] = dict) -> list[Link]:
        links = [] if is_positive else list(_of_pairs(encoding))
        if counts is not None and not (is_positive or chooses_penalty):
            lacks = lacking(counts, prepared.labels is None)
            if lacks[encoding.starts[0] :].any():
                links += over_parts(
                    lambda parts, ranks: list(_of_nested_columns(encoding, lacks, chosen(parts), ranks))
                )
        return links

    links = links_of(prepared.category_counts)
    of_scored = links if scored_counts is None else links_of(scored_counts, _trained)
    if encoding.categorical:
        are_rows = np.array(True) if unit_weight is None else None
        prepared = replace(prepared, category_starts=np.array(encoding.starts), sizes_are_rows=are_rows)
    fills_bins = encoding.plan.switches.avoids_empty_bins and bool(encoding.bins)
    if not (links or of_scored or fills_bins or (has_errors and encoding.categorical)):
        return prepared

    def sizes_of(part: tuple[WeightedRows, Rows]) -> Array:
        found = np.zeros(encoding.n_features)
        for positions, weights in _blocks(*part, encoding.starts):
            for start, column in zip(encoding.starts, positions.T, strict=False):
                own = np.bincount(column, None if unit_weight is None else weights / unit_weight)
                found[start : start + len(own)] += own
        return found

    def all_sizes(parts: Parts, ranks: Ranks) -> Array:
        own = dict(zip(parts, threads.each(sizes_of, list(parts.values()), calls_blas=False), strict=True))
        return ordered_sum(own, encoding.n_features, ranks)

    sizes = over_parts(all_sizes)
    groups = _members(links, sizes) if links else None
    if of_scored is not links:
        prepared = replace(prepared, scored_groups=_members(of_scored, sizes))
    bins = _coordinates(encoding) if fills_bins else None
    return replace(prepared, category_groups=groups, category_bins=bins).with_sizes(sizes)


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


def _of_nested_columns(encoding: Encoding, lacks: NDArray[np.bool_], parts: Parts, ranks: Ranks) -> Iterator[Link]:
    """Yield the links of the columns in which a value ``lacks`` an outcome, with narrower ones. Collective.

    Values that share a row are in one group. So a postcode on a border joins two regions, and crossed columns have a
    single group, which is of no use.
    """
    widths = np.diff(encoding.starts)[: len(encoding.categorical) - len(encoding.pairs)]
    labels = {
        (inner, outer): np.arange(widths[inner] + widths[outer], dtype=np.int32)
        for inner, outer in itertools.combinations(np.argsort(-widths, kind="stable").tolist(), 2)
        if lacks[_features(encoding, inner)].any() and not encoding.categorical[inner].n_hashes
    }
    if not labels:
        return
    for positions, _ in itertools.chain(*(_blocks(*part, encoding.starts) for part in parts.values())):
        for (inner, outer), own in labels.items():
            if np.ptp(own[widths[inner] :]):
                labels[inner, outer] = _joined(own, positions[:, inner], widths[inner] + positions[:, outer])

    def merged(of_ranks: list[NDArray[np.int32]]) -> NDArray[np.int32]:
        values = np.arange(len(of_ranks[0]), dtype=np.int32)
        return _joined(values, np.tile(values, len(of_ranks)), np.concatenate(of_ranks))

    for (inner, outer), found in ranks.merged(labels, merged).items():
        if np.ptp(found[widths[inner] :]):
            yield inner, np.append(_features(encoding, inner), _features(encoding, outer)), found


def _trained(parts: Parts) -> Parts:
    """Return the parts without the test rows of ``model.refit``."""
    return {piece: (rows, without_test(rows, own)) for piece, (rows, own) in parts.items()}


def without_test(rows: WeightedRows, own: Rows) -> Rows:
    """Return those of some rows that are no test rows of ``model.refit``."""
    return own if rows.is_test is None else np.r_[own][~rows.is_test[own]]


def _joined(labels: NDArray[np.int32], first: NDArray[Any], second: NDArray[Any]) -> NDArray[np.int32]:
    """Return the labels after some values have joined the groups of others. A label is the first value of its group."""
    from scipy.sparse import coo_array, csgraph

    ends = labels[first], labels[second]
    if not (differ := ends[0] != ends[1]).any():
        return labels
    graph = coo_array((differ[differ], (ends[0][differ], ends[1][differ])), shape=(len(labels), len(labels)))
    components = csgraph.connected_components(graph, directed=False)[1]
    return np.asarray(np.unique(components, return_index=True)[1][components[labels]], np.int32)


def _features(encoding: Encoding, place: int) -> NDArray[np.intp]:
    return np.arange(*encoding.starts[place : place + 2])


def _blocks(rows: WeightedRows, own: Rows, starts: list[int]) -> Iterator[tuple[NDArray[Any], Array]]:
    """Yield the positions of the categories of the rows that have a weight, and these weights."""
    numbers = np.arange(*own.indices(rows.n_rows)) if isinstance(own, slice) else own
    for first in range(0, len(numbers), BLOCK_ROWS):
        block = numbers[first : first + BLOCK_ROWS]
        block = block[rows.weights[block] > 0.0]
        if isinstance(rows.features, CategoricalRows):
            yield rows.features.positions[block].astype(np.intp), rows.weights[block]
        else:
            features = starts[0] + rows.features[block][:, starts[0] : starts[-1]].nonzero()[1]
            yield np.sort(features.reshape(len(block), len(starts) - 1)) - starts[:-1], rows.weights[block]


def _members(links: Iterable[Link], sizes: Array) -> NDArray[np.int32]:
    """Return `Preparation.category_groups`. A category without training rows stays a new one, and is in no group."""
    found, n_groups = [np.empty((3, 0), np.int32)], dict[int, int]()
    for place, features, labels in links:
        has_rows = sizes[features] > 0.0
        groups = n_groups.get(place, 0) + np.unique(labels[has_rows], return_inverse=True)[1]
        n_groups[place] = groups.max(initial=0) + 1
        found.append(np.array([np.full(len(groups), place), groups, features[has_rows]], np.int32))
    return np.hstack(found)
