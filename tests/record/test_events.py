"""Recorded steps of a worker."""

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from goco_mpi.record.events import NONE, EventLog

pytestmark = pytest.mark.variants(2)

LARGEST = 2**31 - 1
NUMBERS = st.integers(NONE, LARGEST)


@st.composite
def histories(draw, max_shards=100):
    """Degree, number of shards, and steps as the round loop records them."""
    degree, n_shards = draw(st.integers(0, 6)), draw(st.integers(0, max_shards))
    step = st.tuples(
        st.integers(0, LARGEST),
        NUMBERS,
        st.lists(NUMBERS, min_size=degree, max_size=degree),
        st.sets(st.integers(0, n_shards - 1)) if n_shards else st.just(set()),
    )
    return degree, n_shards, draw(st.lists(step, max_size=12))


@settings(max_examples=100, deadline=None)
@given(histories(), st.randoms(use_true_random=False))
def test_recorded_steps_can_be_read(history, shuffler):
    degree, n_shards, steps = history
    log = EventLog(degree, n_shards)
    for round_, point, used, shards in steps:
        in_any_order = list(shards)
        shuffler.shuffle(in_any_order)
        log.append(round_, point, used, in_any_order)
    events = log.events()
    assert events.table.dtype == np.int32
    assert events.degree == degree
    assert events.rounds.tolist() == [step[0] for step in steps]
    assert events.points.tolist() == [step[1] for step in steps]
    assert events.used.tolist() == [step[2] for step in steps]
    assert events.used.shape == (len(steps), degree)
    for step, (_, _, _, shards) in enumerate(steps):
        assert events.finished_shards(step) == (sorted(shards) if n_shards else None)


@pytest.mark.parametrize("shard", [0, 30, 31, 61, 62, 99])
def test_every_shard_has_its_own_bit(shard):
    log = EventLog(0, 100)
    log.append(0, 0, [], [shard])
    log.append(1, 1, [], set(range(100)) - {shard})
    events = log.events()
    assert events.finished_shards(0) == [shard]
    assert events.finished_shards(1) == [k for k in range(100) if k != shard]


def test_log_continues_after_reading():
    log = EventLog(1)
    log.append(0, 0, [NONE])
    first = log.events()
    log.append(1, NONE, [0])
    assert first.table.tolist() == [[0, 0, NONE]]
    assert log.events().table.tolist() == [[0, 0, NONE], [1, NONE, 0]]


def test_empty_log_has_no_rows():
    events = EventLog(3, 40).events()
    assert events.table.shape == (0, 7)
    assert events.used.shape == (0, 3)
