import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from goco_mpi.data.partition import partition, strata
from goco_mpi.errors import InputError

EVEN = ("iid", "by_label", "in_order")


@st.composite
def cases(draw):
    n_samples = draw(st.integers(1, 80))
    targets = np.random.default_rng(draw(st.integers(0, 2**32))).integers(4, size=n_samples).astype(float)
    return targets, draw(st.integers(1, n_samples)), draw(st.integers(0, 2**63 - 1))


@settings(max_examples=60, deadline=None)
@given(st.sampled_from([*EVEN, "dirichlet", "column"]), cases(), st.sampled_from([1e-3, 0.5, 1e6]))
def test_each_sample_is_in_one_shard_and_none_is_empty(kind, case, concentration):
    targets, n_shards, seed = case
    groups = np.arange(len(targets)) % max(n_shards, 4)
    shards = partition(kind, targets, n_shards, seed, concentration, groups)
    assert len(shards) == n_shards
    assert sorted(np.concatenate(shards).tolist()) == list(range(len(targets)))
    assert min(len(shard) for shard in shards) > 0


@settings(max_examples=60, deadline=None)
@given(st.sampled_from(EVEN), cases())
def test_shard_sizes_differ_by_at_most_one(kind, case):
    sizes = [len(shard) for shard in partition(kind, *case)]
    assert max(sizes) - min(sizes) <= 1


@settings(max_examples=40, deadline=None)
@given(cases())
def test_by_label_sorts_the_samples_by_target(case):
    targets, n_shards, seed = case
    order = np.concatenate(partition("by_label", targets, n_shards, seed))
    assert (np.diff(targets[order]) >= 0).all()


@settings(max_examples=30, deadline=None)
@given(cases())
def test_in_order_keeps_the_order(case):
    targets, n_shards, seed = case
    assert np.concatenate(partition("in_order", targets, n_shards, seed)).tolist() == list(range(len(targets)))


@settings(max_examples=30, deadline=None)
@given(st.sampled_from([*EVEN, "dirichlet", "dirichlet_equal"]), cases())
def test_the_same_seed_gives_the_same_shards(kind, case):
    first, second = (partition(kind, *case) for _ in range(2))
    assert [shard.tolist() for shard in first] == [shard.tolist() for shard in second]


@pytest.mark.parametrize("kind", ["iid", "by_label", "dirichlet"])
def test_different_seeds_give_different_shards(kind):
    targets = np.zeros(40)
    cuts = {np.concatenate(partition(kind, targets, 4, seed)).tobytes() for seed in range(5)}
    assert len(cuts) == 5


def test_iid_shards_mix_the_labels():
    targets = np.repeat([0.0, 1.0], 200)
    shards = partition("iid", targets, 4, seed=0)
    # Five standard deviations, each at most sqrt(100) / 2.
    assert all(abs(targets[shard].sum() - 50) < 25 for shard in shards)


def test_more_shards_than_samples_are_refused():
    with pytest.raises(InputError, match=r"data.shards must be at most the number of training samples, 3. Got 4"):
        partition("iid", np.zeros(3), 4, seed=0)


def label_proportions(targets, shards, label):
    """Return the part of a label's samples in each shard."""
    return np.array([np.count_nonzero(targets[shard] == label) for shard in shards]) / np.count_nonzero(
        targets == label
    )


def test_dirichlet_proportions_have_the_right_variance():
    targets, n_shards, concentration = np.repeat(np.arange(5.0), 400), 8, 0.5
    proportions = np.array(
        [
            label_proportions(targets, partition("dirichlet", targets, n_shards, seed, concentration), label)
            for seed in range(40)
            for label in range(5)
        ]
    )
    np.testing.assert_allclose(proportions.mean(axis=0), 1 / n_shards, atol=5 * 0.15 / np.sqrt(200))
    # The variance of a proportion is (1/M)(1 - 1/M) / (M concentration + 1).
    expected = (1 / n_shards) * (1 - 1 / n_shards) / (n_shards * concentration + 1)
    assert proportions.var() == pytest.approx(expected, rel=0.25)


@given(cases(), st.sampled_from([1e-300, 1e-3, 0.5, 1e300]))
def test_equal_dirichlet_shards_share_all_samples_evenly(case, concentration):
    shards = partition("dirichlet_equal", *case, concentration)
    assert sorted(np.concatenate(shards)) == list(range(len(case[0])))
    assert len(shards) == case[1]
    assert np.ptp([len(shard) for shard in shards]) <= 1


@pytest.mark.parametrize("concentration", [0.1, 1.0])
def test_labels_of_equal_shards_have_the_dirichlet_variance(concentration):
    targets = np.repeat(np.arange(4.0), 50_000)
    shards = partition("dirichlet_equal", targets, 1000, 0, concentration)
    proportions = [np.bincount(targets[shard].astype(int), minlength=4) / len(shard) for shard in shards]
    assert np.var(proportions) == pytest.approx(0.25 * 0.75 / (4 * concentration + 1), rel=0.1)


def test_a_small_concentration_gives_each_label_to_few_shards():
    targets = np.repeat(np.arange(4.0), 100)
    few = label_proportions(targets, partition("dirichlet", targets, 8, seed=1, concentration=1e-3), 2.0)
    even = label_proportions(targets, partition("dirichlet", targets, 8, seed=1, concentration=1e6), 2.0)
    assert few.max() > 0.9
    np.testing.assert_allclose(even, 1 / 8, atol=0.02)


def test_empty_dirichlet_shards_get_a_sample_of_the_largest():
    sizes = sorted(len(shard) for shard in partition("dirichlet", np.zeros(30), 10, seed=0, concentration=1e-3))
    assert sizes == [1] * 9 + [21]


def test_real_targets_are_grouped_by_deciles():
    targets = np.random.default_rng(0).standard_normal(1000)
    numbers = strata(targets)
    assert np.bincount(numbers).tolist() == [100] * 10
    assert (np.diff(numbers[np.argsort(targets)]) >= 0).all()
    # A thousand different whole numbers are not class labels.
    assert strata(np.arange(1000.0)).max() == 9
    assert strata(np.arange(1000.0) % 7).max() == 6


def test_as_many_groups_as_shards_keep_their_order():
    sites = np.array(["oslo", "bonn", "rome", "bonn", "oslo", "bonn"])
    shards = partition("column", np.zeros(6), 3, seed=0, groups=sites)
    assert [shard.tolist() for shard in shards] == [[1, 3, 5], [0, 4], [2]]


@settings(max_examples=40, deadline=None)
@given(st.lists(st.integers(0, 12), min_size=1, max_size=80), st.data())
def test_groups_are_not_divided_and_shards_are_even(groups, data):
    groups = np.array(groups)
    sizes = np.unique(groups, return_counts=True)[1]
    n_shards = data.draw(st.integers(1, len(sizes)))
    shards = partition("column", np.zeros(len(groups)), n_shards, seed=0, groups=groups)
    owners = [set(groups[shard]) for shard in shards]
    assert sum(len(owner) for owner in owners) == len(sizes)
    assert all(shard.tolist() == sorted(shard) for shard in shards)
    # Graham's bound: when the last group was added to the largest shard, that was no larger than the mean.
    assert max(len(shard) for shard in shards) <= len(groups) / n_shards + sizes.max()


def test_fewer_groups_than_shards_are_refused():
    with pytest.raises(InputError, match=r"values in the column of data.partition, 2: .* Got 3"):
        partition("column", np.zeros(4), 3, seed=0, groups=np.array([0, 0, 1, 1]))
