"""The kernels for dense rows with several classes, for frequent columns and for factors, against numpy and scipy."""

import numpy as np
import pytest
import scipy.sparse as sp
from scipy.special import log_softmax

from goco_mpi.compute import kernels, threads
from goco_mpi.linear import objectives
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.objectives.gram import gram, lower_matrix, packed_triangle, symmetric
from goco_mpi.linear.objectives.matrix import Matrix
from goco_mpi.linear.solvers.inverse_factor import inverse_factor, inverse_of
from goco_mpi.linear.solvers.preconditioner import Preconditioner


def test_dense_softmax_of_any_shape_is_that_of_scipy():
    rng = np.random.default_rng(0)
    for _ in range(60):
        n_rows, n_columns, n_classes = (int(rng.choice(one)) for one in ([1, 7, 150], [1, 9, 43, 130], [3, 4, 9, 33]))
        x = rng.standard_normal((n_rows, n_columns)).astype(
            rng.choice([np.float32, np.float64]), order=rng.choice(["C", "F"])
        )
        y, weights = rng.integers(n_classes, size=n_rows), rng.random(n_rows) * (rng.random(n_rows) < 0.9)
        rows, whole = WeightedRows(x, 1.0 * y, weights, intercept=True), np.c_[x, np.ones(n_rows)]
        table, gradient = rng.standard_normal((n_columns + 1, n_classes)), np.empty((n_columns + 1) * n_classes)
        loss = objectives.build("softmax", n_columns + 1, 0.0, n_classes).loss_and_gradient(
            table.ravel(), rows, gradient
        )
        logs = log_softmax(whole @ table, axis=1)
        residuals = weights[:, None] * (np.exp(logs) - np.eye(n_classes)[y])
        assert loss == pytest.approx(-weights @ logs[np.arange(n_rows), y], rel=1e-12, abs=1e-13)
        np.testing.assert_allclose(gradient, (whole.T @ residuals).ravel(), atol=1e-11)
        np.testing.assert_allclose(rows.matrix.times(table), whole @ table, atol=1e-11)
        expected = [whole.T @ residuals, whole.T**2 @ residuals]
        np.testing.assert_allclose(rows.matrix.pull_back(residuals, (1, 2)), expected, atol=1e-11)


@pytest.mark.parametrize("width", [1, 3])
def test_frequent_columns_and_repeated_entries_count_once(width, monkeypatch):
    monkeypatch.setattr(threads, "MIN_TASK_BYTES", 1 << 16)
    rng = np.random.default_rng(width)
    ends = np.append(0, rng.choice([0, 3, 20, 150], 3000).cumsum())
    columns = (150_000 ** rng.random(ends[-1])).astype(int)  # in no order, and some twice in a row
    x = sp.csr_array((rng.choice([1.0, 1.0, 1.0, -0.5], ends[-1]), columns, ends), (3000, 150_000))
    matrix = Matrix(x)
    used, values = x[:, matrix.columns], rng.standard_normal((3000, width))
    table = rng.standard_normal((used.shape[1], width))
    if kernels.compiled is not None:
        assert matrix.tiles.n_bytes < 4 * x.nnz + 8 * np.count_nonzero(x.data != 1.0)
    np.testing.assert_allclose(matrix.times(table), used @ table, atol=1e-11)
    np.testing.assert_allclose(matrix.pull_back(values)[0], used.T @ values, atol=1e-10)
    head, chosen = np.arange(1, 200), np.arange(0, 3000, 7)
    block = x[chosen][:, head].toarray()
    np.testing.assert_allclose(
        symmetric(gram(matrix, head, chosen, np.ones(len(chosen))), 199), block.T @ block, atol=1e-9
    )


def test_products_of_few_dense_rows_are_those_of_numpy():
    x, weights = np.random.default_rng(0).random((20, 300)), np.arange(20.0)
    found = symmetric(gram(Matrix(x), np.arange(300), np.arange(20), weights), 300)
    np.testing.assert_allclose(found, x.T @ (weights[:, None] * x), rtol=1e-12)


@pytest.mark.parametrize("compiled", [kernels.compiled, None], ids=["compiled", "numpy"])
def test_a_preconditioner_applies_the_matrix_of_its_formula(compiled, monkeypatch):
    monkeypatch.setattr(kernels, "compiled", compiled)
    monkeypatch.setattr(threads, "MIN_TASK_BYTES", 1 << 10)
    rng, head = np.random.default_rng(0), np.r_[3:40, 59]
    factor, (inverses, means, vector) = np.tril(rng.standard_normal((38, 38))), rng.random((3, 60, 1))
    inverses[head] = 0.0
    centring, expected = np.eye(60) - np.eye(60)[:, -1:] * means.T, np.zeros((60, 60))
    expected[np.ix_(head, head)] = factor.T @ factor
    expected += centring @ (inverses * centring.T)
    for are_triangular in (False, True):
        matrix = Preconditioner(np.ones((60, 1)), head, [factor], inverses, means, are_triangular)
        np.testing.assert_allclose(matrix.solve(vector[:, 0]), expected @ vector[:, 0], atol=1e-11)
        assert matrix.squared_norm(vector[:, 0]) == pytest.approx((vector.T @ expected @ vector).item())


@pytest.mark.parametrize("compiled", [kernels.compiled, None], ids=["compiled", "numpy"])
@pytest.mark.parametrize("size", [0, 1, 63, 64, 257, 401])
def test_factors_from_a_packed_triangle_are_those_of_numpy(size, compiled, monkeypatch):
    monkeypatch.setattr(kernels, "compiled", compiled)
    rows = np.random.default_rng(size).standard_normal((2 * size, size))
    matrix = rows.T @ rows
    entries = packed_triangle(matrix)
    np.testing.assert_array_equal(entries, matrix[np.tril_indices(size)])
    np.testing.assert_array_equal(symmetric(entries, size), matrix)
    np.testing.assert_array_equal(lower_matrix(entries, size), np.tril(matrix))
    factor = inverse_factor(lower_matrix(entries, size))
    np.testing.assert_allclose(factor, np.linalg.inv(np.linalg.cholesky(matrix)), atol=1e-13)
    np.testing.assert_allclose(inverse_of(factor), np.linalg.inv(matrix), atol=1e-13)
    assert not np.triu(factor, 1).any()
