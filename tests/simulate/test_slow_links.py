"""Gossip in simulated time, on links that need longer than a gradient of 20 ms. All shards must count alike."""

import dataclasses

import numpy as np
import own_models
import pytest

from goco_mpi import read_config
from goco_mpi.simulate.simulated_seconds import simulate_in_time
from goco_mpi.simulate.timed.network import Network

pytestmark = pytest.mark.variants("all")
QUICK_S, SLOW_S = 5e-5, 0.1


def outcome_with(directory, is_slow, *keys, n_ranks=4):
    """Return the outcome of a run in which ``is_slow(source, destination, time)`` selects the slow messages."""

    class Links(Network):
        def _transmit(self, worker, index, neighbor, message):
            latency_s = SLOW_S if is_slow(worker, neighbor, self._queue.now) else QUICK_S
            self._cost = dataclasses.replace(self._cost, latency_s=latency_s)
            super()._transmit(worker, index, neighbor, message)

    config = read_config(own_models.write_shares(directory), keys, quiet=True)
    return simulate_in_time(config, n_ranks, network=Links).outcome


def assert_even(outcome):
    assert not outcome.is_biased
    np.testing.assert_allclose(outcome.params[:8], 1 / 8, rtol=0.05)
    assert np.ptp(outcome.stacked_params, axis=0).max() < 0.02


@pytest.mark.parametrize(
    ("is_slow", "keys"),
    [
        pytest.param(lambda *_: True, [], id="all"),
        pytest.param(lambda *_: True, ["topology.kind=one_peer"], id="schedule"),
        pytest.param(lambda a, b, now: now > 0.2, [], id="later"),
        pytest.param(lambda a, b, now: a // 2 != b // 2, [], id="between racks"),
    ],
)
def test_ranks_keep_mixing_on_slow_links(tmp_path, is_slow, keys):
    assert_even(outcome_with(tmp_path, is_slow, *keys))


@pytest.mark.parametrize("key", ["method.late_messages=skip", "method.max_age=0", "method.max_age=2"])
def test_gradients_count_if_all_links_are_slow(tmp_path, key):
    outcome = outcome_with(tmp_path, lambda *_: True, key)
    assert max(rank["late_gradients"] for rank in outcome.ranks) <= 3
    assert_even(outcome)


def test_ranks_inside_a_rack_follow_the_pace(tmp_path):
    outcome = outcome_with(tmp_path, lambda a, b, now: a // 4 != b // 4, "topology.kind=ring", n_ranks=8)
    assert outcome.params.min() > 0.9 * outcome.params.max()
    assert not outcome.is_biased


def test_first_round_waits_for_long_messages(tmp_path):
    keys = "model.arguments.size=50000", "simulate.bytes_per_s=2e7", "rounds=3"
    assert [rank["missed"] for rank in outcome_with(tmp_path, lambda *_: False, *keys).ranks] == [0] * 4


def test_replicas_take_over_from_one_rank_with_slow_links(tmp_path):
    outcome = outcome_with(tmp_path, lambda a, b, now: 1 in (a, b))
    assert_even(outcome)
    assert outcome.ranks[0]["wait_s"] < 10 * SLOW_S
    assert outcome.ranks[1]["late_gradients"] > 0


def test_pace_ends_when_the_links_recover(tmp_path):
    outcome = outcome_with(tmp_path, lambda a, b, now: now < 1.0, "inject={kind='slow',ranks=[0],factor=30}")
    assert outcome.ranks[1]["wait_s"] < 1.0 + 10 * SLOW_S
