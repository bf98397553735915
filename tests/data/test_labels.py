import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from reader_groups import run_on_ranks

from goco_mpi.data import labels
from goco_mpi.errors import InputError
from goco_mpi.pieces.ranks import Ranks


def find(targets, kind="softmax"):
    return labels.find(np.asarray(targets, dtype=float), len(targets), kind, Ranks())


def find_on_ranks(size, targets):
    """Return what each rank finds, of which each has read a part of the targets."""
    return run_on_ranks(
        size, lambda group: labels.find(targets[group.local_slice(len(targets))], len(targets), "softmax", group)
    )


@settings(max_examples=40, deadline=None)
@given(st.lists(st.integers(-4, 5), min_size=1, max_size=30))
def test_classes_are_positions_among_the_sorted_labels(targets):
    found = find(targets)
    order = sorted(set(targets))
    assert found.values.tolist() == order
    classes = found.encode(np.array(targets, dtype=float))
    assert classes.tolist() == [float(order.index(label)) for label in targets]
    assert classes.dtype == np.float64


def test_logistic_classes_are_minus_one_and_one():
    assert find([3, 7, 3], "logistic").encode(np.array([7.0, 3.0])).tolist() == [1.0, -1.0]


@pytest.mark.parametrize("size", [1, 2, 5])
def test_all_ranks_find_the_same_labels(size):
    found = find_on_ranks(size, np.array([4.0, 1.0, 9.0]))
    assert [part.values.tolist() for part in found] == [[1.0, 4.0, 9.0]] * size


def test_a_real_number_on_one_rank_means_no_labels():
    assert find_on_ranks(2, np.array([0.0, 1.0, 1.5, 1.0])) == [None, None]


def test_too_many_different_targets_are_refused():
    with pytest.raises(InputError, match=r"Got 13 different values in 20 samples\. Use 'least_squares'"):
        find(np.arange(20) * 2 // 3)
    assert len(find(np.arange(10)).values) == 10


@pytest.mark.parametrize("unknown", [5.0, -1.0, 99.0])
def test_unknown_labels_are_refused(unknown):
    with pytest.raises(InputError, match=rf"one of the labels 0, 4, 9\. Got {unknown:g}"):
        find([0, 4, 9]).encode(np.array([4.0, unknown]))
