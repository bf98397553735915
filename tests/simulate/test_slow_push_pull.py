"""``push_pull`` beside simulated ranks that are very slow, against scikit-learn's ridge regression."""

from functools import partial

import numpy as np
import pytest
from sklearn.datasets import load_diabetes
from sklearn.linear_model import Ridge
from sklearn.preprocessing import scale

from goco_mpi.config.reading import parse_config
from goco_mpi.core.cost_model import CostModel
from goco_mpi.simulate.replay_events import replay_gossip
from goco_mpi.simulate.simulated_rounds import Simulation
from goco_mpi.simulate.simulated_seconds import simulate_in_time
from goco_mpi.simulate.timed import Network

N_RANKS, L2 = 4, 0.5


def experiment(rounds, late="drop", replication=2, **inject):
    return parse_config(
        {
            "rounds": rounds,
            "data": {"source": "diabetes", "standardize": True, "test_fraction": 0.0, "partition": "by_label"},
            "model": {"kind": "least_squares", "l2": L2},
            "method": {"kind": "push_pull", "learning_rate": 0.2, "late_gradients": late},
            "placement": {"replication": replication},
            "inject": inject,
        }
    )


def slow(factor, ranks=(1,)):
    return {"kind": "slow", "ranks": ranks, "factor": factor, "work_s": 0.01}


def excess_loss(params):
    """Return by how much the loss exceeds the optimal one, as a fraction of that."""
    features, targets = load_diabetes(return_X_y=True)
    features = scale(features)
    best = Ridge(L2 * len(targets)).fit(features, targets)

    def loss(coefficients, intercept):
        return np.mean((features @ coefficients + intercept - targets) ** 2) + L2 * coefficients @ coefficients

    return loss(params[:-1], params[-1]) / loss(best.coef_, best.intercept_) - 1.0


@pytest.mark.variants(2)
@pytest.mark.parametrize("late", ["drop", "reuse"])
@pytest.mark.parametrize("factor", [150, 40, 1000])
def test_the_replicas_of_a_very_slow_rank_reach_the_optimum(factor, late):
    outcome = simulate_in_time(experiment(240, late, **slow(factor)), N_RANKS).outcome
    assert excess_loss(outcome.params) < 1e-6
    assert not outcome.is_biased


@pytest.mark.variants(2)
@pytest.mark.parametrize("late", ["drop", "reuse"])
@pytest.mark.parametrize(("replication", "ranks"), [(1, [1]), (2, [1, 2])])
def test_a_slow_rank_without_fast_replicas_does_no_harm(replication, ranks, late):
    def excess(factor, rounds):
        config = experiment(rounds, late, replication, **slow(factor, ranks))
        return excess_loss(simulate_in_time(config, N_RANKS).outcome.params)

    assert excess(100, 190) < 1.01 * excess(1000, 190)  # the second run has no gradient of those ranks


@pytest.mark.medium
def test_a_slow_rank_without_replicas_still_counts():
    outcome = simulate_in_time(experiment(800, replication=1, **slow(40)), N_RANKS).outcome
    assert excess_loss(outcome.params) < 1e-6


@pytest.mark.variants(1)
@pytest.mark.parametrize("late", ["reuse", "drop"])
def test_a_rank_that_is_fast_again_works_and_replays(late):
    seconds, ends = np.full((N_RANKS, 1000), 0.01), []
    seconds[1, :2] = 0.4

    class RecordedNetwork(Network):
        def run(self, *arguments):
            ends.append(super().run(*arguments))
            return ends[-1]

    config, cost = experiment(220, late), CostModel(traces=list(seconds), rows=442 * 2 / N_RANKS)
    outcome = simulate_in_time(config, N_RANKS, cost=cost, network=partial(RecordedNetwork, record_events=True)).outcome
    assert excess_loss(outcome.params) < 1e-6
    np.testing.assert_allclose(ends[0].given[1].weights[0], ends[0].given[0].weights[0], rtol=1e-3)
    parts = Simulation(config, N_RANKS)
    replayed = replay_gossip(parts.method, parts.contexts, parts.mixings, parts.step_size, ends[0].events, parts.start)
    np.testing.assert_allclose(replayed, outcome.stacked_params, rtol=1e-12)


@pytest.mark.parametrize(
    "inject", [{"kind": "persistent", "ranks": [1], "factor": 150}, {"kind": "bernoulli", "probability": 0.95}], ids=str
)
def test_both_simulators_agree_if_a_script_makes_long_gaps(inject):
    simulation = Simulation(experiment(240, **inject), N_RANKS)
    params = simulation.run(lambda round_, x: True)
    np.testing.assert_allclose(params, simulation.run_method(lambda round_, x: True), rtol=1e-9)
    assert inject["kind"] == "bernoulli" or excess_loss(params.mean(axis=0)) < 1e-6
