"""An offset is a further column with the coefficient 1, in all passes and solvers."""

import pickle

import numpy as np
import pytest
import scipy.sparse as sp
from newton_oracle import newton, sample, slopes_and_curvatures, with_ones
from solving import solution_of

from goco_mpi.compute import kernels
from goco_mpi.linear import checksums, objectives
from goco_mpi.linear.objectives import WeightedRows, passes
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.scores import best_intercept

KINDS = ["least_squares", "logistic", "poisson", "gamma", "tweedie"]


def signed(kind, y):
    return 2 * y - 1 if kind == "logistic" else y


def wide(x):
    """Return rows with so many more columns that a pass takes them as tiles."""
    others = sp.random_array((len(x), 300_000), density=2e-5, rng=0)
    return sp.csr_array(sp.hstack([sp.csr_array(x), others]))


@pytest.mark.parametrize("is_compiled", [True, False])
@pytest.mark.parametrize("layout", [np.asarray, np.asfortranarray, sp.csr_array, wide])
@pytest.mark.parametrize("kind", KINDS[:3])
def test_all_passes_add_the_offsets(kind, layout, is_compiled, monkeypatch):
    if not is_compiled:
        monkeypatch.setattr(kernels, "compiled", None)
    x, y, offsets = sample(kind)
    features, weights = layout(x), np.arange(len(y)) % 3.0
    rows = WeightedRows(features, signed(kind, y), weights, offsets=offsets)
    objective = objectives.build(kind, features.shape[1], 0.0, 2, block_bytes=1000)
    one = objectives.build(kind, 1, 0.0, 2)
    direction = np.sin(np.arange(objective.n_params) + 1.0)
    for params in (0.0 * direction, 0.3 * direction):
        outputs = features @ params + offsets
        slopes, curvatures = slopes_and_curvatures(kind, outputs, y)
        assert objective.loss(params, rows) == pytest.approx(weights @ one.losses(outputs, rows.targets))
        gradient, expected = np.empty(len(params)), features.T @ (weights * slopes)
        objective.loss_and_gradient(params, rows, gradient)
        np.testing.assert_allclose([gradient, objective.gradient(params, rows)], [expected] * 2, atol=1e-9)
        expected = features.T @ (weights * curvatures * (features @ direction))
        np.testing.assert_allclose(objective.hessian_product(params, rows, direction), expected, atol=1e-9)
        used = rows.matrix.columns
        squares = passes.moments(objective, params[used, None], rows, (2,))[0, :, 0]
        np.testing.assert_allclose(squares, ((features**2).T @ (weights * curvatures))[used], atol=1e-9)


def test_parts_copies_and_checksums_have_the_offsets():
    x, y, offsets = sample("poisson")
    rows, index = WeightedRows(x, y, y, offsets=offsets), np.array([7, 2])
    np.testing.assert_array_equal(rows.part(slice(2, 9)).offsets, offsets[2:9])
    np.testing.assert_array_equal(pickle.loads(pickle.dumps(rows.changed().chosen(index))).offsets, offsets[index])
    assert len({checksums.of_rows(rows.changed(offsets=own)) for own in (None, offsets, -offsets)}) == 3


def solved(kind, x, y, offsets, intercept=True, l1=0.0):
    rows = WeightedRows(x, signed(kind, y), np.ones(len(y)), intercept=intercept, offsets=offsets)
    objective = objectives.LinearLoss(kind, l1=l1, n_classes=2).objective(x.shape[1], intercept)
    pieces = [rows.part(slice(0, 100)), rows.part(slice(100, len(y)))]
    solution = solution_of(Problem(objective, pieces.__getitem__, 2, intercept), np.zeros(objective.n_params), 1e-9, 99)
    assert solution.ending.converged
    assert solution.ending.warning is None
    return solution


@pytest.mark.parametrize("kind", KINDS)
def test_the_level_of_the_offsets_only_moves_the_intercept(kind):
    x, y, offsets = sample(kind)
    expected, usual = newton(kind, with_ones(x), y, offsets), solved(kind, x, y, offsets)
    for level in (0.0, -30.0, 900.0):
        found = solved(kind, x, y, offsets + level)
        np.testing.assert_allclose(found.params, expected - [0, 0, 0, level], rtol=0, atol=1e-8)
        assert found.n_passes <= usual.n_passes + 3


@pytest.mark.parametrize("kind", KINDS)
def test_offsets_go_without_an_intercept(kind):
    x, y, offsets = sample(kind)
    np.testing.assert_allclose(solved(kind, x, y, offsets, False).params, newton(kind, x, y, offsets), atol=1e-8)


@pytest.mark.parametrize("kind", KINDS)
def test_l1_with_offsets_meets_the_conditions_of_optimality(kind):
    x, y, offsets = sample(kind, level=12.0)
    params = solved(kind, x, y, offsets, l1=15.0).params
    gradient = with_ones(x).T @ slopes_and_curvatures(kind, with_ones(x) @ params + offsets, y)[0]
    is_zero = params == 0.0
    assert params[1] < 0.0
    assert (np.abs(gradient[is_zero]) <= 15.0).all()
    np.testing.assert_allclose(gradient[~is_zero], (-15.0 * np.sign(params) * [1, 1, 1, 0])[~is_zero], atol=1e-5)


@pytest.mark.parametrize("kind", KINDS)
def test_the_best_intercept_is_that_of_the_null_model(kind):
    _, y, offsets = sample(kind, level=40.0)
    weights = np.arange(len(y)) % 3.0
    found = best_intercept(objectives.build(kind, 1, 0.0, 2), signed(kind, y), weights, offsets)
    assert found == pytest.approx(newton(kind, np.ones((len(y), 1)), y, offsets, weights)[0], abs=1e-8)
