"""Spreading the newest value of every rank with gossip messages."""

import math

import numpy as np
from hypothesis import given
from hypothesis import strategies as st

from goco_mpi.core.latest_values import LatestValues

N_RANKS = 4


def value_of(rank: int, round_: int) -> float:
    """Return the value that a rank posts in a round."""
    return 1000.0 * rank + 0.5 * round_


def values_of(rounds: list[int]) -> LatestValues:
    """Return a table with the value of each rank from the given round; -1 for none."""
    table = LatestValues(len(rounds))
    for rank, round_ in enumerate(rounds):
        if round_ >= 0:
            table.post(rank, round_, value_of(rank, round_))
    return table


ROUNDS = st.lists(st.integers(-1, 6), min_size=N_RANKS, max_size=N_RANKS)


@given(many=st.lists(ROUNDS, min_size=1, max_size=6), data=st.data())
def test_newest_value_wins_for_any_order_of_merges(many: list[list[int]], data: st.DataObject) -> None:
    order = data.draw(st.permutations(range(len(many))))
    merged = LatestValues(N_RANKS)
    for place in order:
        merged.merge(values_of(many[place]).entries.ravel())
    newest = np.max(many, axis=0).tolist()
    np.testing.assert_array_equal(merged.entries, values_of(newest).entries)


@given(first=ROUNDS, second=ROUNDS)
def test_merging_is_commutative_and_idempotent(first: list[int], second: list[int]) -> None:
    one, other = values_of(first), values_of(second)
    one.merge(values_of(second).entries.ravel())
    other.merge(values_of(first).entries.ravel())
    np.testing.assert_array_equal(one.entries, other.entries)
    before = one.entries.copy()
    for again in (values_of(first), values_of(second), other):
        one.merge(again.entries.ravel())
        np.testing.assert_array_equal(one.entries, before)


@given(rounds=ROUNDS)
def test_total_is_known_once_all_ranks_have_posted(rounds: list[int]) -> None:
    total = values_of(rounds).total()
    if min(rounds) < 0:
        assert math.isnan(total)
    else:
        assert total == sum(value_of(rank, round_) for rank, round_ in enumerate(rounds))


def test_merging_copies_the_received_entries() -> None:
    # The next message overwrites the receive buffer.
    theirs = values_of([3, -1, 2, 5]).entries.ravel()
    kept = theirs.copy()
    mine = values_of([1, 4, 2, -1])
    mine.merge(theirs)
    np.testing.assert_array_equal(theirs, kept)
    theirs[:] = 99.0
    np.testing.assert_array_equal(mine.entries, values_of([3, 4, 2, 5]).entries)


def test_a_new_value_replaces_the_old_one() -> None:
    table = values_of([0, 0])
    table.post(1, 7, -2.5)
    table.merge(values_of([0, 3]).entries.ravel())  # an older value returns from a neighbour
    assert table.total() == value_of(0, 0) - 2.5


@given(n_ranks=st.integers(2, 9), data=st.data())
def test_a_value_spreads_by_one_neighbour_per_round(n_ranks: int, data: st.DataObject) -> None:
    source = data.draw(st.integers(0, n_ranks - 1))
    tables = [values_of([0] * n_ranks) for _ in range(n_ranks)]
    tables[source].post(source, 1, 0.25)
    for round_ in range(1, n_ranks):
        sent = [table.entries.ravel().copy() for table in tables]
        for rank, table in enumerate(tables):
            for neighbor in (rank - 1, rank + 1):
                if 0 <= neighbor < n_ranks:
                    table.merge(sent[neighbor])
        for rank, table in enumerate(tables):
            assert (table.entries[0, source] == 1.0) == (abs(rank - source) <= round_)
    assert len({table.total() for table in tables}) == 1


def test_restart_clears_values_and_sets_absent_ranks_to_zero():
    table = LatestValues(3)
    for rank in range(3):
        table.post(rank, 5, 1.0)
    assert table.total() == 3.0
    table.restart([1])
    assert np.isnan(table.total())
    table.post(0, 6, 0.5)
    table.post(2, 6, 0.25)
    assert table.total() == 0.75
