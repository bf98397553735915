"""Fixed deadlines, and automatic ones that follow from observed durations."""

import math

import pytest

from goco_mpi.protocol.deadline import WINDOW, Deadline


@pytest.mark.parametrize("setting", [0.0, 0.25, math.inf])
def test_a_fixed_deadline_does_not_change(setting: float) -> None:
    deadline = Deadline(setting, factor=3.0, first_s=9.0)
    for seconds in (0.0, 1.0, 100.0):
        assert deadline.seconds == setting
        deadline.observe(seconds)
    assert deadline.seconds == setting


def test_a_learned_deadline_is_a_multiple_of_the_median() -> None:
    deadline = Deadline(None, factor=2.0, first_s=0.05)
    assert deadline.seconds == 0.05
    for seconds, expected in ((1.0, 2.0), (3.0, 4.0), (2.0, 4.0), (100.0, 5.0)):
        deadline.observe(seconds)
        assert deadline.seconds == expected


def test_a_learned_deadline_is_infinite_at_first() -> None:
    assert Deadline(None, factor=2.0).seconds == math.inf


def test_one_long_duration_does_not_change_the_deadline() -> None:
    deadline = Deadline(None, factor=2.0)
    for _ in range(10):
        deadline.observe(0.1)
    deadline.observe(1000.0)
    assert deadline.seconds == pytest.approx(0.2)


def test_a_lasting_slow_down_raises_the_deadline() -> None:
    deadline = Deadline(None, factor=2.0)
    for _ in range(WINDOW):
        deadline.observe(0.1)
    slow = 5.0
    rounds = 0
    while deadline.seconds < slow:
        deadline.observe(min(slow, deadline.seconds))  # a gradient that is cut counts until the deadline
        rounds += 1
        assert rounds < WINDOW * 10, "the deadline never reaches the new duration"
    # It decreases again after the slow-down.
    for _ in range(WINDOW):
        deadline.observe(0.1)
    assert deadline.seconds == pytest.approx(0.2)


def test_old_durations_leave_the_window() -> None:
    deadline = Deadline(None, factor=1.0)
    for seconds in [1.9] * WINDOW + [1.0] * (WINDOW // 2):
        deadline.observe(seconds)
    assert deadline.seconds == 1.9
    deadline.observe(1.0)
    assert deadline.seconds == 1.0
