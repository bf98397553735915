"""L-BFGS on exact sums: its optimum is scipy's, and no slow, sleeping or failed rank changes its steps."""

import dataclasses
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import scipy.optimize
from experiment_tables import changed, plain_config
from hessians import hessian

from goco_mpi import minimize
from goco_mpi.config.layout import lay_out
from goco_mpi.core import exact_solver as lbfgs
from goco_mpi.data.problem import load_problem
from goco_mpi.errors import InputError, RunError
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.simulate.simulated_rounds import Simulation, simulate_experiment
from goco_mpi.simulate.simulated_seconds import simulate_in_time

RAW: dict[str, Any] = {
    "data": {"source": "breast_cancer", "standardize": True},
    "model": {"kind": "logistic", "l2": 1e-2},
    "method": {"kind": "lbfgs"},
    "simulate": {"gradient_s": 0.1},
}
LEAST_SQUARES = {
    "data": {"source": "synthetic", "synthetic": {"n_samples": 4000, "n_features": 20, "condition_number": 1e4}},
    "model": {"kind": "least_squares", "l2": 1e-6},
}
DIGITS = {"data": {"source": "digits"}, "model": {"kind": "softmax"}}
SPARSE = {
    "data": {"source": "synthetic_sparse", "intercept": False, "synthetic": {"n_samples": 4000, "n_features": 30}},
    "model": {"kind": "softmax", "l2": 1e-3},
}
MANY_ROWS = {"data": {"source": "synthetic_classification", "synthetic": {"n_samples": 20000, "n_features": 20}}}
PROBLEMS = {"logistic": {}, "least squares": LEAST_SQUARES, "softmax": DIGITS, "sparse": SPARSE, "many rows": MANY_ROWS}


def optimum(tables: dict[str, Any]) -> tuple[np.ndarray, float]:
    """Return the minimiser that scipy finds with the exact Hessian, and F there."""
    problem = load_problem(plain_config(tables))
    objective, rows = problem.objective, problem.pooled_rows()
    found = scipy.optimize.minimize(
        lambda x: objective.loss(x, rows),
        np.zeros(objective.n_params),
        jac=lambda x: objective.gradient(x, rows),
        hess=lambda x: hessian(objective, x, rows),
        method="trust-exact",
        options={"gtol": 1e-12},
    )
    # Near the optimum scipy only sees rounding errors of the loss. A Newton step does not need the loss.
    params = found.x - np.linalg.solve(hessian(objective, found.x, rows), objective.gradient(found.x, rows))
    return params, objective.loss(params, rows)


@pytest.mark.medium
@pytest.mark.parametrize("name", ["logistic", "least squares", "sparse", "many rows"])
def test_the_result_is_the_optimum_that_scipy_finds(name: str) -> None:
    tables = changed(RAW, **PROBLEMS[name], method={"tolerance": 1e-12})
    params, loss = optimum(tables)
    found = simulate_experiment(plain_config(tables), 4)
    assert found.stopped_by == "tolerance"
    assert found.history[-1]["loss"] == pytest.approx(loss, rel=1e-12)
    np.testing.assert_allclose(found.stacked_params[0], params, rtol=0, atol=1e-10 * np.abs(params).max())


@pytest.mark.medium
@pytest.mark.parametrize("name", PROBLEMS)
def test_the_defaults_converge(name: str) -> None:
    found = simulate_experiment(plain_config(changed(RAW, **PROBLEMS[name], record={"optimum": True})), 8)
    assert found.stopped_by == "tolerance"
    assert found.loss_optimum is not None
    assert found.history[-1]["loss"] - found.loss_optimum <= 1e-10 * (found.history[0]["loss"] - found.loss_optimum)
    assert (found.stacked_params == found.stacked_params[0]).all()


