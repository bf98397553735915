"""Convergence of the solvers that use the mean gradient of an allreduce."""

import functools
from collections import deque

import numpy as np
import pytest
import scipy_optimum
from hessians import hessian

from goco_mpi.config.layout import lay_out
from goco_mpi.config.learning_rates import synchronous_curvature
from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import to_dict
from goco_mpi.core.local_objective import ModelObjective
from goco_mpi.core.methods import Gradient, WorkerContext, allreduce
from goco_mpi.core.methods.allreduce import GradientDescent, Pairs, times
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.data.problem import load_problem
from goco_mpi.errors import InputError
from goco_mpi.linear import objectives
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.record.events import NONE, Events
from goco_mpi.simulate.replay_events import replay_allreduce
from goco_mpi.simulate.replay_run import Replay
from goco_mpi.simulate.simulated_rounds import simulate_experiment

HELD = np.ones((1, 0), dtype=bool)
SOLVERS = {"descent": GradientDescent(), "lbfgs": allreduce.AllreduceLbfgs()}
NO_MIXING = Mixing(np.empty(0), 0)
GAPS = (1e-3, 1e-6, 1e-10)


class Problem:
    """Least squares with ``n`` rows per worker, geometrically scaled columns and different optima of the workers."""

    def __init__(self, *, n_workers=8, n=500, n_params=100, cond=100.0, seed=0, features=None):
        rng = np.random.default_rng(seed)
        drawn = rng.standard_normal((n_workers * n, n_params)) * np.geomspace(1.0, cond**-0.5, n_params)
        drawn = drawn if features is None else features
        own = rng.standard_normal(n_params) + 0.1 * rng.standard_normal((n_workers, n_params))
        targets = np.einsum("ij,ij->i", drawn, np.repeat(own, n, axis=0)) + 0.5 * rng.standard_normal(len(drawn))
        self.objective = objectives.build("least_squares", n_params, 0.0, None)
        self.pooled = WeightedRows(drawn, targets, np.full(len(drawn), 1.0 / len(drawn)), 1.0)
        self.local_objectives = []
        for i in range(n_workers):
            part = slice(i * n, (i + 1) * n)
            rows = WeightedRows(drawn[part], targets[part], np.full(n, 1.0 / n), 1.0)
            self.local_objectives.append(ModelObjective(self.objective, rows, rows, [n], np.ones(1), rows))
        self.hessian = hessian(self.objective, np.zeros(n_params), self.pooled)
        self.best = np.linalg.solve(self.hessian, drawn.T @ (self.pooled.weights * targets))
        self.smallest, self.largest = np.linalg.eigvalsh(self.hessian)[[0, -1]]


class Bundled:
    """Bundled data, sorted by label on four workers, with its exact optimum."""

    def __init__(self, source, kind, l2, partition="by_label"):
        self.config = parse_config(
            {
                "data": {
                    "source": source,
                    "standardize": True,
                    "partition": partition,
                    "shards": 8,
                    "intercept": False,
                },
                "model": {"kind": kind, "l2": l2},
                "method": {"kind": "allreduce"},
            }
        )
        layout, problem = lay_out(self.config, 4), load_problem(self.config)
        self.objective, self.pooled = problem.objective, problem.pooled_rows()
        self.local_objectives = [problem.local_objective(layout, worker) for worker in range(4)]
        start = np.zeros(self.objective.n_params)
        self.largest = objectives.curvature(
            lambda v: self.objective.hessian_product(start, self.pooled, v), self.objective.n_params
        )
        self.by_scipy = scipy_optimum.minimize(self.objective, self.pooled)[0]
        self.best = self.by_scipy
        for _ in range(2):  # Newton steps from the result of L-BFGS
            gradient = self.objective.gradient(self.best, self.pooled)
            self.best = self.best - np.linalg.solve(hessian(self.objective, self.best, self.pooled), gradient)


BUNDLED = {
    "logistic": functools.cache(lambda: Bundled("breast_cancer", "logistic", 1e-2)),
    "softmax": functools.cache(lambda: Bundled("digits", "softmax", 1e-2)),
}


