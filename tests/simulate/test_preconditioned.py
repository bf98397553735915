"""Gossip with a shared preconditioner, against its equations and the optima of scikit-learn."""

import numpy as np
import pytest
import scipy.sparse as sp
from experiment_tables import plain_config
from scipy.special import expit, logit
from sklearn import linear_model

from goco_mpi.core import placement
from goco_mpi.core.methods import Gradient
from goco_mpi.core.mixing import Received
from goco_mpi.core.shard_holders import shard_holders
from goco_mpi.simulate.planning.candidates import Planner
from goco_mpi.simulate.simulated_rounds import Simulation, simulate_experiment
from goco_mpi.simulate.simulated_seconds import simulate_in_time

LATE = {"kind": "bernoulli", "probability": 0.3}


@pytest.fixture
def experiment(tmp_path):
    def make(x, y, model, rounds=40, l2=0.0, partition="iid", inject=LATE, **method):
        names = ("data", "indices", "indptr", "shape")
        arrays = {name: getattr(x, name) for name in names} if sp.issparse(x) else {"features": x}
        np.savez(tmp_path / "rows.npz", targets=y, **arrays)
        tables = {
            "data": {"source": str(tmp_path / "rows.npz"), "test_fraction": 0.0, "partition": partition},
            "model": {"kind": model, "l2": l2},
            "method": {"kind": "goco", "preconditioned": True, **method},
        }
        return plain_config({"rounds": rounds, "inject": inject, "record": {"every": 1}, **tables})

    return make


def correlated(n_rows=2000):
    """Return correlated features, outputs of a model, and random numbers."""
    rng = np.random.default_rng(0)
    hidden = rng.standard_normal((n_rows, 5))
    return hidden @ (np.ones((5, 5)) + 0.1 * np.eye(5)), hidden @ [0.7, -0.5, 0.3, 0.0, -0.4], rng


def gaps(config, fitted, n_ranks=8, from_mean=None):
    """Return the remaining error after each round, relative to that of a constant model."""
    simulation, losses = Simulation(config, n_ranks), []
    best = np.vstack([np.atleast_2d(fitted.coef_).T, fitted.intercept_]).reshape(1, -1)
    constant = np.append(np.zeros(best.size - 1), from_mean or 0.0)[None]
    low, high = (simulation.evaluate(params)["loss"] for params in (best, constant))
    simulation.run(lambda _, params: losses.append(simulation.evaluate(params)["loss"]) or True)
    return (np.array(losses[1:]) - low) / (high - low)


def test_rounds_follow_the_equations(experiment):
    x, outputs, rng = correlated(320)
    config = experiment(x, 1.0 * (outputs > rng.logistic(size=320)), "logistic", 5, 0.01, learning_rate=0.7)
    simulation = Simulation(config, 4)
    layout, problem = simulation.layout, simulation.problem
    a, b, l2 = problem.train.features, problem.train.targets > 0, np.append(np.full(5, 0.01), 0.0)
    share = b.mean()
    bounds = np.where(b == (share > 0.5), share * (1 - share), 0.25)  # only the rarer class passes the output 0
    hessian, params = (a.T * bounds) @ a / 320 + np.diag(l2), np.zeros((4, 6))
    params[:, -1] = logit(share)
    for t in range(5):
        for i in np.flatnonzero(layout.stragglers.finishing(t)):
            rows = np.concatenate([problem.shards[k] for k in layout.placement.shards_of(i)])
            gradient = a[rows].T @ (expit(a[rows] @ params[i]) - b[rows]) / len(rows) + l2 * params[i]
            params[i] -= np.linalg.solve(hessian, gradient)  # the rate cancels the weight 1 / (1 - 0.3)
        params = layout.mixing_matrix @ params
    np.testing.assert_allclose(simulation.run(lambda *_: True), params, rtol=1e-9)


