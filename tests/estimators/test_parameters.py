"""Each argument that changes scikit-learn's result changes ours in the same way."""

import numpy as np
import pytest
import scipy.sparse as sp
import sklearn.linear_model
from scipy import optimize, special
from sklearn.base import clone
from sklearn.utils import all_estimators

import goco_mpi
from goco_mpi.estimators.generalized_linear import LossRegressor
from goco_mpi.linear.solvers import hessian_sums

RNG = np.random.default_rng(0)
X, WEIGHTS = RNG.standard_normal((120, 5)) + 0.5, RNG.uniform(0.0, 3.0, 120)
Y = X[:, :3] @ [[1.0, -0.5], [-1.0, 0.0], [0.2, 1.0]] + RNG.standard_normal((120, 2)) + 1.0
TARGETS = {"one": Y[:, 0], "column": Y[:, :1], "two": Y, "amounts": np.exp(Y[:, 0] / 2)}
TARGETS |= {"yes": Y[:, 0] > 0.0, "three": np.digitize(Y[:, 0], [0.0, 2.0])}
NEWTON = {"solver": "newton-cholesky"}
CASES = [
    *((name, {}, y) for name in ("LinearRegression", "Ridge", "Lasso") for y in ("one", "column", "two")),
    *((name, {"positive": True}, "two") for name in ("LinearRegression", "Ridge", "ElasticNet")),
    ("LinearRegression", {"fit_intercept": False}, "two"),
    ("Ridge", {"alpha": np.array([1.0, 100.0])}, "two"),
    ("ElasticNet", {"alpha": 0.2, "l1_ratio": 0.7}, "one"),
    ("LogisticRegression", {"l1_ratio": 0, **NEWTON}, "three"),
    ("LogisticRegression", {"C": np.inf, "class_weight": {True: 3.0}, **NEWTON}, "yes"),
    ("LogisticRegression", {"penalty": "elasticnet", "l1_ratio": 0.6, "C": 0.05, "solver": "saga"}, "three"),
    ("LogisticRegression", {"C": 0.05, "solver": "liblinear", "intercept_scaling": 0.5}, "yes"),
    ("LogisticRegression", {"penalty": "l1", "C": 0.1, "solver": "liblinear", "intercept_scaling": 2.0}, "yes"),
    ("PoissonRegressor", NEWTON, "amounts"),
    ("GammaRegressor", {"alpha": 0.1, **NEWTON}, "amounts"),
    ("TweedieRegressor", {"power": 1.5, "fit_intercept": False, **NEWTON}, "amounts"),
    ("TweedieRegressor", NEWTON, "one"),
]


@pytest.mark.filterwarnings("ignore:::sklearn")
@pytest.mark.parametrize(("name", "parameters", "target"), CASES)
def test_attributes_and_predictions_are_those_of_scikit_learn(name, parameters, target):
    kind, y, theirs = getattr(sklearn.linear_model, name), TARGETS[target], dict(parameters)
    if theirs.pop("penalty", None) == "l1":
        theirs["l1_ratio"] = 1.0
    wanted = kind(**theirs)
    exact = {"tol": 1e-9, "max_iter": 5000, "random_state": 0}
    wanted.set_params(**{key: exact[key] for key in wanted.get_params() if key in exact}).fit(X, y, WEIGHTS)
    found = getattr(goco_mpi, name)(**parameters).fit(X, y, WEIGHTS)
    assert wanted.get_params().keys() <= found.get_params().keys()
    for key in (key for key in vars(wanted) if key.endswith("_") and key[0] != "_"):
        value = getattr(found, key) if key != "solver_" or name == "Ridge" else None
        if key not in ("n_iter_", "solver_"):
            assert np.shape(value) == np.shape(getattr(wanted, key)), key
            np.testing.assert_allclose(value, getattr(wanted, key), atol=2e-5, err_msg=key)
    np.testing.assert_array_equal(found.coef_ == 0.0, wanted.coef_ == 0.0)
    for model in (found, found.to_sklearn()):
        np.testing.assert_allclose(model.predict(X), wanted.predict(X), atol=1e-4)
        assert model.score(X, y, WEIGHTS) == pytest.approx(wanted.score(X, y, WEIGHTS), abs=1e-6)


@pytest.mark.parametrize("intercept", [True, False])
@pytest.mark.parametrize(
    "x", [X[:3], np.c_[X, X[:, 0] - X[:, 1]], np.c_[X + 100.0, np.ones(120)], X * [1, 1e6, 1, 0, 1]]
)
def test_rank_and_singular_values_are_those_of_lapack(x, intercept):
    model = goco_mpi.LinearRegression(fit_intercept=intercept).fit(x, Y[: len(x)])
    wanted = np.linalg.svd(x - intercept * x.mean(axis=0), compute_uv=False)
    np.testing.assert_allclose(model.singular_, wanted, rtol=1e-8, atol=1e-9)
    assert model.rank_ == (wanted > 1e-9).sum()


