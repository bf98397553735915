"""Ages of mixed vectors, with events made by hand."""

import numpy as np

from goco_mpi.record.events import NONE, Events
from goco_mpi.report.message_ages import UNKNOWN, ages, fractions


def events(*rows: tuple[int, int, int]) -> Events:
    """Return the events of a rank with one neighbour: round, point, used."""
    return Events(np.array(rows, dtype=np.int32), 1)


def test_age_is_difference_of_rounds_and_at_least_zero() -> None:
    ahead = events((0, 0, 0), (5, 1, 0), (6, NONE, NONE))
    behind = events((0, 0, 0), (1, 1, 1), (6, NONE, NONE))
    found = ages([ahead, behind], [[1], [0]], [2, 2])
    assert found[0].ravel().tolist() == [0, 5]
    assert found[1].ravel().tolist() == [0, 0]  # of round 5 in round 1


def test_vector_of_shutdown_message_has_an_age() -> None:
    done = events((0, 0, NONE), (1, NONE, NONE))
    goes_on = events((0, 0, NONE), (4, 1, 1), (5, NONE, NONE))
    assert ages([done, goes_on], [[1], [0]], [1, 2])[1].ravel().tolist() == [UNKNOWN, 3]


def test_steps_of_resumed_run_are_counted_from_start() -> None:
    # Both went on in step 10; what was used of step 9 was in the part before.
    one = events((10, 10, 9), (11, 11, 10), (12, NONE, NONE))
    two = events((10, 10, 10), (13, 11, 11), (14, NONE, NONE))
    found = ages([one, two], [[1], [0]], [12, 12])
    assert found[0].ravel().tolist() == [UNKNOWN, 1]
    assert found[1].ravel().tolist() == [0, 2]


def test_age_fractions_and_unused_fraction_sum_to_one() -> None:
    values = [np.array([[0, 1], [2, 7], [UNKNOWN, 0]], dtype=np.int32), np.zeros((0, 3), dtype=np.int32)]
    of_age, unused = fractions(values, limit=2)
    np.testing.assert_allclose(of_age, [2 / 6, 1 / 6, 1 / 6])
    np.testing.assert_allclose(unused, 2 / 6)
    of_age, unused = fractions([np.zeros((4, 0), dtype=np.int32)], limit=0)
    assert (of_age.tolist(), unused) == ([0.0], 0.0)