@pytest.mark.parametrize(
    ("kind", "rounds", "gap"),
    [
        *((kind, 40, 3e-3) for kind in ("goco", "push_sum", "chebyshev")),
        *((kind, 60, 2e-2) for kind in ("dgd", "qg_momentum", "choco")),
        *((kind, 150, 1e-9) for kind in ("push_pull", "exact_diffusion")),
    ],
)
def test_every_gossip_method_converges_without_a_setting(experiment, kind, rounds, gap):
    x, outputs, rng = correlated()
    y = 1.0 * (2 * outputs > rng.logistic(size=len(x)))
    fitted = linear_model.LogisticRegression(C=1e15, solver="newton-cholesky", tol=1e-12).fit(x, y)
    assert abs(gaps(experiment(x, y, "logistic", rounds, kind=kind), fitted)[-1]) < gap


@pytest.mark.parametrize(("model", "unit"), [("poisson", 0.2), ("poisson", 1e3), ("gamma", 1e-4), ("tweedie", 50.0)])
def test_losses_without_a_bound_converge(experiment, model, unit):
    x, outputs, rng = correlated()
    means = unit * np.exp(1.5 * outputs)
    y = rng.gamma(2.0, means / 2.0) if model == "gamma" else 1.0 * rng.poisson(means)
    power = {"poisson": 1.0, "gamma": 2.0, "tweedie": 1.5}[model]
    fitted = linear_model.TweedieRegressor(power=power, alpha=0.0, solver="newton-cholesky", tol=1e-10).fit(x, y)
    assert abs(gaps(experiment(x, y, model), fitted, from_mean=np.log(y.mean()))[-1]) < 3e-3


def test_units_offsets_and_useless_columns_change_nothing(experiment):
    x, outputs, rng = correlated()
    y = outputs + rng.standard_normal(len(x))
    untidy = np.column_stack([x * [1e-6, 1, 1e6, 1, 1] + [0, 1e6, 0, 0, 0], x[:, 4], 0 * y, 0 * y + 7])
    predictions = []
    for features in (x, untidy):
        params = Simulation(experiment(features, y, "least_squares", 5), 4).run(lambda *_: True).mean(axis=0)
        predictions.append(features @ params[:-1] + params[-1])
    np.testing.assert_allclose(*predictions, atol=1e-5)


@pytest.mark.medium
@pytest.mark.parametrize("is_mixed", [False, True])
def test_a_rare_column_or_direction_is_stable(experiment, is_mixed):
    x, outputs, rng = correlated(6400)
    rare = 1.0 * (np.arange(len(x)) < 3)
    x, y = np.column_stack([x, rare + is_mixed * x[:, 0]]), outputs + 20 * rare + 0.1 * rng.standard_normal(len(x))
    config = experiment(x, y, "least_squares", 60, partition="in_order")
    found = gaps(config, linear_model.LinearRegression().fit(x, y), n_ranks=32)
    assert found.max() < 1.0
    assert found[-1] < 1e-2


def test_softmax_with_two_likely_classes_settles(experiment):
    rng = np.random.default_rng(0)
    group = rng.integers(5, size=3000)
    x, y = np.eye(5)[group], 2 * group + (rng.random(3000) < 0.45)
    fitted = linear_model.LogisticRegression(C=1 / 3, tol=1e-10).fit(x, y)
    assert abs(gaps(experiment(x, y, "softmax", 60, 1e-3), fitted, n_ranks=4)[-1]) < 3e-3


def test_wide_sparse_features_converge(experiment):
    rng = np.random.default_rng(0)
    columns = (4000.0 ** rng.random((8000, 6))).astype(np.int32)
    x = sp.csr_array((np.ones(columns.size), columns.ravel(), 6 * np.arange(8001, dtype=np.int32)), (8000, 5000))
    x.sum_duplicates()
    y = 1.0 * (x @ rng.standard_normal(5000) > rng.logistic(size=8000))
    fitted = linear_model.LogisticRegression(C=1 / 8, tol=1e-8).fit(x, y)
    config = experiment(x, y, "logistic", 60, 1e-3, kind="push_pull")
    assert abs(gaps(config, fitted, n_ranks=4)[-1]) < 1e-4


