"""Two sums judge the result of preconditioned gossip on many rows."""

import numpy as np
import pandas as pd
import pytest
import scipy_optimum
from experiment_tables import plain_config

from goco_mpi.config import layout
from goco_mpi.data.problem import load_problem
from goco_mpi.linear.error_estimate import DOUBT
from goco_mpi.simulate import simulated_rounds
from goco_mpi.simulate.simulated_rounds import simulate_experiment


@pytest.fixture(autouse=True)
def all_data_are_large(monkeypatch):
    monkeypatch.setattr(layout, "MIN_ROWS_WITHOUT_PROOF", 0)


def experiment(data, kind, rounds, **keys):
    method = {"kind": "goco", "preconditioned": True, "average": True, "tolerance": 0.03, **keys}
    tables = {"rounds": rounds, "data": data, "model": {"kind": kind}, "method": method}
    return plain_config(tables | {"inject": {"kind": "bernoulli", "probability": 0.3}})


def error_of(config, outcome):
    problem = load_problem(config)
    return outcome.history[-1]["loss"] - scipy_optimum.minimize(problem.objective, problem.pooled_rows())[1]


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("source", "kind"),
    [("breast_cancer", "logistic"), ("diabetes", "least_squares"), ("diabetes", "poisson"), ("digits", "softmax")],
)
def test_a_far_result_is_loud_without_the_exact_solver(monkeypatch, source, kind):
    monkeypatch.delattr(simulated_rounds, "assess")
    data = {"source": source, "standardize": True, "partition": "by_label"}
    config = experiment(data, kind, rounds=4, learning_rate=0.2)
    outcome = simulate_experiment(config, 4)
    assert 1.0 / DOUBT < outcome.remaining_error / error_of(config, outcome) < 1.5
    assert outcome.converged is False
    assert "Raise rounds" in outcome.warning


@pytest.mark.parametrize("rounds", [1, 200])
def test_the_verdict_on_rare_categories_is_true(tmp_path, rounds):
    rng = np.random.default_rng(0)
    shop, x = (300.0 ** rng.random(3000)).astype(int), rng.normal(size=3000)
    y = rng.normal(size=300)[shop] + x + rng.logistic(size=3000) > 2.0
    pd.DataFrame({"shop": [f"shop {k}" for k in shop], "x": x, "y": y}).to_csv(tmp_path / "t.csv", index=False)
    config = experiment({"source": str(tmp_path / "t.csv"), "target": "y", "standardize": True}, "logistic", rounds)
    if rounds == 1:  # with a learning rate, the rounds begin at the constant
        config = config.with_keys({"method.learning_rate": 1.5})
    outcome = simulate_experiment(config, 4)
    is_near = error_of(config, outcome) < 0.03**2 * outcome.history[-1]["loss"]
    assert outcome.converged == is_near == (rounds == 200)


def test_few_rows_keep_the_exact_solver(monkeypatch):
    monkeypatch.delattr(simulated_rounds, "estimate")
    monkeypatch.setattr(layout, "MIN_ROWS_WITHOUT_PROOF", 10_000)
    config = experiment({"source": "breast_cancer", "standardize": True}, "logistic", 2)
    outcome = simulate_experiment(config, 4)
    assert outcome.remaining_error == pytest.approx(error_of(config, outcome), rel=0.2)
