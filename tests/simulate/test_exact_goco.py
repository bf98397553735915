"""Exact GOCO on simulated ranks, against scikit-learn."""

import math

import numpy as np
import pytest
import scipy.sparse as sp
import sklearn.linear_model
from experiment_tables import plain_config
from sklearn.datasets import dump_svmlight_file, load_breast_cancer, load_diabetes, load_wine

from benchmarks.stalls import time_to
from goco_mpi.core.cost_model import CostModel
from goco_mpi.core.exact_goco import hessian
from goco_mpi.core.mixing import Received
from goco_mpi.errors import InputError
from goco_mpi.simulate.planning.candidates import Planner
from goco_mpi.simulate.replay_events import replay_gossip
from goco_mpi.simulate.simulated_rounds import Simulation, simulate_experiment
from goco_mpi.simulate.simulated_seconds import simulate_in_time
from goco_mpi.simulate.timed import Network, Pacing

LOSSY = {"kind": "bernoulli", "probability": 0.3, "message_loss": 0.3}
NEWTON = {"solver": "newton-cholesky", "tol": 1e-12}
MODELS = {
    "logistic": (load_breast_cancer, lambda n: sklearn.linear_model.LogisticRegression(C=100 / n, **NEWTON)),
    "softmax": (load_wine, lambda n: sklearn.linear_model.LogisticRegression(C=100 / n, **NEWTON)),
    "least_squares": (load_diabetes, lambda n: sklearn.linear_model.Ridge(n / 100)),
    "poisson": (load_diabetes, lambda n: sklearn.linear_model.PoissonRegressor(alpha=0.01, **NEWTON)),
    "gamma": (load_diabetes, lambda n: sklearn.linear_model.GammaRegressor(alpha=0.01, **NEWTON)),
    "tweedie": (load_diabetes, lambda n: sklearn.linear_model.TweedieRegressor(power=1.5, alpha=0.01, **NEWTON)),
}


def experiment(source="breast_cancer", kind="logistic", **tables):
    data = {"source": str(source), "partition": "by_label", "test_fraction": 0.0, **tables.pop("data", {})}
    method = {"kind": "goco_exact", **tables.pop("method", {})}
    return {"data": data, "model": {"kind": kind, "l2": 0.01}, "method": method, "record": {"every": 1}, **tables}


def assert_optimal(outcome, model, x, y):
    model.fit(x, y)
    table = outcome.stacked_params[0].reshape(x.shape[1] + 1, -1)
    assert (outcome.stopped_by, outcome.converged) == ("tolerance", True)
    assert (outcome.stacked_params == outcome.stacked_params[0]).all()
    np.testing.assert_allclose(table[:-1].T, np.atleast_2d(model.coef_), atol=1e-6 * np.abs(model.coef_).max())


@pytest.mark.parametrize(("kind", "n_ranks"), list(zip(MODELS, (8, 5, 1, 19, 2, 3), strict=True)))
def test_every_loss_reaches_the_optimum_despite_lost_messages(kind, n_ranks, tmp_path):
    load, model = MODELS[kind]
    x, y = load(return_X_y=True)
    np.savez(tmp_path / "rows.npz", features=x, targets=y)
    outcome = simulate_experiment(plain_config(experiment(tmp_path / "rows.npz", kind, inject=LOSSY)), n_ranks)
    assert_optimal(outcome, model(len(y)), x, y)
    assert outcome.history[-1]["round"] <= 40


def test_sampled_hessians_miss_no_rare_column(tmp_path, monkeypatch):
    rng, fractions = np.random.default_rng(0), []
    x = sp.csr_array((rng.random((12000, 40)) < np.geomspace(0.7, 3e-4, 40)) * rng.uniform(1, 9, 40))
    y = x @ rng.normal(size=40) > 3 * rng.logistic(size=12000)
    dump_svmlight_file(x.toarray(), y, str(tmp_path / "rows.svm"), zero_based=False)
    products = hessian._sampled_products
    monkeypatch.setattr(hessian, "_sampled_products", lambda *args: fractions.append(args[-1]) or products(*args))
    monkeypatch.setattr(hessian, "MAX_FRACTION", 0.9)
    outcome = simulate_experiment(plain_config(experiment(tmp_path / "rows.svm")), 4)
    assert_optimal(outcome, MODELS["logistic"][1](12000), x, y)
    assert len(fractions) >= 8
    assert outcome.history[-1]["round"] <= 14


def test_a_calm_round_takes_at_most_one_pass():
    history = simulate_experiment(plain_config(experiment()), 8).history
    passes = np.diff([row["shard_gradients"] for row in history])
    assert passes[:5].tolist() == [1.0] * 5
    assert passes.max() == 1.0


