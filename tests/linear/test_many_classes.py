"""A softmax takes its classes in groups, so that memory does not grow with rows times classes."""

import tracemalloc

import numpy as np
import pytest
import scipy.sparse as sp
from scipy import special

from goco_mpi import LogisticRegression
from goco_mpi.linear.objectives import Softmax, WeightedRows, passes


@pytest.fixture
def small_groups(monkeypatch):
    monkeypatch.setattr(passes, "MAX_OUTPUTS", 1)
    monkeypatch.setattr(passes, "MIN_GROUP", 2)
    monkeypatch.setattr(passes, "nbytes", lambda features: 0)


@pytest.mark.usefixtures("small_groups")
@pytest.mark.parametrize("is_wide", [False, True])
@pytest.mark.parametrize("size", [0.0, 1.0, 300.0])
def test_derivatives_of_groups_follow_their_formulas(is_wide, size):
    rng, n_features = np.random.default_rng(0), 20000 if is_wide else 3
    x, classes, weights = rng.normal(size=(50, 3)), rng.integers(0, 7, 50), rng.integers(0, 3, 50) * 1.0
    table, direction = rng.normal(size=(2, n_features, 7))
    table *= size
    features = sp.hstack([sp.csr_array(x), sp.csr_array((50, n_features - 3))], "csr") if is_wide else x
    rows, objective, gradient = WeightedRows(features, 1.0 * classes, weights), Softmax(n_features, 0.0, 7), 0 * table
    own, chances, changes = table[rows.matrix.columns], special.softmax(x @ table[:3], 1), x @ direction[:3]
    assert len(passes.class_groups(own, rows).groups) == 4
    loss = objective.loss_and_gradient(table.ravel(), rows, gradient.reshape(-1))
    assert loss == pytest.approx(-weights @ special.log_softmax(x @ table[:3], 1)[np.arange(50), classes])
    np.testing.assert_allclose(gradient[:3], (x.T * weights) @ (chances - np.eye(7)[classes]), atol=1e-11)
    hessians = weights[:, None, None] * chances[:, :, None] * (np.eye(7) - chances[:, None, :])
    product = objective.hessian_product(table.ravel(), rows, direction.ravel()).reshape(-1, 7)[:3]
    np.testing.assert_allclose(product, np.einsum("ij,ikl,il->jk", x, hessians, changes), atol=1e-11)
    for column, wanted in ((None, hessians.diagonal(0, 1, 2)), (3, hessians[:, 3])):
        found = np.hstack([part for _, part in passes.curvature_groups(objective, own, rows, column)])
        np.testing.assert_allclose(found, wanted, atol=1e-13)


@pytest.mark.parametrize(
    ("n_features", "parameters"), [(3, {}), (150, {}), (3, {"l1_ratio": 1.0}), (3, {"C": np.inf})], ids=str
)
def test_solver_takes_the_same_steps_with_groups(request, n_features, parameters):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(1500, n_features))
    x[:, 2] = x[:, 1]
    y = np.digitize(x[:, 0] + rng.logistic(size=1500), [-2, -1, 0, 1])
    whole = LogisticRegression(**parameters).fit(x, y)
    request.getfixturevalue("small_groups")
    grouped = LogisticRegression(**parameters).fit(x, y)
    assert grouped.n_iter_ == whole.n_iter_
    np.testing.assert_allclose(grouped.predict_proba(x), whole.predict_proba(x), atol=1e-8)


@pytest.mark.medium
@pytest.mark.filterwarnings("ignore::sklearn.exceptions.ConvergenceWarning")
def test_fit_and_predict_store_no_rows_times_classes():
    y = np.arange(24000) % 1000
    x = np.random.default_rng(0).normal(y)[:, None]
    tracemalloc.start()
    try:
        LogisticRegression(max_iter=1).fit(x, y).predict(x)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 8 * 24000 * 1000 / 2
