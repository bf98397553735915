"""Find the groups of `goco_mpi.linear.inner_columns` for nested columns, such as a region and its postcodes.

Values that share a row are in one group. So a postcode on a border joins two regions, and crossed columns have a single
group, which is of no use. The groups are the connected components of a graph whose edges are spread over the pieces.
Each node has the *label* of the lowest node that is known to be in its group.
"""

import functools
import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.objectives.categorical import CategoricalRows
from goco_mpi.linear.preparation import Category, Preparation
from goco_mpi.linear.without_events import lacking
from goco_mpi.pieces.sums import Sum, Sums, agreed
from goco_mpi.pieces.terms import SparseTerm

Numbers = NDArray[np.integer[Any]]
Link = tuple[int, Numbers, Numbers]
"""The place of an inner column, its features and those of one outer column, and the group of each."""
BLOCK_ROWS, BLOCK_EDGES, NODES_AT_ONCE = 1 << 16, 1 << 20, 1 << 20
SAMPLED_ROWS = 15
"""Rows per outer value in the sample of the first round. It rules out most crossed columns."""
DIGIT_BITS, SPACING = 6, 16
"""The bits of a digit in `_lowest`, and the step of the exponent per value. A total fits for up to 2^15 pieces."""


def category_blocks(prepared: Preparation, rows: WeightedRows, numbers: Numbers) -> Iterator[tuple[Numbers, Array]]:
    """Yield the category positions and the weights of some rows, in blocks. Rows of weight 0 are left out."""
    starts, numbers = np.asarray(prepared.category_starts), numbers[rows.weights[numbers] > 0.0]
    halves = np.full(rows.features.shape[1], np.inf)
    halves[starts[0] : starts[-1]] = 0.5
    if prepared.shift is not None and prepared.scale is not None:
        halves[: starts[-1]] = (halves[: starts[-1]] - prepared.shift) / prepared.scale
    for block in np.split(numbers, range(BLOCK_ROWS, len(numbers), BLOCK_ROWS)):
        if isinstance(rows.features, CategoricalRows):
            yield rows.features.positions[block], rows.weights[block]
            continue
        x = rows.features[block]
        ones = (x > halves).nonzero()[1] if isinstance(x, np.ndarray) else x.indices[x.data > halves[x.indices]]
        yield np.sort(ones.reshape(len(block), len(starts) - 1)) - starts[:-1], rows.weights[block]


def nested_links(
    prepared: Preparation, blocks: Callable[[int], Iterable[tuple[Numbers, Array]]], is_known: NDArray[np.bool_]
) -> Sums[list[Link]]:
    """Find the pairs of nested columns and their groups, with the widest inner column first.

    A column can only be the inner one if it is the wider one, and one of its values lacks an outcome.

    Parameters
    ----------
    prepared : Preparation
    blocks : callable (piece) -> iterable
        The `category_blocks` of a piece.
    is_known : ndarray of bool, shape (n_features,)
        The features that the model has. One without rows is a group of its own.
    """
    kinds, counts = prepared.category_kinds, prepared.category_counts
    if kinds is None or counts is None:
        return []
    starts, lacks = np.asarray(prepared.category_starts), lacking(counts, prepared.labels is None)
    features = [start + np.flatnonzero(is_known[start:stop]) for start, stop in itertools.pairwise(starts)]
    places = np.flatnonzero(kinds[starts[:-1]] != Category.COMBINATION).tolist()
    places.sort(key=lambda place: -len(features[place]))
    may_be_inner = [lacks[own].any() and kinds[own[0]] != Category.HASH for own in features]
    positions = functools.cache(lambda piece: np.concatenate([own for own, _ in blocks(piece)]))
    inners = {outer: [one for one in places[:k] if may_be_inner[one]] for k, outer in enumerate(places)}
    outers, n_rows, links = [outer for outer in places if inners[outer]], counts.sum(axis=1), {}
    n_at_once = 1 + NODES_AT_ONCE // len(kinds)
    for first in range(0, len(outers), n_at_once):
        batch = outers[first : first + n_at_once]
        graphs = [_Graph.of(outer, inners[outer], starts, features, n_rows) for outer in batch]
        for graph in (yield from _completed(graphs, positions)):
            for inner, copy in zip(graph.inners.tolist(), graph.copies, strict=True):
                nodes = np.append(graph.firsts[inner] + features[inner] - starts[inner], copy + graph.values)
                members = np.append(features[inner], features[graph.outer])
                links[inner, graph.outer] = inner, members, graph.labels[nodes]
    return [links[pair] for pair in itertools.combinations(places, 2) if pair in links]