def run(problem, solver, n_rounds, step_size=None, turned=False):
    """Return the parameters before every round and after the last, shape (n_rounds + 1, n_params)."""
    method, n = SOLVERS[solver], len(problem.local_objectives)
    start = np.zeros(problem.objective.n_params)
    step_size = 1.0 / problem.largest if step_size is None else step_size
    states = [
        method.start(start, WorkerContext(i, n, (), local, HELD, 0)) for i, local in enumerate(problem.local_objectives)
    ]
    found = [start]
    out = np.empty((n, method.message_size(start.size)))
    for t in range(n_rounds):
        for state, local, message in zip(states, problem.local_objectives, out, strict=True):
            gradient = Gradient(local.gradient(state.params), state.params.copy())
            method.send(state, gradient, step_size, t, message)
        mean = functools.reduce(np.add, out[::-1] if turned else out) / n
        for state, message in zip(states, out, strict=True):
            method.receive(state, message, [Received(mean.copy(), 0)], NO_MIXING, step_size)
        for state in states:
            np.testing.assert_array_equal(state.params, states[0].params)  # exactly equal on all workers
        found.append(states[0].params.copy())
    return np.array(found)


def gaps(problem, points):
    """Return (F(x) - F*) / (F(0) - F*) at each point."""
    least = problem.objective.loss(problem.best, problem.pooled)
    losses = np.array([problem.objective.loss(x, problem.pooled) for x in points])
    return (losses - least) / (losses[0] - least)


def rounds_to(problem, points):
    """Return the number of rounds after which the gap stays below each of GAPS, or None."""
    above = [np.flatnonzero(gaps(problem, points) > limit)[-1] + 1 for limit in GAPS]
    return [int(rounds) if rounds < len(points) else None for rounds in above]


def best_of(problem, solver):
    """Return the automatic step size."""
    config = parse_config({"method": {"kind": "allreduce", "solver": solver}})
    start = np.zeros(problem.objective.n_params)

    def product(v):
        return problem.objective.hessian_product(start, problem.pooled, v)

    return 1.0 / synchronous_curvature(config, product, start.size, problem.objective.quadratic)


# Rates and rounds ------------------------------------------------------------------------------------------------


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("solver", "most"), [("descent", (65, 240, 500)), ("lbfgs", (18, 40, 62))])
def test_rounds_on_a_condition_number_of_100_with_nothing_tuned(solver, most, seed):
    # For comparison, conjugate gradients take 12, 28 and 45 rounds.
    problem = Problem(seed=seed)
    found = rounds_to(problem, run(problem, solver, most[-1], best_of(problem, solver)))
    assert None not in found
    assert all(rounds <= limit for rounds, limit in zip(found, most, strict=True)), found


@pytest.mark.parametrize("cond", [4.0, 300.0])
def test_descent_on_a_quadratic_converges_at_the_theoretical_rate(cond):
    problem = Problem(n_workers=4, n=150, n_params=30, cond=cond)
    step_size = best_of(problem, "descent")
    mu = max(problem.smallest, 0.1 * problem.largest)
    assert step_size == pytest.approx(2.0 / (problem.largest + mu), rel=1e-5)
    values, vectors = np.linalg.eigh(problem.hessian)
    points = run(problem, "descent", 10, step_size)
    parts = np.abs((points - problem.best) @ vectors)
    np.testing.assert_allclose(parts[10], np.abs(1.0 - step_size * values) ** 10 * parts[0], rtol=1e-7, atol=1e-14)
    # The step is longer than 1 / L, so that the slowest component converges faster.
    assert step_size * problem.largest > 1.5


