import numpy as np
import pytest

from goco_mpi.linear import objectives
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.remaining_error import solving
from goco_mpi.pieces.sums import in_one_piece


def minimize(objective, rows):
    found = in_one_piece(solving(Problem(objective, lambda _: rows, 1, False), np.zeros(objective.n_params)))
    return found.params, found.lowest


def problem(kind, l2=0.01, n=60, d=5):
    rng = np.random.default_rng(11)
    targets = {
        "least_squares": rng.standard_normal(n),
        "logistic": rng.choice([-1.0, 1.0], n),
        "softmax": rng.integers(3, size=n).astype(float),
    }.get(kind, np.linspace(0.5, 3.0, n))
    rows = WeightedRows(rng.standard_normal((n, d)), targets, np.full(n, 1.0 / n), 1.0)
    return objectives.build(kind, d, l2, 2 if kind == "logistic" else 3), rows


@pytest.mark.parametrize("kind", objectives.KINDS)
def test_gradient_vanishes_at_the_optimum(kind):
    objective, rows = problem(kind)
    params, loss = minimize(objective, rows)
    start = np.linalg.norm(objective.gradient(np.zeros(objective.n_params), rows))
    # A loss with a relative error of eps allows a gradient of about sqrt(eps).
    assert np.linalg.norm(objective.gradient(params, rows)) < 1e-6 * start
    assert loss == pytest.approx(objective.loss(params, rows), rel=1e-14)


@pytest.mark.parametrize("kind", objectives.KINDS)
def test_no_point_nearby_is_better(kind):
    objective, rows = problem(kind)
    params, loss = minimize(objective, rows)
    rng = np.random.default_rng(0)
    for radius in (1e-3, 1e-1, 1.0):
        assert objective.loss(params + radius * rng.standard_normal(params.size), rows) > loss


def test_optimum_of_least_squares_solves_the_normal_equations():
    objective, rows = problem("least_squares")
    gram = rows.features.T @ (rows.weights[:, None] * rows.features) + 0.01 * np.eye(5)
    exact = np.linalg.solve(gram, rows.features.T @ (rows.weights * rows.targets))
    params, loss = minimize(objective, rows)
    # Near the optimum, an error of eps in the loss is one of sqrt(eps) in the parameters.
    np.testing.assert_allclose(params, exact, rtol=0, atol=1e-6)
    assert loss == pytest.approx(objective.loss(exact, rows), rel=1e-13)
