"""``solver="goco"`` in one process, against scikit-learn."""

import pickle

import numpy as np
import pytest
import scipy.sparse as sp
import sklearn.linear_model
from sklearn.datasets import load_diabetes, load_wine
from sklearn.exceptions import ConvergenceWarning

import goco_mpi

NEWTON = {"solver": "newton-cholesky", "tol": 1e-12}
CASES = {
    "classes": ("LogisticRegression", {"class_weight": "balanced"}, NEWTON),
    "least squares": ("LinearRegression", {}, {}),
    "ridge": ("Ridge", {"fit_intercept": False}, {}),
    "net without L1": ("ElasticNet", {"l1_ratio": 0.0, "alpha": 0.01}, {"tol": 1e-14, "max_iter": 9999}),
    "gamma": ("GammaRegressor", {"alpha": 1e-4}, NEWTON),
    "inverse Gaussian": ("TweedieRegressor", {"power": 3, "alpha": 1e-6}, NEWTON),
    "counts without a link": ("TweedieRegressor", {"power": 1, "link": "identity", "alpha": 1e-4}, NEWTON),
    "normal with a link": ("TweedieRegressor", {"power": 0, "link": "log"}, NEWTON),
}


@pytest.mark.filterwarnings("ignore:::sklearn")
@pytest.mark.parametrize("case", CASES)
def test_weighted_rows_give_the_model_of_scikit_learn(case):
    name, parameters, exact = CASES[case]
    x, y = (load_wine if case == "classes" else load_diabetes)(return_X_y=True)
    weights = np.random.default_rng(0).integers(0, 4, len(y))
    wanted = getattr(sklearn.linear_model, name)(**parameters | exact).fit(x, y, weights)
    for features in (x, sp.csr_array(x)):
        model = getattr(goco_mpi, name)(**parameters, solver="goco").fit(features, y, weights)
        np.testing.assert_allclose(model.coef_, wanted.coef_, atol=1e-5 * np.abs(wanted.coef_).max())
        np.testing.assert_allclose(
            pickle.loads(pickle.dumps(model)).predict(x), wanted.predict(x), rtol=1e-5, atol=1e-5
        )


@pytest.mark.parametrize("size", [1e6, 1e12])
def test_one_huge_value_does_not_hide_a_coefficient(size):
    rng = np.random.default_rng(1)
    x = rng.normal(size=(300, 2))
    y = x @ [2.0, 1.0] > rng.logistic(size=300)
    wanted = sklearn.linear_model.LogisticRegression(**NEWTON).fit(x, y)
    model = goco_mpi.LogisticRegression(solver="goco").fit(np.vstack([x, [size, 0.0]]), np.append(y, True))
    np.testing.assert_allclose(model.coef_, wanted.coef_, rtol=1e-6)


@pytest.mark.parametrize(("n_mixed", "message"), [(0, "separate the classes"), (20, "feature 0 does not settle")])
def test_separable_rows_without_a_penalty_give_a_warning(n_mixed, message):
    x, y = np.r_[-np.ones(9), np.ones(9), np.zeros(n_mixed)], np.r_[np.zeros(9), np.ones(9), np.arange(n_mixed) % 2]
    with pytest.warns(ConvergenceWarning, match=message):
        goco_mpi.LogisticRegression(C=np.inf, solver="goco").fit(x[:, None], y)


def test_a_fit_with_a_directory_goes_on(tmp_path):
    x, y = load_wine(return_X_y=True)
    with pytest.warns(ConvergenceWarning, match="Raise max_iter"):
        goco_mpi.LogisticRegression(solver="goco", max_iter=6, out=tmp_path).fit(x, y)
    model, fresh = (goco_mpi.LogisticRegression(solver="goco", out=out).fit(x, y) for out in (tmp_path, None))
    np.testing.assert_allclose(model.coef_, fresh.coef_, atol=1e-7)
    np.testing.assert_allclose(goco_mpi.load_model(tmp_path).coef_, model.coef_)
    assert 6 < model.n_iter_[0] < 6 + fresh.n_iter_[0]


def test_a_warm_start_loses_its_part_in_the_null_space():
    x, y = load_diabetes(return_X_y=True)
    x, model = np.column_stack([x, 2 * x[:, 0]]), goco_mpi.LinearRegression(solver="goco", warm_start=True)
    model.coef_, model.intercept_ = 100.0 * np.arange(11), 0.0
    np.testing.assert_allclose(
        model.fit(x, y).coef_, sklearn.linear_model.LinearRegression().fit(x, y).coef_, rtol=1e-6
    )


@pytest.mark.parametrize(
    ("model", "x", "message"),
    [
        (goco_mpi.Lasso(solver="goco"), np.eye(3), "smooth penalty.*'lbfgs'"),
        (goco_mpi.Ridge(solver="goco", positive=True), np.eye(3), "smooth penalty"),
        (goco_mpi.Ridge(solver="goco"), np.ones((3, 1000)), "at most 1000 parameters.*Got 1001.*'lbfgs'"),
        (goco_mpi.Ridge(solver="goco"), np.diag([1.0, np.nan, 1.0]), "NaN in feature 1"),
    ],
)
def test_a_model_that_it_cannot_fit_is_refused(model, x, message):
    with pytest.raises(ValueError, match=message):
        model.fit(x, [0.0, 1.0, 2.0])
