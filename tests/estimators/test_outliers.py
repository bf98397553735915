"""A row with one huge value that agrees with the other rows has no loss: the optimum is that of the others."""

import warnings

import numpy as np
import pytest
import scipy.sparse as sp
import sklearn.linear_model as sk

from goco_mpi import LogisticRegression, PoissonRegressor

EFFECTS = np.array([[0.0, 2.0, -1.0], [0.0, -1.0, 1.0], [0.0, 0.0, 0.5]])
SEEDS = range(4)
"""Rounding decides how the steps end, so that one sample shows little."""


def classes(seed, outlier, n_classes=2, n_rows=500):
    rng = np.random.default_rng(seed)
    x = rng.normal(size=(n_rows, 3))
    labels = (x @ EFFECTS[:, :n_classes] + rng.gumbel(size=(n_rows, n_classes))).argmax(axis=1)
    x[0, 0], labels[0] = outlier, 1
    return x, labels


def widened(x):
    rng = np.random.default_rng(0)
    return sp.csr_array(np.c_[x, rng.random((len(x), 3000)) * (rng.random((len(x), 3000)) < 0.01)])


def of_others(x, labels):
    solver = "newton-cg" if sp.issparse(x) else "newton-cholesky"
    return sk.LogisticRegression(solver=solver, tol=1e-9).fit(x[1:], labels[1:]).coef_


@pytest.mark.parametrize("tol", [1e-9, 1e-4, 1e-2])
@pytest.mark.parametrize(("outlier", "n_classes"), [(1e6, 2), (1e12, 2), (1e20, 2), (1e9, 3)])
def test_an_outlier_does_not_hide_its_column(outlier, n_classes, tol):
    for seed in SEEDS:
        x, labels = classes(seed, outlier, n_classes)
        found = LogisticRegression(tol=tol).fit(x, labels).coef_
        np.testing.assert_allclose(found, of_others(x, labels), atol=max(20 * tol, 1e-6))


@pytest.mark.parametrize("outlier", [1e6, pytest.param(1e20, marks=pytest.mark.medium)])
def test_an_outlier_among_many_rows_or_columns(outlier):
    x, labels = classes(0, outlier, n_rows=120_000)
    np.testing.assert_allclose(LogisticRegression().fit(x, labels).coef_, of_others(x, labels), atol=1e-6)
    x, labels = widened(x[:500]), labels[:500]
    np.testing.assert_allclose(LogisticRegression().fit(x, labels).coef_, of_others(x, labels), atol=1e-5)


def test_an_outlier_does_not_hide_its_effect_on_counts():
    rng = np.random.default_rng(0)
    x = rng.normal(size=(500, 2))
    counts = rng.poisson(np.exp(x @ [-0.5, 0.3]))
    x[0, 0], counts[0] = 1e12, 0
    expected = sk.PoissonRegressor(alpha=0, solver="newton-cholesky", tol=1e-9).fit(x[1:], counts[1:]).coef_
    np.testing.assert_allclose(PoissonRegressor(alpha=0, tol=1e-4).fit(x, counts).coef_, expected, atol=2e-3)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("n_classes", "layout", "options"),
    [
        (2, np.asarray, {}),
        (3, np.asarray, {"l1_ratio": 1}),
        pytest.param(2, widened, {"l1_ratio": 0.1, "C": 10}, marks=pytest.mark.medium),
    ],
)
def test_a_fill_value_is_named_if_it_hides_its_column(n_classes, layout, options):
    for seed in SEEDS if layout is np.asarray else [0]:
        x, labels = classes(seed, 9.97e36, n_classes)  # netCDF's mark for a missing value
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            found = LogisticRegression(**options).fit(layout(x), labels).coef_
        assert found[:, 0].max() > 1.0 or "feature 0 does not settle" in str(caught[0].message)
