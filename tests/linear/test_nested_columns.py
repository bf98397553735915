"""The groups that sums over pieces find are the connected components of all rows."""

import itertools

import numpy as np
import pytest
import scipy.sparse as sp

from goco_mpi.data import standardize
from goco_mpi.linear import nested_columns
from goco_mpi.linear.nested_columns import category_blocks, nested_links
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.preparation import Category, Preparation
from goco_mpi.pieces.sums import Computation, computed_alone
from goco_mpi.pieces.terms import added


def found_groups(positions, pieces, kinds=None):
    """Return the groups of each inner and outer column as sets of features, and the number of sums."""
    starts = np.append(0, positions.max(axis=0) + 1).cumsum()
    n_rows = np.bincount((positions + starts[:-1]).ravel())
    kinds = np.repeat(kinds or [Category.WORD] * positions.shape[1], np.diff(starts))
    prepared = Preparation(category_starts=starts, category_kinds=kinds, category_counts=np.outer(n_rows, [1.0, 0.0]))
    search = Computation(
        "links", lambda: nested_links(prepared, lambda k: [(positions[pieces == k], None)], n_rows > 0)
    )
    links = computed_alone(search, lambda term: added(map(term, range(pieces.max() + 2))))  # the last one is empty
    return {
        (inner, np.searchsorted(starts, features[-1], "right") - 1): {frozenset(features[labels == k]) for k in labels}
        for inner, features, labels in links
    }, search.n_sums


def right_groups(positions):
    features, found = positions + np.append(0, positions.max(axis=0) + 1).cumsum()[:-1], {}
    order = sorted(range(features.shape[1]), key=lambda place: -len(set(features[:, place])))
    for pair in itertools.combinations(order, 2):
        group_of = {}
        for row in map(frozenset, features[:, pair].tolist()):
            group = row.union(*(group_of.get(one, ()) for one in row))
            group_of |= dict.fromkeys(group, group)
        if len(groups := set(group_of.values())) > 1:
            found[pair] = groups
    return found


@pytest.mark.parametrize("seed", range(12))
def test_groups_are_those_of_all_rows(monkeypatch, seed):
    monkeypatch.setattr(nested_columns, "NODES_AT_ONCE", [0, 1000, 10**6][seed % 3])
    monkeypatch.setattr(nested_columns, "BLOCK_EDGES", 300)
    rng = np.random.default_rng(seed)
    n_rows, n_regions = rng.choice([200, 1500]), rng.choice([3, 70, 150])
    postcode = rng.geometric(0.004, n_rows)
    region = np.where(rng.random(n_rows) < rng.choice([0.0, 0.03]), rng.integers(n_regions, size=n_rows), postcode)
    columns = [postcode, region % n_regions, postcode % 2, rng.integers(5, size=n_rows), rng.geometric(0.02, n_rows)]
    positions = np.column_stack(columns)[:, rng.permutation(5)]
    pieces = rng.integers(rng.choice([1, 7, 40]), size=n_rows)
    assert found_groups(positions, pieces)[0] == right_groups(positions) != {}


def test_a_chain_through_many_pieces_takes_few_sums():
    """Each postcode lies on the border of two regions, and only the last one has its own."""
    rng, links = np.random.default_rng(0), np.arange(1200)
    regions, postcodes = np.append((links + 1) // 2, [601] * 9), np.append(links // 2, range(600, 609))
    positions = np.column_stack([rng.permutation(609)[postcodes], rng.permutation(602)[regions]])
    groups, n_sums = found_groups(positions, np.arange(len(positions)) % 30)
    assert sorted(map(len, groups[0, 1])) == [10, 1201]
    assert n_sums <= 30


def test_crossed_columns_take_one_sum_on_a_sample():
    positions = np.random.default_rng(0).integers([9, 8, 7], size=(5000, 3))
    assert found_groups(positions, np.arange(5000) % 4) == ({}, 1)


@pytest.mark.parametrize(
    ("kinds", "pairs"),
    [
        ([Category.HASH, Category.WORD, Category.HASH], [(1, 2)]),
        ([Category.BIN, Category.COMBINATION, Category.BIN], [(0, 2)]),
    ],
)
def test_hashes_are_never_inner_and_pairs_have_their_own_groups(kinds, pairs):
    positions = np.arange(40)[:, None] % [8, 4, 2]
    assert list(found_groups(positions, np.arange(40) % 3, kinds)[0]) == pairs


@pytest.mark.parametrize("form", [np.array, sp.csr_array])
def test_scaled_rows_show_their_categories(form):
    """The second column is constant in the rows with a weight, and the last row has no known category."""
    positions = np.array([[2, 1], [0, 1], [2, 1], [2, 1]])
    x = np.zeros((5, 7))
    x[:, [0, 6]], x[np.arange(4)[:, None], positions + np.array([1, 4])] = 9.0, 1.0
    scaling, x = standardize.from_moments(x[:4, :6].mean(axis=0), x[:4, :6].var(axis=0)), form(x)
    standardize.apply(scaling, x)
    prepared = Preparation(shift=scaling.shift, scale=scaling.scale, category_starts=np.array([1, 4, 6]))
    rows = WeightedRows(x, np.zeros(5), np.array([1.0, 2.0, 3.0, 4.0, 0.0]))
    ((found, weights),) = category_blocks(prepared, rows, np.arange(5))
    assert (found.tolist(), weights.tolist()) == (positions.tolist(), [1.0, 2.0, 3.0, 4.0])
