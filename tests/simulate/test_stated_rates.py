"""Stated completion rates are those that the ranks have, and GOCO converges with the weights that follow from them."""

import math

import numpy as np
import pytest
from experiment_tables import plain_config

from goco_mpi.config.layout import lay_out
from goco_mpi.errors import InputError
from goco_mpi.linear.solvers import fixed_preconditioner
from goco_mpi.simulate.simulated_rounds import Simulation
from goco_mpi.simulate.simulated_seconds import simulate_in_time

ROUNDS = 60


def slow(*ranks):
    return {"kind": "slow", "ranks": list(ranks), "work_s": 0.01}


def experiment(inject, source="breast_cancer", model="logistic", copies=None, **method):
    return plain_config(
        {
            "rounds": ROUNDS,
            "data": {"source": source},
            "model": {"kind": model},
            "method": {"kind": "goco", **method},
            "placement": {} if copies is None else {"replication": copies},
            "inject": inject,
            "record": {"optimum": True, "every": ROUNDS},
            "simulate": {"gradient_s": 1e-3},
        }
    )


RATES = {
    "one rank": (slow(0), {}, [1.0]),
    "all ranks slow": (slow(0, 1, 1), {}, [1.0, 1.0]),
    "one of two": (slow(0), {}, [0.1, 1.0]),
    "the others wait": (slow(0), {"message_deadline_s": math.inf}, [1.0, 1.0, 1.0]),
    "the others wait long enough": (slow(0), {"message_deadline_s": 0.2}, [1.0, 1.0, 1.0]),
    "a method that waits": (slow(0), {"kind": "exact_diffusion"}, [1.0, 1.0, 1.0]),
    "always cut": (slow(0), {"gradient_deadline_s": 0.02}, [0.0, 1.0, 1.0]),
    "short delays": ({"kind": "delays", "probability": 0.4, "work_s": 0.01, "delay_s": 1e-3}, {}, [1.0, 1.0]),
    "no deadline": ({"kind": "delays", "probability": 0.4, "delay_s": 1.0}, {"gradient_deadline_s": math.inf}, [1.0]),
    "all ranks drop gradients": ({"kind": "persistent", "ranks": [0, 1]}, {}, [0.1, 0.1]),
}


@pytest.mark.parametrize("name", RATES)
def test_stated_rates_are_those_of_a_timed_run(name):
    inject, method, rates = RATES[name]
    config = experiment(inject, "synthetic_regression", "least_squares", **method)
    assert lay_out(config, len(rates)).stragglers.completion_rates().tolist() == rates
    finished = [row["gradients"] / ROUNDS for row in simulate_in_time(config, len(rates)).outcome.ranks]
    np.testing.assert_allclose(finished, rates, atol=0.07)


@pytest.mark.parametrize(("ranks", "rate"), [((0,), 0.0), ((0, 1, 2), 1.0), ((0, 1, 2, 3), 1.0)])
def test_a_master_waits_for_a_slow_majority(ranks, rate):
    layout = lay_out(experiment(slow(*ranks), kind="sgc"), 4)
    assert layout.completion_rates[list(ranks)].tolist() == [rate] * len(ranks)


@pytest.mark.parametrize(("wait_s", "rate"), [(0.0, 0.75), (math.inf, 1.0)])
def test_long_delays_cost_rounds_unless_the_others_wait(wait_s, rate):
    inject = {"kind": "delays", "probability": 0.25, "work_s": 0.01, "delay_s": 0.1}
    config = experiment(inject, gradient_deadline_s=math.inf, message_deadline_s=wait_s)
    assert lay_out(config, 4).completion_rates.tolist() == [rate] * 4


def test_a_shard_that_is_always_cut_is_refused():
    with pytest.raises(InputError, match="would never be used"):
        lay_out(experiment(slow(0), copies=1, gradient_deadline_s=0.02), 4)


LARGE_WEIGHTS = {
    "one slow rank": (1, slow(0), None),
    "one of two": (2, slow(0), None),
    "every other rank": (4, slow(0, 2), None),
    "no copies": (4, slow(0), 1),
    "every tenth gradient": (2, {"kind": "persistent", "ranks": [0, 1]}, None),
    "mostly late": (1, {"kind": "bernoulli", "probability": 0.9}, None),
    "delays": (1, {"kind": "delays", "probability": 0.4, "work_s": 0.01, "delay_s": 0.1}, None),
}


@pytest.mark.parametrize("name", LARGE_WEIGHTS)
@pytest.mark.parametrize("rates", ["stated", None])
def test_preconditioned_classification_converges_with_few_fast_ranks(name, rates):
    n_ranks, inject, copies = LARGE_WEIGHTS[name]
    outcome = simulate_in_time(experiment(inject, copies=copies, preconditioned=True, rates=rates), n_ranks).outcome
    first, last = (outcome.history[row]["loss"] - outcome.loss_optimum for row in (0, -1))
    assert last < 0.12 * first


@pytest.mark.parametrize("inject", [slow(3), {"kind": "bernoulli", "probability": 0.5}])
def test_moderate_weights_keep_the_learning_rate(inject, monkeypatch):
    monkeypatch.setattr(fixed_preconditioner, "STALLED", np.inf)  # the rounds begin at the best constant
    calm, late = (Simulation(experiment(table, preconditioned=True), 8).step_size for table in ({}, inject))
    assert late == calm


@pytest.mark.parametrize("preconditioned", [False, True])
def test_a_given_learning_rate_holds_for_slow_ranks(preconditioned):
    options = {"preconditioned": preconditioned, "learning_rate": 0.1, "rates": "stated"}
    configs = [experiment(table, "synthetic_regression", "least_squares", **options) for table in (slow(), slow(0))]
    calm, late = (simulate_in_time(config, 1).outcome.stacked_params for config in configs)
    np.testing.assert_array_equal(late, calm)