def test_several_targets_share_one_hessian(monkeypatch):
    calls, gram = [], hessian_sums.gram
    monkeypatch.setattr(hessian_sums, "gram", lambda *given, **named: calls.append(1) or gram(*given, **named))
    goco_mpi.Ridge().fit(X, Y)
    assert len(calls) == 1


@pytest.mark.parametrize("name", ["LogisticRegression", "PoissonRegressor"])
def test_a_warm_start_continues_from_the_model(name):
    cold = getattr(goco_mpi, name)().fit(X, TARGETS["three"])
    warm = clone(cold).set_params(warm_start=True).fit(X, TARGETS["three"]).fit(X, TARGETS["three"])
    assert warm.n_iter_ <= 2 < cold.n_iter_
    np.testing.assert_allclose(warm.coef_, cold.coef_, atol=1e-8)
    with pytest.warns(UserWarning, match="warm_start needs coef_ of shape"):
        warm.fit(X[:, :2], TARGETS["three"])


def test_a_class_without_weight_is_never_predicted():
    y = RNG.permuted(TARGETS["three"])
    with pytest.warns(UserWarning, match="An intercept grows without bound"):
        found = goco_mpi.LogisticRegression(class_weight="balanced").fit(X, y, y != 1).predict_proba(X)
    assert found[:, 1].max() < 1e-6
    assert found[y == 0, 0].mean() == pytest.approx(found[y == 2, 2].mean())


def test_sparse_coefficients_give_the_same_finite_logarithms():
    model = goco_mpi.LogisticRegression().fit(X, TARGETS["three"])
    wanted = model.predict_log_proba(1e4 * X)
    assert np.isfinite(wanted).all()
    np.testing.assert_allclose(model.sparsify().predict_log_proba(sp.csr_array(1e4 * X)), wanted, atol=1e-8)
    assert isinstance(model.densify().coef_, np.ndarray)


def test_a_loss_without_an_estimator_applies_its_link():
    model = LossRegressor(kind="tweedie", options={"power": 1.2}).fit(X, TARGETS["amounts"])
    np.testing.assert_allclose(model.predict(X), np.exp(X @ model.coef_ + model.intercept_))


def test_a_column_of_ones_counts_in_the_smallest_norm():
    x, y = np.c_[X[:3], np.ones(3)], Y[:3, 0]
    np.testing.assert_allclose(goco_mpi.LinearRegression(fit_intercept=False).fit(x, y).coef_, np.linalg.pinv(x) @ y)


@pytest.mark.medium
@pytest.mark.filterwarnings("ignore:::sklearn", "ignore:The best")
def test_estimators_fit_with_all_parameters_of_scikit_learn():
    theirs = {name: kind for name, kind in all_estimators() if name in goco_mpi.__all__}
    assert len(theirs) == 14
    for name, kind in theirs.items():
        y = TARGETS["yes" if name.startswith("Logistic") else "amounts"]
        assert getattr(goco_mpi, name)(**kind().get_params()).fit(X, y).n_features_in_ == 5


@pytest.mark.parametrize("alpha", [0.0, 10.0])
def test_alpha_is_the_inverse_of_c(alpha):
    y = TARGETS["three"]
    wanted = sklearn.linear_model.LogisticRegression(C=1 / (alpha or 1e-12), tol=1e-10).fit(X, y).coef_
    model = goco_mpi.LogisticRegression(alpha=alpha).fit(X, y)
    np.testing.assert_allclose(model.coef_, wanted, atol=1e-4)
    if alpha:
        np.testing.assert_allclose(model.to_sklearn().set_params(tol=1e-10).fit(X, y).coef_, wanted, atol=1e-4)
    with pytest.raises(ValueError, match="Only one of C and alpha"):
        model.set_params(C=2.0).fit(X, y)


def test_two_multinomial_classes_share_the_penalty():
    y = TARGETS["yes"].astype(int)

    def loss(params):
        logs = special.log_softmax(X @ params.reshape(5, 2), axis=1)
        return -0.05 * logs[np.arange(len(y)), y].sum() + 0.5 * params @ params

    wanted = special.softmax(X @ optimize.minimize(loss, np.zeros(10)).x.reshape(5, 2), axis=1)
    model = goco_mpi.LogisticRegression(C=0.05, fit_intercept=False, multi_class="multinomial").fit(X, y)
    np.testing.assert_allclose(model.predict_proba(X), wanted, atol=1e-4)
    with pytest.raises(ValueError, match="OneVsRestClassifier"):
        model.set_params(multi_class="ovr").fit(X, TARGETS["three"])
