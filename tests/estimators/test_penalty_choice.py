"""The estimators that choose their penalty, beside scikit-learn's."""

import pickle

import numpy as np
import pytest
import scipy.sparse as sp
from sklearn import clone, config_context, linear_model, metrics, pipeline, preprocessing
from sklearn.exceptions import ConvergenceWarning
from sklearn.model_selection import GroupKFold, KFold, ShuffleSplit, cross_val_predict

import goco_mpi as goco
from goco_mpi.linear.paths.condensed import Condensed

pytestmark = [pytest.mark.variants(3), pytest.mark.filterwarnings("ignore::FutureWarning", "ignore:The best")]
N_ROWS = 240


def rows(n_classes=0, seed=0):
    rng = np.random.default_rng(seed)
    x = rng.standard_normal((N_ROWS, 12)) + rng.uniform(-1, 1, 12)
    outputs = x[:, :3] @ rng.standard_normal((3, max(n_classes, 1)))
    if n_classes:
        return x, (outputs + 1.5 * rng.gumbel(size=outputs.shape)).argmax(axis=1)
    return x, outputs[:, 0] + 50.0 + 2.0 * rng.standard_normal(N_ROWS)


def weights():
    return np.random.default_rng(5).uniform(0.2, 3.0, N_ROWS)


@pytest.mark.parametrize(
    ("n_classes", "options"),
    [
        (2, {"scoring": "neg_log_loss"}),
        (2, {"scoring": "f1"}),
        (2, {"scoring": "neg_brier_score", "refit": False}),
        (3, {"scoring": metrics.make_scorer(metrics.fbeta_score, beta=2, average="macro"), "refit": False}),
        (2, {"scoring": "roc_auc", "fit_intercept": False}),
        (2, {"scoring": "accuracy"}),
        (3, {"scoring": "neg_log_loss"}),
        (3, {"scoring": None, "cv": ShuffleSplit(2, random_state=0)}),
        (2, {"scoring": "neg_log_loss", "l1_ratios": [1.0, 0.3], "solver": "saga", "Cs": [3.0, 0.2]}),
    ],
)
def test_logistic_scores_and_model_are_those_of_scikit_learn(n_classes, options):
    (x, y), given = rows(n_classes), weights()
    options = {"Cs": [0.3, 0.01, 5.0, 0.05], "cv": 3, "tol": 1e-9, "max_iter": 5000, "solver": "newton-cg"} | options
    options = {"use_legacy_attributes": False} | options  # the default of scikit-learn
    ours = goco.LogisticRegressionCV(**options).fit(x, y, given)
    theirs = linear_model.LogisticRegressionCV(**options).fit(x, y, given)
    for name in ("scores_", "coefs_paths_", "C_", "Cs_", "coef_", "intercept_"):
        own, other = getattr(ours, name), getattr(theirs, name)
        assert np.shape(own) == np.shape(other), name
        np.testing.assert_allclose(own, other, atol=1e-4 if options["scoring"] == "roc_auc" else 2e-5, err_msg=name)
    assert ours.score(x, y) == pytest.approx(theirs.score(x, y), abs=1e-5)
    assert ours.n_iter_.shape == theirs.n_iter_.shape
    np.testing.assert_allclose(ours.to_sklearn().predict_proba(x), theirs.predict_proba(x), atol=1e-5)


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("LassoCV", {"alphas": 12}),
        ("LassoCV", {"alphas": 5, "positive": True, "fit_intercept": False, "eps": 0.01}),
        ("ElasticNetCV", {"alphas": 5, "l1_ratio": [0.2, 0.9]}),
        ("ElasticNetCV", {"alphas": [0.1, 1.0, 0.01, 0.1]}),
    ],
)
@pytest.mark.parametrize("layout", [np.asarray, sp.csr_array])
def test_paths_of_least_squares_are_those_of_scikit_learn(name, options, layout):
    (x, y), options = rows(), options | {"cv": 3, "tol": 1e-12, "max_iter": 100_000}
    ours = getattr(goco, name)(**options).fit(layout(x), y, weights())
    theirs = getattr(linear_model, name)(**options).fit(x, y, weights())
    for attribute in ("alphas_", "mse_path_", "alpha_", "coef_", "intercept_"):
        assert np.shape(getattr(ours, attribute)) == np.shape(getattr(theirs, attribute)), attribute
        np.testing.assert_allclose(getattr(ours, attribute), getattr(theirs, attribute), rtol=1e-7, atol=1e-7)
    np.testing.assert_allclose(pickle.loads(pickle.dumps(ours)).to_sklearn().predict(x), theirs.predict(x), rtol=1e-7)


