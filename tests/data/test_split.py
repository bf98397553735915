import tracemalloc

import numpy as np
import pytest
import scipy.stats
from hypothesis import given, settings
from hypothesis import strategies as st

from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.row_numbers import count, listed
from goco_mpi.data.split import SPAN_ROWS, split, train_test
from goco_mpi.errors import InputError


def numbers(rows):
    return np.r_[rows].astype(int).tolist()


@settings(max_examples=40, deadline=None)
@given(st.integers(1, 60), st.floats(0.0, 0.99), st.integers(0, 2**63 - 1))
def test_each_row_is_for_training_or_testing(n, fraction, seed):
    if round(n * fraction) == n:
        with pytest.raises(InputError, match=rf"data.test_fraction = .* leaves none of {n} samples"):
            train_test(n, fraction, seed)
        return
    train, test = train_test(n, fraction, seed)
    assert count(test) == round(n * fraction)
    assert sorted([*numbers(train), *numbers(test)]) == list(range(n))
    for part in (train, test):
        assert numbers(part) == sorted(numbers(part))


def test_the_same_seed_gives_the_same_split():
    first, again, other = (numbers(train_test(40, 0.3, seed)[1]) for seed in (1, 1, 2))
    assert first == again != other


@pytest.mark.parametrize("fraction", [0.0, 0.3])
@pytest.mark.parametrize("kind", ["iid", "by_label", "in_order", "dirichlet:1", "column:site"])
def test_shards_hold_each_training_row_once(kind, fraction):
    n = 53
    targets, groups = np.arange(n) % 3.0, np.arange(n) % 7
    config = DataConfig(partition=kind, shards=4, test_fraction=fraction)
    found = split(config, n, 0, targets, groups)
    rows = [numbers(found.shard_rows(shard)) for shard in range(4)]
    tested = numbers(found.test_rows(slice(0, found.n_test)))
    trained = [row for shard in rows for row in shard]
    assert sorted([*trained, *tested]) == list(range(n))
    assert found.sizes == [len(one) for one in rows]
    assert found.n_train == n - found.n_test == sum(found.sizes)
    assert tested[:2] == numbers(found.test_rows(slice(0, min(2, found.n_test))))
    if kind == "by_label":
        assert [targets[row] for row in trained] == sorted(np.delete(targets, tested))
    if kind == "column:site":
        assert all(
            {groups[a] for a in rows[i]}.isdisjoint({groups[b] for b in rows[j]}) for i in range(4) for j in range(i)
        )


def test_consecutive_rows_are_slices():
    found = split(DataConfig(partition="in_order", shards=2, test_fraction=0.0), 9, seed=0)
    assert (found.shards, found.shard_rows(1)) == ((slice(0, 5), slice(5, 9)), slice(5, 9))


@pytest.mark.variants("all")
@pytest.mark.parametrize("partition", ["in_order", "iid", "by_label"])
def test_spans_use_every_row_once(partition):
    n, config = 3 * SPAN_ROWS + 17, DataConfig(partition=partition, shards=7, test_fraction=0.3)
    found = split(config, n, 5, np.arange(n) % 3.0)
    shards, test = [found.shard_rows(k) for k in range(7)], found.test_rows(slice(0, found.n_test))
    assert np.array_equal(np.sort(np.concatenate([test, *shards])), np.arange(n))
    assert (len(test), list(map(len, shards))) == (round(0.3 * n), found.sizes)
    assert max(found.sizes) - min(found.sizes) <= 1
    assert np.array_equal(found.test_rows(slice(100, 40_000)), test[100:40_000])
    assert np.array_equal(found.train_rows_in(slice(60_000, 70_000)), np.setdiff1d(np.r_[60_000:70_000], test) - 60_000)
    for rows in [test, *(shards if partition == "iid" else [])]:  # they follow neither the order nor a period
        for classes in rows * 20 // n, rows % 20, rows % SPAN_ROWS * 20 // SPAN_ROWS:
            assert scipy.stats.chisquare(np.bincount(classes)).pvalue > 1e-3


def test_spans_and_seeds_have_different_test_rows():
    first, other = (listed(train_test(2 * SPAN_ROWS, 0.2, seed)[1]) for seed in (0, 1))
    for rows in other, first - SPAN_ROWS:
        assert len(np.intersect1d(first, rows)) < 0.25 * len(first)


@pytest.mark.variants("all")
@pytest.mark.parametrize(("n", "options"), [(SPAN_ROWS, ()), (2 * SPAN_ROWS, (ReaderOption.ONE_SPAN,))])
def test_unfinished_runs_and_small_sources_keep_their_test_rows(n, options):
    order = np.random.Generator(np.random.Philox(key=[3, 4])).permutation(n)
    found = split(DataConfig(test_fraction=0.2, shards=1, reader_options=options), n, 3)
    assert numbers(found.test_rows(slice(0, found.n_test))) == sorted(order[: round(0.2 * n)])


def test_a_rank_lists_only_its_own_rows_of_4_billion():
    tracemalloc.start()
    found = split(DataConfig(partition="in_order", shards=7 * 1024), 4 * 10**9, 0)
    last, test = found.shard_rows(7 * 1024 - 1), found.test_rows(slice(found.n_test - 1000, found.n_test))
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert len(last) == 3_200_000_000 // (7 * 1024)
    assert max(last[-1], test[-1]) == 4 * 10**9 - 1
    assert peak < 50 * len(last) + 2**22
