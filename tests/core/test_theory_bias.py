"""Bias of gossip methods when some ranks and links are late more often than others, compared with theory.

The measure is the suboptimality of the mean of X over all workers and the last rounds.
"""

import functools

import numpy as np
import pytest
from quadratic import Quadratic

SEEDS = range(2)
STEP, ROUNDS, SKIPPED = 0.02, 3000, 600
N = 16


def unequal_rates(seed, one_never):
    """Return different p between 0 and 0.8 for the workers. If ``one_never``, one worker never finishes."""
    p = np.random.default_rng(seed).permutation(np.linspace(0.0, 0.8, N))
    if one_never:
        p[seed] = 1.0
    return p


METHODS = {
    "paper": {"weights": "mean_rate"},
    "own": {"weights": "own_rate"},
    "coverage": {"weights": "coverage"},
    "memory": {"late_gradients": "reuse"},
}


@functools.cache
def under_unequal_stragglers(name, seed, one_never):
    """Return the problem, the mean that theory predicts, its standard deviation, and the mean found."""
    stragglers = {"kind": "bernoulli", "probability": unequal_rates(seed, one_never).tolist()}
    problem = Quadratic(seed, N, method=METHODS[name], inject=stragglers)
    rates = problem.layout.stragglers.completion_rates()
    if name == "memory":  # all workers that ever finish are used in every round
        rates = (rates > 0.0).astype(float)
    x = problem.stationary(STEP, rates)
    deviation = problem.deviation_of_late_mean(x, rates, ROUNDS - SKIPPED)
    return problem, x.mean(axis=0), deviation, problem.late_mean(STEP, ROUNDS, SKIPPED)


@pytest.mark.slow
@pytest.mark.parametrize("one_never", [False, True], ids=["all finish", "one never finishes"])
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("name", METHODS)
def test_mean_of_late_rounds_agrees_with_theory(name, seed, one_never):
    _, expected, deviation, found = under_unequal_stragglers(name, seed, one_never)
    # With memory nothing is random in the end, and the influence of the start is below 1e-6.
    assert (deviation == 0.0).all() == (name == "memory")
    assert (np.abs(found - expected) < 4 * deviation + 1e-5).all()


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("one_never", [False, True], ids=["all finish", "one never finishes"])
@pytest.mark.parametrize("seed", SEEDS)
def test_coverage_weights_and_memory_reduce_the_bias(seed, one_never):
    bias = {}
    for name in METHODS:
        problem, _, _, found = under_unequal_stragglers(name, seed, one_never)
        bias[name] = float(problem.gap(found))
    assert bias["coverage"] < bias["paper"] / 100
    assert bias["memory"] < bias["paper"] / 1000
    # Weights by each worker's own rate miss the part of a worker that never finishes.
    assert (bias["own"] < bias["paper"] / 100) is not one_never
    assert (bias["own"] > 30 * bias["coverage"]) is one_never


LATE = 0.9


def unequal_links(seed):
    """Return link_p for the workers: the messages of a quarter of them are late most of the time."""
    link_p = np.zeros(N)
    link_p[np.random.default_rng(seed).permutation(N)[: N // 4]] = LATE
    return link_p


@functools.cache
def under_unequal_links(rule, max_age, seed):
    """Return the problem, the mean that theory predicts for small steps, and the mean found."""
    link_p = unequal_links(seed)
    method = {"late_messages": rule, **({"max_age": max_age} if rule == "use_older" else {})}
    problem = Quadratic(seed, N, method=method, inject={"kind": "delays", "message_loss": link_p.tolist()})
    # A neighbour is not used if its last max_age + 1 messages were lost.
    left_out = link_p ** (1 + (max_age if rule == "use_older" else 0))
    matrix = problem.layout.mixing_matrix @ np.eye(N)
    mixed = (matrix - np.diag(np.diag(matrix))) * (1.0 - left_out)
    mean_matrix = mixed + np.diag(1.0 - mixed.sum(axis=1))
    expected = problem.stationary(STEP, np.ones(N), mean_matrix).mean(axis=0)
    return problem, expected, problem.late_mean(STEP, 2500, 1000)


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("seed", SEEDS)
def test_fold_has_the_fixed_point_of_the_mean_matrix(seed):
    problem, expected, found = under_unequal_links("skip", 0, seed)
    assert problem.gap(expected) > 1e-3
    # Lost messages are independent over rounds, so that only a random error of a few percent is left.
    assert np.linalg.norm(found - expected) < 0.03 * np.linalg.norm(expected - problem.best)


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("seed", SEEDS)
def test_bias_of_stale_comes_from_messages_beyond_the_limit(seed):
    fold, _, folded = under_unequal_links("skip", 0, seed)
    problem, expected, found = under_unequal_links("use_older", 20, seed)
    # The parameters depend on which neighbours were left out, so theory is only of first order in the step size.
    assert np.linalg.norm(found - expected) < 0.3 * np.linalg.norm(expected - problem.best)
    # The suboptimality is a squared distance, and the fraction of unused messages falls from l to l^21. A relative
    # error of 0.3 in the distance is about a factor of two in the square.
    ratio = fold.gap(folded) / problem.gap(found)
    assert 0.5 < ratio / LATE**-40 < 2.1


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("seed", SEEDS)
def test_stale_is_less_biased_than_fold(seed):
    fold, _, folded = under_unequal_links("skip", 0, seed)
    for max_age, times in ((30, 100), (60, 1000)):
        problem, _, found = under_unequal_links("use_older", max_age, seed)
        assert problem.gap(found) < fold.gap(folded) / times
