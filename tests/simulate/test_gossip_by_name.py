"""A method that an experiment only names gives the model of scikit-learn, also for rare and separable classes."""

import json
from pathlib import Path

import numpy as np
import pytest
from sklearn.linear_model import LinearRegression, LogisticRegression
from sklearn.metrics import log_loss

from goco_mpi.cli.main import main
from goco_mpi.config.reading import parse_config
from goco_mpi.simulate.simulated_rounds import Simulation, simulate_experiment

L2 = 1e-5
UNITS = np.array([1e3, 1.0, 10.0])


@pytest.fixture
def named(tmp_path):
    def make(x, y, model, **method):
        np.savez(tmp_path / "rows.npz", features=x, targets=y)
        return parse_config(
            {
                "data": {"source": str(tmp_path / "rows.npz"), "test_fraction": 0.0},
                "model": {"kind": model, "l2": L2, "scaled_penalty": False},
                "method": {"kind": "goco", **method},
            }
        )

    return make


def classes(intercepts, strength, n_rows=3000):
    """Return features in different units, and labels drawn from a softmax."""
    rng = np.random.default_rng(0)
    hidden = rng.standard_normal((n_rows, 3))
    outputs = strength * hidden @ rng.standard_normal((3, len(intercepts))) + intercepts
    return hidden * UNITS, np.argmax(outputs + rng.gumbel(size=outputs.shape), axis=1)


CLASSES = {
    "ordinary": classes([0.0, 0.0], 0.3),
    "rare": classes([0.0, -5.5], 0.3),
    "separable": classes([0.0, 0.0], 100.0, 400),
    "one of three is rare": classes([0.0, 0.0, -5.0], 0.5),
    "three are separable": classes([0.0, 0.0, 0.0], 100.0, 400),
}


@pytest.mark.parametrize("name", CLASSES)
def test_goco_reaches_the_loss_of_scikit_learn(named, name):
    x, y = CLASSES[name]
    best = LogisticRegression(C=1 / (L2 * len(y)), solver="newton-cholesky", tol=1e-10).fit(x, y)
    lowest = log_loss(y, best.predict_proba(x)) + L2 / 2 * np.sum(best.coef_**2)
    outcome = simulate_experiment(named(x, y, "logistic" if y.max() == 1 else "softmax"), 4)
    assert outcome.converged
    assert outcome.history[-1]["loss"] == pytest.approx(lowest, rel=1e-3)


@pytest.mark.parametrize(("name", "follows"), [("ordinary", False), ("separable", True)])
def test_exact_sums_follow_the_curvature_only_if_the_steps_stall(named, name, follows):
    matrix = Simulation(named(*CLASSES[name], "logistic"), 4).method.matrix
    assert (matrix.followed is not None) == follows


@pytest.mark.parametrize("name", ["rare", "one of three is rare"])
def test_the_rounds_begin_at_the_shares_of_the_classes(named, name):
    x, y = CLASSES[name]
    config = named(x, y, "logistic" if y.max() == 1 else "softmax", preconditioned=True, learning_rate=1.0)
    simulation = Simulation(config, 2)
    first = simulation.method.start(simulation.start, simulation.contexts[0]).params
    shares = np.bincount(y) / len(y)
    assert simulation.problem.loss(first) == pytest.approx(-shares @ np.log(shares))


@pytest.mark.parametrize("kind", ["allreduce", "sgc", "choco"])
def test_other_methods_fit_features_in_any_unit(named, kind):
    x, _ = CLASSES["separable"]
    y = x / UNITS @ [1.0, -2.0, 3.0] + np.random.default_rng(1).standard_normal(len(x))
    lowest = np.mean((LinearRegression().fit(x, y).predict(x) - y) ** 2) / 2
    outcome = simulate_experiment(named(x, y, "least_squares", kind=kind), 4)
    assert outcome.history[-1]["loss"] == pytest.approx(lowest, rel=1e-2)


@pytest.mark.parametrize("keys", [{"learning_rate": 0.1}, {"preconditioned": False}], ids=str)
def test_a_key_keeps_the_plain_method(named, keys):
    options = named(*CLASSES["ordinary"], "logistic", **keys).method
    assert (options.preconditioned, options.average, options.tolerance) == (False, False, None)


def test_a_resumed_plain_run_stays_plain(named, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    named(*CLASSES["ordinary"], "logistic")
    Path("e.toml").write_text(
        'data.source = "rows.npz"\nmodel.l2 = 0.01\nmethod.kind = "dgd"\ntopology.kind = "one_peer"\n'
    )
    command = ["simulate", "e.toml", "--ranks", "2", "--out", "run", "--set", "checkpoint.every=2"]
    assert main([*command, "--set", "rounds=4", "--set", "method.preconditioned=false"]) == 0
    assert main([*command, "--set", "rounds=8", "--resume"]) == 0
    options = json.loads(Path("run/run.json").read_text())["config"]["method"]
    assert (options["preconditioned"], options["learning_rate_scale"]) == (False, 1.0)


@pytest.mark.parametrize("corrects", [True, False])
def test_control_variates_remove_the_pull_of_sorted_shards(named, corrects):
    x, y = CLASSES["ordinary"]
    best = LogisticRegression(C=1 / (L2 * len(y)), solver="newton-cholesky", tol=1e-10).fit(x, y)
    lowest = log_loss(y, best.predict_proba(x)) + L2 / 2 * np.sum(best.coef_**2)
    late = {"inject.kind": "bernoulli", "inject.probability": 0.3}
    config = named(x, y, "logistic", control_variates=corrects, tolerance=1e-9)
    outcome = simulate_experiment(config.with_keys({"rounds": 30, "data.partition": "by_label", **late}), 8)
    assert (outcome.history[-1]["loss"] < (1 + 1e-5) * lowest) == corrects