@pytest.mark.parametrize("fit_intercept", [True, False])
@pytest.mark.parametrize("layout", [np.asarray, sp.csr_array, np.float32])
def test_many_rows_are_condensed_without_another_score(layout, fit_intercept, monkeypatch):
    rng, n_rows = np.random.default_rng(2), 4000
    numbers, groups = rng.standard_normal((n_rows, 3)), np.eye(3)[rng.integers(3, size=n_rows)]
    x = np.c_[
        numbers * [1e-3, 1.0, 50.0] + [0.0, 2020.0 * fit_intercept, 1.0], groups, np.zeros(n_rows), np.ones(n_rows)
    ]
    x, offset, weights = x.astype(np.float32).astype(float), 100.0 * rng.random(n_rows), rng.integers(3, size=n_rows)
    y, sizes = numbers.sum(axis=1) + groups[:, 0] + rng.standard_normal(n_rows) + 30.0, []
    problem = Condensed.problem
    monkeypatch.setattr(
        Condensed, "problem", lambda own, other: sizes.append(own.deviations.size) or problem(own, other)
    )
    options = {"alphas": [1.0, 0.1, 0.01], "l1_ratio": 0.6, "cv": 2, "tol": 1e-10, "fit_intercept": fit_intercept}
    ours = goco.ElasticNetCV(**options).fit(layout(x), y + offset, weights, offset=offset)
    theirs = linear_model.ElasticNetCV(max_iter=10**5, **options).fit(x, y, weights)
    assert len(sizes) == 2
    np.testing.assert_allclose(ours.mse_path_, theirs.mse_path_, rtol=1e-7)


@pytest.mark.parametrize("scoring", [None, "neg_mean_squared_error", "neg_median_absolute_error"])
def test_ridge_with_groups_is_that_of_scikit_learn(scoring):
    (x, y), groups, alphas = rows(), np.arange(N_ROWS) % 7, [300.0, 0.0, 30.0, 3.0]
    ours = goco.RidgeCV(alphas, scoring=scoring, cv=GroupKFold(3)).fit(x, y, groups=groups)
    theirs = linear_model.RidgeCV(alphas, scoring=scoring, cv=list(GroupKFold(3).split(x, y, groups))).fit(x, y)
    assert ours.alpha_ == theirs.alpha_
    assert ours.best_score_ == pytest.approx(theirs.best_score_, rel=1e-9)
    np.testing.assert_allclose(ours.coef_, theirs.coef_, atol=1e-9)


def test_score_is_the_accuracy_unless_scoring_is_given():
    (x, y), offset = rows(2), weights()
    for options in ({}, {"scoring": "neg_log_loss"}):
        model = pickle.loads(pickle.dumps(clone(goco.LogisticRegressionCV(Cs=2, cv=2, **options))))
        chances = model.fit(x, y, offset=offset).predict_proba(x, offset=offset)[:, 1]
        wanted = -metrics.log_loss(y, chances) if options else np.mean((chances > 0.5) == y)
        assert model.score(x, y, offset=offset) == pytest.approx(wanted)


@pytest.mark.parametrize("scoring", [None, "neg_mean_absolute_error"])
def test_default_ridge_leaves_out_each_sorted_row(scoring):
    (x, y), alphas, offset = rows(), [3.0, 3e4, 30.0, 1e-3], weights()[:30]
    x, y = x[np.argsort(y[:30])] * np.arange(1, 13), np.sort(y[:30])
    ours = goco.RidgeCV(alphas, scoring=scoring, standardize=True).fit(x, y + offset, offset=offset)
    errors = [y - cross_val_predict(linear_model.Ridge(alpha), x / x.std(axis=0), y, cv=30) for alpha in alphas]
    means = (np.abs(errors) ** (1 if scoring else 2)).mean(axis=1)
    assert (ours.alpha_, ours.best_score_) == (alphas[means.argmin()], pytest.approx(-means.min()))


