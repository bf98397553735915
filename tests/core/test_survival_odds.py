"""Tolerated failures and the probability that a shard is lost."""

import itertools

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from goco_mpi.core import survivors
from goco_mpi.core.placement import Placement, pairwise_balanced, uncoded


def lost(placement, failed):
    alive = np.ones(placement.n_workers, dtype=bool)
    alive[list(failed)] = False
    return not placement.held[alive].any(axis=0).all()


@settings(max_examples=60, deadline=None)
@given(n=st.integers(1, 6), n_shards=st.integers(1, 8), seed=st.integers(0, 1000), rho=st.floats(0.0, 1.0))
def test_both_figures_agree_with_an_enumeration_of_failures(n, n_shards, seed, rho):
    rng = np.random.default_rng(seed)
    held = rng.random((n, n_shards)) < 0.5
    held[rng.integers(n, size=n_shards), np.arange(n_shards)] = True
    placement = Placement(held)
    sets = [failed for size in range(n + 1) for failed in itertools.combinations(range(n), size)]
    assert survivors.tolerated_failures(placement) == min(len(one) for one in sets if lost(placement, one)) - 1
    expected = sum(rho ** len(one) * (1 - rho) ** (n - len(one)) for one in sets if lost(placement, one))
    assert survivors.loss_probability(placement, rho) == pytest.approx(expected, abs=1e-12)


def test_loss_probability_is_an_upper_bound_for_many_workers():
    placement = pairwise_balanced(20, 40, 2, seed=0)
    rng = np.random.default_rng(0)
    rho = 0.02
    frequency = np.mean([lost(placement, np.flatnonzero(rng.random(20) < rho)) for _ in range(4000)])
    bound = survivors.loss_probability(placement, rho)
    # The bound holds up to the sampling error of 4000 draws, and is close if losses are rare.
    deviation = np.sqrt(bound / 4000)
    assert frequency - 3 * deviation <= bound <= 2 * frequency + 3 * deviation


def test_bound_without_replication_counts_every_worker_once():
    assert survivors.loss_probability(uncoded(20, 60), 0.01) == pytest.approx(0.2)