@pytest.mark.parametrize(
    ("n_ranks", "n_shards", "name"), [(4, 28, "many rows"), (3, 20, "sparse"), (7, 40, "logistic")]
)
def test_both_holders_of_a_shard_compute_the_same_bits(n_ranks: int, n_shards: int, name: str) -> None:
    simulation = Simulation(plain_config(changed(changed(RAW, **PROBLEMS[name]), data={"shards": n_shards})), n_ranks)
    layout, holders, stages = simulation.layout, PieceHolders(n_shards, n_ranks), set()
    method, start = layout.method, np.zeros(simulation.problem.objective.n_params)
    contexts = [layout.context(rank, local) for rank, local in enumerate(simulation.local_objectives)]
    states = [method.start(start, context) for context in contexts]

    def term(shard: int, holder: int = 0) -> np.ndarray:
        rank = holders.holders(shard)[holder]
        return states[rank].term(shard)

    while (state := states[0]).end_reason() is None:
        stages.add(state.next_sum.name)
        for shard in range(0, n_shards, 3):
            assert term(shard).tobytes() == term(shard, 1).tobytes()
        total = holders.total(term)
        for one in states:
            one.end_round(total)
    assert stages == {"moments", "gradient", "hessian", "check"}
    objective, rows = simulation.problem.objective, simulation.problem.pooled_rows()
    assert state.solver.loss() == pytest.approx(objective.loss(state.params, rows), rel=1e-13)


def test_least_squares_needs_one_step() -> None:
    tables = changed(RAW, **LEAST_SQUARES)
    expected, _ = optimum(tables)
    simulation = Simulation(plain_config(tables), 4)
    method, contexts = simulation.layout.method, simulation.contexts
    state = method.start(np.zeros(len(expected)), contexts[0])
    for _ in ("columns", "gradient", "hessian", "gradient"):
        state.end_round(simulation.layout.piece_holders.total(state.term))
    np.testing.assert_allclose(state.params, expected, rtol=0, atol=1e-10 * np.abs(expected).max())


def test_points_rotate_with_the_features(tmp_path: Path) -> None:
    rng = np.random.default_rng(3)
    rotation, _ = np.linalg.qr(rng.standard_normal((20, 20)))
    features, targets = rng.standard_normal((600, 20)), rng.standard_normal(600)
    ends = []
    for turn in (np.eye(20), rotation):
        np.savez(tmp_path / "data.npz", features=features @ turn, targets=targets)
        data = {"source": str(tmp_path / "data.npz"), "intercept": False, "standardize": False}
        simulation = Simulation(plain_config({**RAW, "data": data, "model": {"kind": "least_squares"}}), 3)
        method, contexts = simulation.layout.method, simulation.contexts
        state = method.start(np.zeros(20), contexts[0])
        points = []
        for _ in range(4):
            state.end_round(simulation.layout.piece_holders.total(state.term))
            points.append(state.params)
        ends.append(np.array(points))
    np.testing.assert_allclose(ends[1] @ rotation.T, ends[0], rtol=0, atol=1e-12 * np.abs(ends[0]).max())


SLOW = {"kind": "slow", "ranks": [3], "factor": 10.0, "work_s": 0.1}
RANDOM = {"kind": "delays", "probability": 0.3, "delay_s": 1.0, "work_s": 0.1}


@pytest.mark.medium
@pytest.mark.parametrize("inject", [{}, SLOW, RANDOM], ids=["nobody slow", "one slow", "random delays"])
def test_delays_do_not_change_the_result(inject: dict[str, Any]) -> None:
    config = plain_config(changed(RAW, inject=inject))
    expected = simulate_experiment(config, 8)
    found = simulate_in_time(config, 8).outcome
    assert found.stopped_by == "tolerance"
    assert found.history[-1]["round"] == expected.history[-1]["round"]
    np.testing.assert_array_equal(found.stacked_params, expected.stacked_params)


def test_without_slow_ranks_each_computes_its_own_pieces_alone() -> None:
    for row in simulate_in_time(plain_config(changed(RAW, data={"shards": 16})), 8).outcome.ranks:
        assert row["gradients"] > 0
        assert row["partial_gradients"] == row["late_gradients"] == 0
        assert row["shard_gradients"] == 2 * row["gradients"]


