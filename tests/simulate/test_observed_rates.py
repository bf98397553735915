"""Preconditioned GOCO converges with observed completion rates, also if few ranks finish their gradients."""

import numpy as np
import pytest
from experiment_tables import plain_config

from goco_mpi.linear.solvers import fixed_preconditioner
from goco_mpi.simulate.simulated_rounds import simulate_experiment
from goco_mpi.simulate.simulated_seconds import simulate_in_time

SOURCES = {"logistic": "breast_cancer", "softmax": "digits", "least_squares": "synthetic_regression"}


def experiment(inject, model="logistic", rates="recent", **tables):
    return plain_config(
        {
            "rounds": 60,
            "data": {"source": SOURCES[model]},
            "model": {"kind": model},
            "method": {"kind": "goco", "preconditioned": True, "rates": rates},
            "inject": inject,
            "record": {"optimum": True, "every": 60},
            "simulate": {"gradient_s": 1e-3},
            **tables,
        }
    )


def slow(*ranks):
    return {"kind": "slow", "ranks": list(ranks), "work_s": 0.01}


def in_time(config, n_ranks):
    return simulate_in_time(config, n_ranks).outcome


def remaining_error(outcome):
    first, last = (outcome.history[row]["loss"] - outcome.loss_optimum for row in (0, -1))
    return last / first


FEW_FAST_RANKS = {
    "one of two is slow": (in_time, 2, slow(0), "recent"),
    "late together": (simulate_experiment, 2, {"kind": "persistent", "ranks": [0, 1]}, "recent"),
    "every other rank is slow": (in_time, 4, slow(0, 2), "counted"),
    "seven of eight are slow": (in_time, 8, slow(*range(7)), "recent"),
    "seven of eight are late": (simulate_experiment, 8, slow(*range(7)), "counted"),
    "mostly late": (simulate_experiment, 2, {"kind": "bernoulli", "probability": 0.9}, "recent"),
}


@pytest.mark.parametrize("model", SOURCES)
@pytest.mark.parametrize("name", FEW_FAST_RANKS)
def test_every_model_converges_with_few_fast_ranks(name, model):
    simulate, n_ranks, inject, rates = FEW_FAST_RANKS[name]
    error = remaining_error(simulate(experiment(inject, model, rates), n_ranks))
    assert error < (1e-4 if model == "least_squares" else 0.08)


@pytest.mark.medium
@pytest.mark.parametrize("inject", [slow(3), {"kind": "bernoulli", "probability": 0.3}])
def test_moderate_lateness_costs_little_progress(inject, monkeypatch):
    assert remaining_error(in_time(experiment(inject), 8)) < 1e-3
    monkeypatch.setattr(fixed_preconditioner, "STALLED", np.inf)  # the rounds begin at the best constant
    calm, late = (remaining_error(in_time(experiment(table), 8)) for table in ({}, inject))
    assert late < 1.1 * calm


@pytest.mark.medium
def test_a_late_shard_gets_its_whole_weight_in_time(tmp_path):
    """The shards have the slopes 0 and 1. With the weights 1 and 3 the slope would be 0.75."""
    features = np.tile(np.linspace(-1.0, 1.0, 50), 2)[:, None]
    np.savez(tmp_path / "rows.npz", features=features, targets=features[:, 0] * np.repeat([0.0, 1.0], 50))
    data = {"source": str(tmp_path / "rows.npz"), "partition": "in_order", "shards": 2, "test_fraction": 0.0}
    inject = {"kind": "persistent", "ranks": [0], "factor": 3}
    config = experiment(inject, "least_squares", data=data, placement={"replication": 1}, rounds=900)
    assert simulate_experiment(config, 2).stacked_params[:, 0] == pytest.approx(0.5, abs=0.03)