class _Graph(NamedTuple):
    """The graph of an outer column. Its nodes are a copy of its values for each inner one, and then all features.

    Attributes
    ----------
    outer : int
    inners, copies : ndarray of shape (n_inners,)
        The places of the columns that may have several groups with it, and the first node of the copy for each.
    firsts : ndarray of shape (n_columns,)
        The node of the first feature of each column.
    values : ndarray
        The positions of the known values of the outer column.
    strides : ndarray
        For each position the distance of the rows in the sample.
    labels : ndarray of shape (n_nodes,)
    """

    outer: int
    inners: Numbers
    copies: Numbers
    firsts: Numbers
    values: Numbers
    strides: Numbers
    labels: Numbers

    @classmethod
    def of(cls, outer: int, inners: list[int], starts: Numbers, features: Sequence[Numbers], n_rows: Array) -> _Graph:
        """Return the graph without edges."""
        strides = 1 + n_rows[starts[outer] : starts[outer + 1]].astype(np.intp) // SAMPLED_ROWS
        copies, nodes = len(strides) * np.arange(len(inners)), len(strides) * len(inners) + starts
        labels = np.arange(nodes[-1], dtype=np.int32)
        return cls(outer, np.array(inners), copies, nodes[:-1], features[outer] - starts[outer], strides, labels)

    def proposed(self, rows: Numbers, is_sample: bool) -> tuple[Numbers, Numbers]:
        """Return the root nodes that some rows connect to a lower node, and their new labels."""
        labels = self.labels
        if is_sample:
            rows = rows[np.arange(len(rows)) % self.strides[rows[:, self.outer]] == 0]
        for block in np.array_split(rows, 1 + len(rows) * len(self.inners) // BLOCK_EDGES):
            ends = self.copies + block[:, [self.outer]], self.firsts[self.inners] + block[:, self.inners]
            labels = _joined(labels, *ends)
        nodes = np.flatnonzero((labels != self.labels) & (self.labels == np.arange(len(labels))))
        return nodes, labels[nodes]

    def joined(self, first: Numbers, second: Numbers) -> _Graph:
        """Return the graph with further edges, and without the inner columns that have a single group."""
        labels = _joined(self.labels, first, second)
        is_split = np.ptp(labels[self.copies[:, None] + self.values], axis=1) > 0
        return self._replace(inners=self.inners[is_split], copies=self.copies[is_split], labels=labels)


def _completed(graphs: list[_Graph], positions: Callable[[int], Numbers]) -> Sums[list[_Graph]]:
    """Propagate the labels until none changes, and return the graphs that still have several components."""

    def proposed(graphs: list[_Graph], offsets: Numbers, is_sample: bool, piece: int) -> tuple[Numbers, Numbers]:
        nodes, labels = zip(*(graph.proposed(positions(piece), is_sample) for graph in graphs), strict=True)
        return np.concatenate(list(map(np.add, offsets, nodes, strict=False))), np.concatenate(labels)

    complete, is_sample = [], True
    while graphs:
        offsets = np.cumsum([0, *(len(graph.labels) for graph in graphs)])
        of_pieces = functools.cache(functools.partial(proposed, graphs, offsets, is_sample))
        bound = max(int(graph.copies[-1]) + len(graph.strides) for graph in graphs)
        nodes, lowest = yield from _lowest(of_pieces, int(offsets[-1]), bound)
        changed = []
        for graph, (start, stop) in zip(graphs, itertools.pairwise(offsets), strict=True):
            own = slice(*np.searchsorted(nodes, [start, stop]))
            if is_sample or own.start < own.stop:
                changed.append(graph.joined(nodes[own] - start, lowest[own]))
            else:
                complete.append(graph)
        graphs, is_sample = [graph for graph in changed if len(graph.inners)], False
    return complete


def _joined(labels: Numbers, first: Numbers, second: Numbers) -> Numbers:
    """Return the labels after some nodes have joined the groups of others."""
    from scipy.sparse import coo_array, csgraph

    ends, n_nodes = (labels[first], labels[second]), len(labels)
    if not (differ := ends[0] != ends[1]).any():
        return labels
    graph = coo_array((differ[differ], (ends[0][differ], ends[1][differ])), shape=(n_nodes, n_nodes))
    components, lowest = csgraph.connected_components(graph, directed=False)[1], np.full(n_nodes, n_nodes, np.int32)
    np.minimum.at(lowest, components, np.arange(n_nodes, dtype=np.int32))
    return cast("Numbers", lowest[components[labels]])


def _lowest(proposed: Callable[[int], tuple[Numbers, Numbers]], n_nodes: int, bound: int) -> Sums[tuple[Any, Any]]:
    """Return the nodes that any piece relabels, and the minimum of their new labels, which are below ``bound``.

    A minimum takes one sum for each digit. A piece adds a power of two that falls with its digit, so that the exponent
    of the total shows the lowest one.
    """
    highest, leading = (1 << DIGIT_BITS) - 1, np.zeros(n_nodes, np.int32)

    def term(leading: Numbers, shift: int, piece: int) -> SparseTerm:
        nodes, labels = proposed(piece)
        is_lowest = labels >> (shift + DIGIT_BITS) == leading[nodes]
        digits = (labels[is_lowest] >> shift) & highest
        return SparseTerm(nodes[is_lowest], np.ldexp(1.0, SPACING * (highest - digits)), n_nodes)

    for shift in reversed(range(0, bound.bit_length(), DIGIT_BITS)):
        total = yield Sum("nested columns", functools.partial(term, leading, shift))
        digits = highest - (np.frexp(total)[1] - 1) // SPACING
        nodes, leading = yield from agreed((np.flatnonzero(total), (leading << DIGIT_BITS) + digits))
    return nodes, leading[nodes]


def groups_of(links: Iterable[Link], sizes: Array) -> NDArray[np.int32]:
    """Return `Preparation.category_groups`. A category without training rows stays a new one, and is in no group."""
    found, n_groups = [np.empty((3, 0), np.int32)], dict[int, int]()
    for place, features, labels in links:
        has_rows = sizes[features] > 0.0
        groups = n_groups.get(place, 0) + np.unique(labels[has_rows], return_inverse=True)[1]
        n_groups[place] = int(groups.max(initial=0)) + 1
        found.append(np.array([np.full(len(groups), place), groups, features[has_rows]], np.int32))
    return np.hstack(found)