@pytest.mark.medium
def test_one_slow_rank_costs_at_most_a_quarter_gradient() -> None:
    seconds = {}
    for factor in (1.0, 10.0, 1000.0):
        slow = {**SLOW, "factor": factor, "work_s": 0.0}
        seconds[factor] = simulate_in_time(plain_config(changed(RAW, inject=slow)), 8).outcome.history[-1]["wall_s"]
    assert seconds[10.0] <= 1.25 * seconds[1.0]
    assert seconds[1000.0] <= 1.25 * seconds[1.0]


@pytest.mark.medium
def test_two_endless_holders_of_a_piece_are_an_error(tmp_path: Path) -> None:
    for n_failed in (1, 2):
        trace = tmp_path / f"{n_failed}.txt"
        np.savetxt(trace, [[np.inf] * n_failed + [0.1] * (8 - n_failed)])
        config = plain_config(changed(RAW, simulate={"trace": str(trace)}))
        if n_failed == 1:
            assert simulate_in_time(config, 8).outcome.stopped_by == "tolerance"
        else:
            with pytest.raises(RunError, match="The run never ends"):
                simulate_in_time(config, 8)


def test_a_loss_that_is_not_finite_ends_the_run() -> None:
    tables = changed(RAW, data={"standardize": False}, model={"kind": "least_squares"})
    simulation = Simulation(plain_config(tables), 2)
    method = simulation.layout.method
    state = method.start(np.full(simulation.problem.objective.n_params, 1e200), simulation.contexts[0])
    for _ in ("columns", "gradient"):
        state.end_round(simulation.layout.piece_holders.total(state.term))
    assert np.isnan(state.params).all()


def test_without_standby_holders_the_result_is_the_same() -> None:
    tables = changed(RAW, data={"shards": 16})
    both = [simulate_experiment(plain_config(changed(tables, placement={"replication": n})), 4) for n in (1, 2)]
    np.testing.assert_array_equal(both[0].stacked_params, both[1].stacked_params)


def test_without_standby_holders_all_wait_for_a_slow_rank() -> None:
    tables = changed(RAW, placement={"replication": 1})
    seconds = [
        simulate_in_time(
            plain_config(changed(tables, inject={**SLOW, "factor": factor, "work_s": 0.0})), 8
        ).outcome.wall_s
        for factor in (1.0, 10.0)
    ]
    assert seconds[1] > 8.0 * seconds[0]


def test_a_wrong_gradient_is_no_convergence() -> None:
    class Uphill:
        def loss(self, x: np.ndarray, shard: float) -> float:
            return float((x - shard) @ (x - shard))

        def gradient(self, x: np.ndarray, shard: float, out: np.ndarray) -> None:
            np.multiply(x - shard, -2.0, out=out)

    result = minimize(Uphill(), np.zeros(2), shards=[1.0, 2.0])
    assert not result.success
    assert "the gradient is not 0" in result.message


@pytest.mark.parametrize("l2", [1e-3, 1e-6])
def test_features_may_have_very_different_scales(l2: float) -> None:
    tables = changed(RAW, data={"standardize": False}, model={"l2": l2})
    found = simulate_experiment(plain_config(tables), 4)
    assert found.stopped_by == "tolerance"
    assert found.history[-1]["round"] < 40


def test_the_default_number_of_shards_depends_on_the_ranks() -> None:
    assert [lay_out(plain_config(RAW), n).placement.n_shards for n in (1, 8)] == [1, 56]
    assert lay_out(plain_config(changed(RAW, data={"shards": 9})), 8).placement.n_shards == 9


class WholeLoss:
    """An objective that only has the loss of all its shards."""

    n_params = 1

    def owning(self, owned: object, n_shards: int) -> WholeLoss:
        raise ValueError


def test_an_objective_without_the_loss_of_single_shards_is_refused() -> None:
    context = dataclasses.replace(Simulation(plain_config(RAW), 2).contexts[0], local=WholeLoss(), problem=None)  # type: ignore[arg-type]
    with pytest.raises(InputError, match=r"needs the loss of each shard\. WholeLoss only has"):
        lbfgs.Lbfgs(1e-9).start(np.zeros(1), context)