@pytest.mark.medium
@pytest.mark.slow
@pytest.mark.parametrize("kind", BUNDLED)
def test_lbfgs_finds_scipys_optimum_of_bundled_data_and_beats_descent(kind):
    problem = BUNDLED[kind]()
    quick, slow = (rounds_to(problem, run(problem, solver, 150)) for solver in ("lbfgs", "descent"))
    assert quick[-1] is not None
    assert quick[0] <= (slow[0] or 999)
    for place in (1, 2):
        assert quick[place] < 0.5 * (slow[place] or 999)
    end = run(problem, "lbfgs", 120)[-1]
    # scipy stops at gradients of 1e-10.
    assert np.abs(end - problem.by_scipy).max() < 1e-10 / problem.objective.strengths[0] * 10
    assert np.abs(end - problem.best).max() < 1e-12 / problem.objective.strengths[0]


def test_lbfgs_stays_at_the_optimum():
    # After convergence the differences are rounding errors, and L-BFGS must not divide by them.
    for problem in (Problem(n_workers=3, n=60, n_params=8, cond=10.0), BUNDLED["logistic"]()):
        points = run(problem, "lbfgs", 80, best_of(problem, "lbfgs"))
        assert np.abs(points[-20:] - problem.best).max() < 1e-8 * np.abs(problem.best).max()


def test_rounding_does_not_grow_in_descent():
    # Another order of summation gives the same parameters, so that replays agree.
    problem = Problem(n_workers=4, n=100, n_params=60, cond=1e6)
    one, other = run(problem, "descent", 70), run(problem, "descent", 70, turned=True)
    # The tolerance is a few rounding errors times the condition number.
    assert np.abs(one - other).max() < 1e-9 * np.abs(problem.best).max()
    assert np.abs(one[:30] - other[:30]).max() < 1e-12 * np.abs(problem.best).max()


@pytest.mark.parametrize("solver", SOLVERS)
def test_rounding_errors_change_a_replay_only_slightly(solver):
    problem = Problem(n_workers=3, n=60, n_params=12, cond=1e4)
    places = [WorkerContext(i, 3, (), local, HELD, 0) for i, local in enumerate(problem.local_objectives)]
    table = np.array([[t, t] for t in range(9)] + [[9, NONE]], dtype=np.int32)
    method, step_size = SOLVERS[solver], 1.0 / problem.largest
    one, other = (
        replay_allreduce(method, places, lambda t: step_size, [Events(table, 0)] * 3, np.zeros(12), disturbed=disturbed)
        for disturbed in (False, True)
    )
    difference = np.abs(one - other).max() / np.abs(one).max()
    assert 0.0 < difference < 1e-10
    assert method.sensitive == (solver == "lbfgs")


def test_replay_tolerance_follows_rounding_up_to_a_limit():
    for grown, tolerance in ((0.0, 1e-12), (1e-15, 1e-12), (1e-12, 1e-10), (1.0, 1e-3)):
        assert Replay(np.array([0.99 * tolerance, 0.0]), 9, grown).agrees
        assert not Replay(np.array([0.0, 1.01 * tolerance]), 9, grown).agrees


# Parts -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("condition", [1.0, 50.0, 1e4])
@pytest.mark.parametrize("n_params", [1, 7, 150])
def test_extreme_curvatures_are_those_of_the_matrix(n_params, condition):
    rng = np.random.default_rng(n_params)
    basis = np.linalg.qr(rng.standard_normal((n_params, n_params)))[0]
    values = np.geomspace(3.0 / condition, 3.0, n_params)
    matrix = basis * values @ basis.T
    smallest, largest = objectives.extreme_curvatures(lambda v: matrix @ v, n_params)
    assert largest == pytest.approx(values[-1], rel=1e-5)
    # With more parameters than Hessian products the estimate is larger.
    assert values[0] * (1.0 - 1e-5) <= smallest <= values[0] * (1.0 + (1e-5 if n_params <= 100 else 0.5))


def test_smallest_curvature_is_zero_up_to_rounding():
    matrix = np.ones((4, 4))
    assert objectives.extreme_curvatures(lambda v: matrix @ v, 4) == (0.0, 4.0)
    assert objectives.extreme_curvatures(lambda v: 0.0 * v, 4) == (0.0, 0.0)


