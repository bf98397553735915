"""What simulated runs say about their remaining error, against scikit-learn."""

import json

import numpy as np
import pytest
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import log_loss, r2_score

from goco_mpi.config.reading import parse_config
from goco_mpi.linear import remaining_error
from goco_mpi.pieces.sums import Computation
from goco_mpi.record.result import result_of
from goco_mpi.record.run_directory import write_run
from goco_mpi.simulate.simulated_rounds import simulate_experiment

GOCO = {"kind": "goco", "preconditioned": True, "average": True}


def recorded(folder, features, targets, kind, method=GOCO, **tables):
    """Return the result of a run on four ranks, its table in ``run.json``, and the problem in that."""
    np.savez(folder / "rows.npz", features=features, targets=targets)
    data = {"source": str(folder / "rows.npz"), "test_fraction": 0.0}
    config = parse_config({"data": data, "model": {"kind": kind, "l2": 0.0}, "method": method, **tables})
    outcome = simulate_experiment(config, 4)
    write_run(folder / "run", config, {}, outcome, force=True)
    record = json.loads((folder / "run" / "run.json").read_text())["result"]
    return result_of(config, outcome), record, record["problem"]


def classes():
    rng = np.random.default_rng(0)
    features = rng.normal(size=(400, 4))
    return features, (features @ [1, 1, -2, 1] + rng.logistic(size=400) > 0).astype(int)


def test_a_diverged_run_is_not_converged():
    method = {**GOCO, "tolerance": 0.03, "learning_rate": 5.7, "decay_rounds": 105}
    data = {"source": "breast_cancer", "standardize": True}
    config = parse_config({"data": data, "model": {"kind": "logistic", "l2": 0.01}, "method": method})
    result = result_of(config, simulate_experiment(config, 8))
    assert result.fun > 1e50
    assert (result.converged, result.success) == (False, False)
    assert "diverged" in result.message


def test_a_regression_far_above_its_constant_has_diverged(tmp_path):
    features, _ = classes()
    method = {**GOCO, "learning_rate": 2.5}
    result, record, problem = recorded(tmp_path, features, 1e6 + features[:, 0], "least_squares", method, rounds=8)
    assert 10 * features[:, 0].var() < result.fun < record["loss_start"]
    assert not result.success
    assert "diverged" in problem


def test_the_optimum_is_right_beside_a_timestamp(tmp_path):
    features, targets = classes()
    best = log_loss(targets, LogisticRegression(C=1e12, tol=1e-12).fit(features, targets).predict_proba(features))
    raw = features * [1e7, 2e4, 0.1, 1] + [1.7e9, 5e4, 0.5, 0]
    _, record, _ = recorded(tmp_path, raw, targets, "logistic", rounds=2, record={"optimum": True})
    assert record["loss_optimum"] == pytest.approx(best, rel=1e-7)
    constant = log_loss(targets, np.full(len(targets), targets.mean()))
    assert (record["error_relative_to"], record["loss_reference"]) == ("constant", pytest.approx(constant))


@pytest.mark.parametrize("optimum", [False, True])
@pytest.mark.parametrize(("kind", "origin"), [("gamma", 0.0), ("least_squares", 3e7), ("poisson", 0.0)])
def test_the_error_is_the_same_in_any_unit(tmp_path, kind, origin, optimum):
    features, _ = classes()
    targets = np.random.default_rng(1).gamma(2, np.exp(features @ [0.3, 0.2, -0.1, 0.0]) / 2)
    tables = {"rounds": 2, "record": {"optimum": optimum}, "method": {**GOCO, "learning_rate_scale": 0.3}}
    first, second = (recorded(tmp_path, features, y, kind, **tables)[1] for y in (targets, origin + 2e5 * targets))
    key = "suboptimality" if optimum else "estimated_suboptimality"
    assert second[key] == pytest.approx(first[key], rel=1e-3)
    assert second["error_relative_to"] == "constant"


def test_the_error_of_least_squares_is_the_missing_part_of_r2(tmp_path):
    features, targets = classes()
    method = {**GOCO, "learning_rate_scale": 0.3}
    result, record, _ = recorded(tmp_path, features, 50.0 + targets, "least_squares", method, rounds=2)
    rows = np.column_stack([features, np.ones(400)])
    best = np.linalg.lstsq(rows, 50.0 + targets, rcond=None)[0]
    found, highest = (r2_score(50.0 + targets, rows @ params) for params in (result.x, best))
    assert record["estimated_suboptimality"] == pytest.approx(1.0 - found / highest, rel=1e-6)


def fake_solver(monkeypatch, lowest, error):
    def found(problem, params, *_):
        yield from ()
        return remaining_error.Found(params, lowest(problem.objective.loss(params, problem.rows(0))), error)

    monkeypatch.setattr(remaining_error, "solving", lambda *arguments: Computation("fake", found, *arguments))


def test_a_solver_without_progress_proves_nothing(tmp_path, monkeypatch):
    fake_solver(monkeypatch, lambda loss: loss, np.inf)
    result, record, _ = recorded(tmp_path, *classes(), "logistic", {**GOCO, "tolerance": 0.03})
    assert (record["estimated_suboptimality"], record["converged"], result.success) == (None, False, False)
    assert "remaining error is unknown" in result.message


def test_an_optimum_above_the_loss_is_reported(tmp_path, monkeypatch):
    fake_solver(monkeypatch, lambda loss: 0.675, 0.0)
    tables = {"method": {"kind": "lbfgs"}, "record": {"optimum": True}}
    _, record, _ = recorded(tmp_path, *classes(), "logistic", **tables)
    assert (record["loss_optimum"], record["suboptimality"]) == (None, None)
    assert "record.optimum is unknown" in record["warning"]