def test_ranks_without_shards_take_part():
    outcome = simulate_experiment(plain_config(experiment(data={"shards": 3})), 7)
    assert_optimal(outcome, MODELS["logistic"][1](569), *load_breast_cancer(return_X_y=True))


def test_a_stale_share_prevents_the_end_and_is_named():
    """Both holders of share 1 finish only every 12th gradient, and the last one 11 rounds before the end."""
    inject = {"kind": "persistent", "ranks": [1, 2], "factor": 12.0}
    outcome = simulate_experiment(plain_config(experiment(rounds=35, inject=inject)), 5)
    assert (outcome.stopped_by, outcome.converged) == ("rounds", False)
    assert outcome.remaining_error > 1e-10
    assert "ranks 1 and 2 did not compute it" in outcome.warning


def test_repeated_and_reordered_messages_change_no_table():
    simulation = Simulation(plain_config(experiment()), 3)
    method, contexts, messages = simulation.method, simulation.contexts, []
    for context in contexts[1:]:
        state = method.start(np.zeros(31), context)
        for round_ in range(4):
            turn = method.next_turn(state, [round_ % 2])  # both ranks compute share 1
            list(turn.blocks())
            messages.append(np.empty(method.message_size_in(context)))
            method.send(state, turn, round_, messages[-1])
            method.receive(state, [])
    tables = set()
    for seed in range(5):
        state = method.start(np.zeros(31), contexts[0])
        for place in np.random.default_rng(seed).permutation(2 * len(messages)) % len(messages):
            method.receive(state, [Received(messages[place], 0)])
        tables.add(tuple(state.tables[0][share].gradient.tobytes() for share in range(3)))
    assert len(tables) == 1


def test_frozen_ranks_cut_no_group_off():
    """One rank in each of the three groups stops for good. All its partners have another one."""
    tables = experiment(data={"standardize": True})
    lowest = simulate_experiment(plain_config(tables | {"method": {"kind": "lbfgs"}}), 1).history[-1]["loss"]
    rounds, _ = time_to(tables, 20, lowest + 1e-9, lambda rank: [(0.05, math.inf)] if rank in (0, 4, 8) else [])
    assert rounds <= 18


def test_a_long_stall_of_all_holders_uses_few_rounds():
    tables = experiment(data={"standardize": True})
    lowest = simulate_experiment(plain_config(tables | {"method": {"kind": "lbfgs"}}), 1).history[-1]["loss"]
    rounds, seconds = time_to(tables, 4, lowest + 1e-9, lambda rank: [(0.2, 50.0)] if rank in (1, 2) else [])
    assert 50.0 < seconds < 52.0  # simulated
    assert rounds <= 50


@pytest.mark.medium
def test_a_run_with_hops_and_slow_ranks_replays():
    inject = {"kind": "slow", "ranks": [2, 9], "work_s": 0.01, "probability": 0.2, "delay_s": 0.1, "message_loss": 0.1}
    simulation = Simulation(plain_config(experiment(inject=inject)), 18)
    parts, start = (simulation.method, simulation.contexts, simulation.mixings, simulation.step_size), np.zeros(31)
    cost, pacing = CostModel(0.01, 30.0, latency_s=1e-3), Pacing("drop", math.inf)
    run = Network(*parts, simulation.layout.stragglers, cost, pacing, 8, start, record_events=True).run()
    assert run.ranks[2]["gradients"] < run.ranks[0]["gradients"]
    assert (replay_gossip(*parts, run.events, start) == run.stacked_params[0]).all(axis=1).any()


def test_the_simulation_in_time_ends_by_itself():
    outcome = simulate_in_time(plain_config(experiment(inject={"kind": "slow", "ranks": [3]})), 6).outcome
    assert_optimal(outcome, MODELS["logistic"][1](569), *load_breast_cancer(return_X_y=True))


@pytest.mark.medium
def test_a_plan_chooses_it_for_a_long_latency():
    config = plain_config(experiment(rounds=15, simulate={"latency_s": 0.3}))
    assert Planner(config, 3, gap=1e-4).plan().verdict == "goco_exact"


@pytest.mark.parametrize(
    ("tables", "message"),
    [
        ({"model": {"l1": 0.1}}, "needs a smooth penalty.*'lbfgs'"),
        ({"topology": {"kind": "ring"}}, "topology.kind has no effect"),
        ({"placement": {"replication": 4}}, "placement.replication must be between 1 and 3"),
        ({"data": {"source": "synthetic", "synthetic": {"n_features": 1001, "n_samples": 20}}}, "most 1000.*'lbfgs'"),
    ],
)
def test_it_refuses_what_it_cannot_do(tables, message):
    with pytest.raises(InputError, match=message):
        simulate_experiment(
            plain_config({"model": {"kind": "least_squares"}, **tables, "method": {"kind": "goco_exact"}}), 3
        )