@pytest.mark.parametrize("options", [{"alpha_per_target": True, "store_cv_results": True}, {"cv": 3}])
def test_ridge_chooses_for_several_targets(options):
    x, y = rows()
    y = np.c_[y, weights()]
    ours, theirs = (one.RidgeCV([0.1, 30.0, 1e4], **options).fit(x, y) for one in (goco, linear_model))
    for name in ("alpha_", "best_score_", "coef_", "intercept_", "cv_results_"):
        np.testing.assert_allclose(getattr(ours, name, 0), getattr(theirs, name, 0), atol=1e-8)


@pytest.mark.parametrize("scoring", [None, "explained_variance"])
def test_loss_decides_if_no_fold_has_a_score(scoring):
    x = rows()[0][:12, :2]
    with pytest.warns(ConvergenceWarning, match="not defined on 12 of 12 folds.*loss decides"):
        model = goco.RidgeCV([1e3, 1e-3], cv=12, scoring=scoring).fit(x, x.sum(axis=1))
    assert model.alpha_ == 1e-3 and np.isnan(model.best_score_)


def test_default_ridge_spreads_the_folds_of_large_data(monkeypatch):
    monkeypatch.setattr("goco_mpi.estimators.leave_one_out.MAX_NUMBERS", 100)
    x, y = rows()
    ours, theirs = (one.RidgeCV().fit(x[np.argsort(y)], np.sort(y)) for one in (goco, linear_model))
    assert len(ours.path_["losses"]) == 5 and ours.best_score_ == pytest.approx(theirs.best_score_, rel=0.05)


def test_alphas_of_two_multinomial_classes_are_halved():
    x, y = rows(2)
    ours = goco.LogisticRegressionCV(alphas=[40.0], multi_class="multinomial", cv=2).fit(x, y)
    theirs = linear_model.LogisticRegression(C=1 / 20, solver="newton-cg", tol=1e-10).fit(x, y)
    np.testing.assert_allclose(ours.coef_, theirs.coef_, atol=1e-6)
    assert ours.alpha_ == 40.0


def test_fold_of_equal_targets_does_not_count():
    x, y = rows()
    y[:80] = 50.1
    with pytest.warns(ConvergenceWarning, match="not defined on 1 of 3 folds"):
        ours = goco.RidgeCV([10.0], cv=3).fit(x, y)
    theirs = linear_model.RidgeCV([10.0], cv=list(KFold(3).split(x))[1:]).fit(x, y)
    assert ours.best_score_ == pytest.approx(theirs.best_score_)


@pytest.mark.parametrize("name", ["RidgeCV", "LogisticRegressionCV"])
def test_pipeline_routes_arguments_to_splitter_and_scorer(name):
    (x, y), routed = rows(2), {"groups": np.arange(N_ROWS) % 7, "cost": weights()}
    with config_context(enable_metadata_routing=True):
        scorer = metrics.get_scorer("r2" if name == "RidgeCV" else "accuracy").set_score_request(sample_weight="cost")
        options = {"cv": GroupKFold(3), "scoring": scorer} | (
            {"alphas": [0.1, 1.0, 10.0]} if name == "RidgeCV" else {"Cs": 2, "tol": 1e-9, "solver": "newton-cg"}
        )
        models = [getattr(one, name)(**options) for one in (goco, linear_model)]
        for model in models:
            pipeline.make_pipeline(preprocessing.StandardScaler(), model).fit(x, y, **routed)
    scores = [model.best_score_ if name == "RidgeCV" else model.scores_ for model in models]
    np.testing.assert_allclose(*(np.ravel(own[1] if isinstance(own, dict) else own) for own in scores))