def test_two_loop_recursion_maps_each_y_to_its_s():
    rng = np.random.default_rng(0)
    root = rng.standard_normal((5, 5))
    matrix = root @ root.T + np.eye(5)
    pairs: Pairs = deque()
    for _ in range(5):
        p = rng.standard_normal(5)
        for s, y, inverse in pairs:
            p -= inverse * float(y @ p) * s
        q = matrix @ p
        pairs.append((p, q, 1.0 / float(p @ q)))
    for p, q, _ in pairs:
        np.testing.assert_allclose(times(pairs, q, lambda one: 0.1 * one), p, rtol=1e-9)
    vector = rng.standard_normal(5)
    np.testing.assert_allclose(times(deque(), vector, lambda one: 0.1 * one), 0.1 * vector)


def test_a_step_that_increases_the_loss_is_shortened():
    # F(x) = x^2 / 2 from x = 1, with a first step eight times too long.
    method = SOLVERS["lbfgs"]
    state = method.start(
        np.array([1.0]), WorkerContext(0, 1, (), Problem(n_workers=1, n=2, n_params=1).local_objectives[0], HELD, 0)
    )
    method.advance(state, state.params.copy(), 8.0)
    np.testing.assert_allclose(state.params, [-7.0])
    method.advance(state, state.params.copy(), 8.0)
    np.testing.assert_allclose(state.base, [1.0])
    np.testing.assert_allclose(state.params, [0.0], atol=1e-15)  # the minimum of the secant model
    method.advance(state, state.params.copy(), 8.0)
    np.testing.assert_allclose(state.params, [0.0], atol=1e-15)


# Replayed --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("solver", SOLVERS)
def test_replayed_allreduce_gives_the_same_parameters(solver):
    problem = Problem(n_workers=3, n=60, n_params=12, cond=30.0)
    step_size = best_of(problem, solver)
    places = [WorkerContext(i, 3, (), local, HELD, 0) for i, local in enumerate(problem.local_objectives)]
    table = np.array([[t, t] for t in range(9)] + [[9, NONE]], dtype=np.int32)
    found = replay_allreduce(SOLVERS[solver], places, lambda t: step_size, [Events(table, 0)] * 3, np.zeros(12))
    np.testing.assert_array_equal(found, np.tile(run(problem, solver, 9, step_size)[-1], (3, 1)))


# Configuration ---------------------------------------------------------------------------------------------------


def test_descent_is_the_default_solver_of_allreduce():
    assert parse_config({"method": {"kind": "allreduce"}}).method.solver == "descent"
    for solver, method in SOLVERS.items():
        config = parse_config({"method": {"kind": "allreduce", "solver": solver}})
        assert type(lay_out(config, 3).method) is type(method)
        assert parse_config(to_dict(config)) == config


LBFGS = {"kind": "allreduce", "solver": "lbfgs"}


@pytest.mark.parametrize(
    ("tables", "message"),
    [
        ({"method": {"solver": "lbfgs"}}, "method.solver is no option of this method. These have it: allreduce."),
        ({"method": {"kind": "allreduce", "solver": "newton"}}, "must be one of descent, lbfgs. Got 'newton'"),
        *(
            ({"method": {**LBFGS, name: 9.0}}, f"method.{name} goes with method.solver = 'descent'.* or leave")
            for name in ("learning_rate", "decay_rounds")
        ),
        (
            {"method": LBFGS, "stop": {"gradient_norm": 0.1}},
            "gradient_norm does not go with .* method.solver = 'lbfgs'.* Use stop.target_loss.",
        ),
    ],
)
def test_incompatible_solver_options_are_rejected(tables, message):
    with pytest.raises(InputError, match=message):
        parse_config(tables)


def test_given_step_size_is_used():
    raw = {
        "rounds": 3,
        "data": {"source": "synthetic", "shards": 4, "synthetic": {"n_samples": 200, "n_features": 5}},
        "model": {"kind": "least_squares"},
        "method": {"kind": "allreduce"},
    }
    assert (
        simulate_experiment(parse_config({**raw, "method": {"kind": "allreduce", "learning_rate": 0.3}}), 2).step_size
        == 0.3
    )
    assert simulate_experiment(parse_config(raw), 2).step_size != 0.3