@pytest.mark.parametrize(("gone", "rest"), [(0.0, 1.0), (0.25, 0.75), (3.0, 0.0), (-0.5, 1.0)])
def test_old_gradients_go_the_rest_of_their_way(experiment, gone, rest):
    x, y, _ = correlated(64)
    simulation = Simulation(experiment(x, y, "least_squares"), 2)
    a, gradient, sent = np.column_stack([x, np.ones(64)]), np.arange(6.0), np.empty(7)
    way = -np.linalg.solve(a.T @ a / 64, gradient)
    state = simulation.layout.method.start(gone * way, simulation.contexts[0])
    simulation.method.send(state, Gradient(gradient, np.zeros(6)), 1.0, 9, sent)
    np.testing.assert_allclose(sent[:6], (gone + rest) * way)


@pytest.mark.parametrize(
    ("own_rounds", "other_rounds", "mixed"),
    [
        ((0,), (0,), 0.5),
        ((8, 9), (7, 8), 0.0),
        ((9, 10), (8, 9), 0.5),
        ((899, 900), (868, 869), 0.0),
        ((3, 4), (2, 4), 0.0),  # the neighbour has skipped a round
        ((2, 4), (2, 3), 0.5),  # the worker itself has
        ((19, 20), (18, 20), 0.5),
        ((899, 900), (0, 900), 0.5),
    ],
)
def test_older_parameters_count_after_the_first_rounds(experiment, own_rounds, other_rounds, mixed):
    x, y, _ = correlated(64)
    simulation, states, sent = Simulation(experiment(x, y, "least_squares"), 2), [], np.empty((2, 7))
    for worker, rounds in enumerate((own_rounds, other_rounds)):
        states.append(simulation.layout.method.start(np.full(6, float(worker)), simulation.contexts[worker]))
        for round_ in rounds:
            simulation.method.send(states[worker], None, 1.0, round_, sent[worker])
    inbox = [Received(sent[1], own_rounds[-1] - other_rounds[-1])]
    simulation.method.receive(states[0], sent[0], inbox, simulation.mixings[0], 1.0)
    assert states[0].params.tolist() == [mixed] * 6


def test_simulated_time_has_the_sums_and_no_slow_rank(experiment):
    x, outputs, rng = correlated(320)
    y = outputs + rng.standard_normal(len(x))
    config = experiment(x, y, "least_squares", 2, inject={"kind": "slow", "ranks": [3], "factor": 1000.0})
    first_s = simulate_in_time(config, 8).outcome.history[1]["wall_s"]
    assert 8 < first_s / config.simulate.gradient_s < 30


@pytest.mark.medium
def test_a_plan_keeps_the_preconditioner(experiment):
    x, y, _ = correlated(160)
    plan = Planner(experiment(x, y, "least_squares", 4, inject={}, control_variates=True), 2).plan()
    assert plan.best.settings()["method"]["preconditioned"]
    assert plan.best.settings()["method"]["control_variates"]


@pytest.mark.parametrize(("n_ranks", "n_shards", "copies"), [(1, 3, 1), (8, 3, 2), (8, 16, 1), (40, 80, 3)])
def test_each_shard_is_one_piece_with_its_holders(n_ranks, n_shards, copies):
    placed = placement.pairwise_balanced(n_ranks, n_shards, copies, seed=1)
    holders = shard_holders(placed)
    assert sorted(holders.shards) == list(range(n_shards))
    for piece, shard in enumerate(holders.shards):
        assert sorted(holders.holders(piece)) == placed.holders(shard)
        assert piece in holders.own(holders.owner(piece))
    assert max(len(holders.own(rank)) for rank in range(n_ranks)) == -(-n_shards // n_ranks)


@pytest.mark.parametrize("simulate", [simulate_experiment, lambda *given: simulate_in_time(*given).outcome])
def test_simulated_bytes_include_the_set_up(experiment, simulate):
    x = np.random.default_rng(0).standard_normal((400, 60))
    history = simulate(experiment(x, x.sum(axis=1), "least_squares", rounds=3, inject={}), 4).history
    first, second, _ = np.diff([row["bytes_sent"] for row in history])
    assert history[0]["bytes_sent"] == 0
    assert first - second > 4 * 60 * 61 / 2