def test_poisson_path_with_exposure_has_deviances_of_rates():
    (x, _), exposure = rows(), weights()
    y = np.random.default_rng(1).poisson(exposure * np.exp(0.3 * x[:, 0])).astype(float)
    ours = goco.PoissonRegressorCV(alphas=[1.0, 0.1, 0.01], cv=3, tol=1e-9).fit(x, y, exposure=exposure)
    for fold, (train, test) in enumerate(KFold(3).split(x)):
        for place, alpha in enumerate(ours.alphas_):
            # Rates with the exposures as weights have the same sum of losses.
            rates = linear_model.PoissonRegressor(
                alpha=alpha / exposure[train].mean(), tol=1e-12, solver="newton-cholesky"
            )
            rates.fit(x[train], y[train] / exposure[train], exposure[train])
            deviance = metrics.mean_poisson_deviance(y[test], exposure[test] * rates.predict(x[test]))
            assert ours.deviance_path_[place, fold] == pytest.approx(deviance, rel=1e-7)
    plain = goco.PoissonRegressor(alpha=ours.alpha_).fit(x, y, exposure=exposure)
    assert ours.alpha_ == ours.alphas_[ours.deviance_path_.mean(axis=1).argmin()]
    np.testing.assert_allclose(ours.predict(x, exposure=exposure), plain.predict(x, exposure=exposure), rtol=1e-7)


@pytest.mark.parametrize("name", ["PoissonRegressor", "GammaRegressor", "TweedieRegressor"])
@pytest.mark.parametrize("standardize", [False, True])
def test_l1_path_begins_where_the_first_feature_enters(name, standardize):
    (x, y), exposure = rows(), weights()
    x, options = x * np.geomspace(0.01, 100.0, 12), {"l1_ratio": 1.0, "standardize": standardize}
    options |= {"power": 1.5} if name == "TweedieRegressor" else {}
    first = getattr(goco, f"{name}CV")(alphas=2, cv=2, **options).fit(x, y, exposure=exposure).alphas_[0]
    used = [
        getattr(goco, name)(alpha=k * first, **options).fit(x, y, exposure=exposure).coef_.any() for k in (1.01, 0.99)
    ]
    assert used == [False, True]


@pytest.mark.parametrize(("alphas", "advice"), [([1e4, 1e3], "weaker"), ([10.0, 0.1], "stronger")])
def test_best_penalty_at_the_end_gives_a_warning(alphas, advice):
    x, y = rows()
    with pytest.warns(ConvergenceWarning, match=f"at the end of the path.*Try {advice}"):
        goco.RidgeCV(alphas).fit(x[:30], y[:30]) if advice == "stronger" else goco.RidgeCV(alphas).fit(x, y)


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("model", "message"),
    [
        (goco.LogisticRegressionCV(Cs=[1.0, 0.0]), "Cs must have numbers that are above 0"),
        (goco.LogisticRegressionCV(scoring="f2"), "scoring must be one of sklearn"),
        (goco.LogisticRegressionCV(scoring="f1"), "scoring fails.*multiclass"),
        (goco.LogisticRegressionCV(scoring="f1_macro", distributed=True), "needs all rows on each rank"),
        (goco.RidgeCV(store_cv_results=True, distributed=True), "store_cv_results = True leaves out each row"),
        (goco.LogisticRegressionCV(scoring="roc_auc"), "needs two classes"),
        (goco.LogisticRegressionCV(Cs=3, alphas=4), "Only one of Cs and alphas"),
        (goco.LogisticRegressionCV(penalty="elasticnet"), "l1_ratios must have"),
        (goco.RidgeCV(gcv_mode="qr"), "gcv_mode"),
        (goco.LassoCV(cv=1), "cv must be from 2"),
        (goco.LassoCV(cv=1000), "cv cannot divide the rows"),
        (goco.LassoCV(cv=[]), "at least one split"),
        (goco.LassoCV(cv=[([0, 1, 2], [])]), "needs rows to train on and rows to score"),
        (goco.LassoCV(cv=KFold(3), distributed=True), "A splitter needs all rows"),
        (goco.LassoCV(alphas=0), "alphas must be"),
        (goco.LassoCV(alphas=[1.0, np.inf]), "must be finite"),
        (goco.ElasticNetCV(l1_ratio=[0.5, 2.0]), "at most 1"),
        (goco.RidgeCV(solver="goco"), "does not go with RidgeCV"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_invalid_choice_is_refused_with_its_cause(model, message):
    with pytest.raises(ValueError, match=message):
        model.fit(*rows(3))
