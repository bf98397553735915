"""Gossip estimates its remaining error, ends by a tolerance, and averages its late rounds."""

import json

import numpy as np
import pytest
import scipy_optimum

from goco_mpi.cli.main import main
from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import RecordConfig, replace
from goco_mpi.core.methods.goco import Descent
from goco_mpi.core.methods.options import GossipOptions
from goco_mpi.data.problem import load_problem
from goco_mpi.simulate.simulated_rounds import Simulation, simulate_experiment
from goco_mpi.simulate.simulated_seconds import simulate_in_time

LATE = {"kind": "bernoulli", "probability": 0.3}


def config(source, model, rounds=60, inject=None, partition="by_label", **method):
    data = {"source": source, "standardize": True, "partition": partition}
    tables = {"rounds": rounds, "data": data, "model": {"kind": model, "l2": 0.01}, "inject": inject or {}}
    method = {"kind": "goco", "preconditioned": False, **method}
    return parse_config({**tables, "method": method, "record": {"optimum": True}})


@pytest.mark.parametrize(
    ("source", "model", "preconditioned", "rate"),
    [("breast_cancer", "logistic", True, 1.0), ("diabetes", "poisson", True, None), ("digits", "softmax", False, None)],
)
def test_the_estimate_is_near_the_error_that_scipy_finds(source, model, preconditioned, rate):
    tables = config(source, model, 20, LATE, preconditioned=preconditioned, learning_rate=rate)
    problem, outcome = load_problem(tables), simulate_experiment(replace(tables, record=RecordConfig()), 4)
    lowest = scipy_optimum.minimize(problem.objective, problem.pooled_rows())[1]
    assert outcome.remaining_error == pytest.approx(outcome.history[-1]["loss"] - lowest, rel=0.2)
    assert (outcome.stopped_by, outcome.converged) == ("rounds", False)
    assert ("method.preconditioned" in outcome.warning) != preconditioned


@pytest.mark.parametrize("simulate", [simulate_experiment, lambda *arguments: simulate_in_time(*arguments).outcome])
def test_a_tolerance_ends_an_exact_method_near_the_optimum(simulate):
    outcome = simulate(
        config("diabetes", "least_squares", 900, kind="push_pull", preconditioned=True, tolerance=1e-4), 4
    )
    assert (outcome.stopped_by, outcome.converged, outcome.warning) == ("tolerance", True, None)
    assert outcome.history[-1]["round"] <= 200
    assert outcome.history[-1]["loss"] <= (1 + 1e-8) * outcome.loss_optimum


@pytest.mark.medium
def test_rest_at_a_biased_point_is_no_convergence():
    outcome = simulate_experiment(config("diabetes", "least_squares", 5000, tolerance=2e-3), 8)
    assert outcome.history[-1]["loss"] > (1 + 1e-5) * outcome.loss_optimum
    assert (outcome.stopped_by, outcome.converged) == ("no_progress", False)
    assert outcome.history[-1]["loss"] < 1.003 * outcome.loss_optimum
    assert outcome.warning is None  # nobody would notice that error


def test_the_average_weighs_the_same_steps_by_their_round():
    steps = []
    plain, averaged = (
        config("diabetes", "least_squares", 80, LATE, "iid", preconditioned=True, average=on) for on in (False, True)
    )
    Simulation(plain, 4).run(lambda round_, stacked_params: steps.append(stacked_params) or True)
    outcome, weights = simulate_experiment(averaged, 4), np.diff(np.arange(81.0) ** 7)
    np.testing.assert_allclose(outcome.stacked_params, np.average(steps[1:], axis=0, weights=weights), rtol=1e-9)
    errors = [Simulation(plain, 4).evaluate(step)["loss"] - outcome.loss_optimum for step in steps[-9:]]
    assert outcome.history[-1]["loss"] - outcome.loss_optimum < 0.5 * np.mean(errors)


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("method", "keys", "converged"),
    [("goco", "learning_rate = 0.1\n", False), ("goco", "", True), ("goco_exact", "", True)],
    ids=["goco with a low rate", "goco", "goco_exact"],
)
def test_the_file_of_init_reports_its_error(method, keys, converged, tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert main(["init", "breast_cancer", "--method", method]) == 0
    text = capsys.readouterr().out.replace("[method]\n", f"[method]\n{keys}")
    (tmp_path / "e.toml").write_text(text.replace("\nl2 =", "\nsearch = false\n# l2 ="))
    assert main(["simulate", "e.toml", "--ranks", "4", "--out", "run"]) == (0 if converged else 4)
    printed, result = "".join(capsys.readouterr()), json.loads((tmp_path / "run/run.json").read_text())["result"]
    assert printed.startswith("converged" if converged else "not converged after 1000")
    assert "% of the initial error left" in printed
    assert ("'goco_exact' reaches the optimum" in printed) != converged
    assert result["converged"] is converged
    assert (result["estimated_suboptimality"] < 1e-3) is converged


class OwnOptions(GossipOptions, frozen=True):
    tolerance: float = 0.9
    average: int = 3


class OwnMethod(Descent):
    options = OwnOptions


def test_a_method_keeps_its_own_options_of_these_names():
    own, plain = (config("diabetes", "least_squares", kind=kind) for kind in (f"{__name__}:OwnMethod", "goco"))
    outcome = simulate_experiment(own, 1)
    assert outcome.stopped_by == "rounds"
    np.testing.assert_allclose(outcome.stacked_params, simulate_experiment(plain, 1).stacked_params, rtol=1e-9)
