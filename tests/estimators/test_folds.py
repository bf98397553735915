"""Folds fit the classes, counts, groups and times of the rows."""

import numpy as np
import pandas as pd
import pytest
from sklearn import linear_model, metrics
from sklearn.exceptions import ConvergenceWarning
from sklearn.metrics import roc_auc_score
from sklearn.model_selection import GroupKFold, KFold, TimeSeriesSplit

import goco_mpi as goco
from goco_mpi.linear.paths.folds import SpreadFolds, cuts_at, places_of
from goco_mpi.pieces.sums import Computation, in_one_piece

pytestmark = [pytest.mark.variants(3), pytest.mark.filterwarnings("ignore:The best")]
RNG = np.random.default_rng(0)
X, NOISE = RNG.normal(size=(120, 3)), RNG.normal(size=120)
FRAME, Y = pd.DataFrame(X, columns=list("abc")), X[:, 0] + NOISE


@pytest.mark.parametrize("sizes", [(5, 1000), (3, 3), (1, 1, 2, 7, 500)])
def test_each_class_is_divided_evenly(sizes):
    classes, sizes = np.random.default_rng(1).permutation(np.repeat(range(len(sizes)), sizes)), np.array(sizes)
    held = np.array([SpreadFolds(5).of_classes(fold, classes, 0 * sizes, sizes)[1] for fold in range(5)])
    assert (held.sum(axis=0) == 1).all() and held.any(axis=1).all()
    assert np.ptp([np.bincount(classes, own) for own in held], axis=0).max() <= 1


@pytest.mark.parametrize("cv", [5, 0.2])
def test_folds_of_a_sorted_table_do_not_reward_noise(cv):
    shops, y = np.repeat(np.eye(60), 20, axis=0), np.random.default_rng(3).random(1200) < 0.5
    assert goco.LogisticRegressionCV(Cs=[1e-3, 1.0], cv=cv, distributed=True).fit(shops, y).C_[0] == 1e-3


def test_five_events_in_a_file_give_five_scores(tmp_path):
    FRAME.assign(y=np.isin(range(120), [0, 13, 34, 68, 89])).to_csv(tmp_path / "t.csv", index=False)
    model = goco.LogisticRegressionCV(Cs=[1.0], scoring="roc_auc").fit(tmp_path / "t.csv", "y")
    assert np.isfinite(model.scores_[True]).all()


def test_unseen_class_is_named_and_not_scored():
    y, values = np.array(["low", "mid", "top"])[np.digitize(Y, [-0.5, 0.5])], [0.1, 10.0]
    y[0] = "tpo"
    with pytest.warns(ConvergenceWarning, match="no training rows of the class 'tpo'") as caught:
        ours = goco.LogisticRegressionCV(Cs=values, cv=KFold(2)).fit(X, y)
    fits = [
        linear_model.LogisticRegression(C=value, solver="newton-cg", tol=1e-9).fit(X[60:], y[60:]) for value in values
    ]
    wanted = [metrics.log_loss(y[1:60], fit.predict_proba(X[1:60])) for fit in fits]
    np.testing.assert_allclose(-ours.scores_["low"][0], wanted, rtol=1e-3)
    assert "inexact" not in str(caught[0].message)


def test_counts_are_divided_as_by_chance():
    held = 100 * np.array([SpreadFolds(5).of_counts(k, range(2000), np.full(2000, 100.0))[1] for k in range(5)])
    np.testing.assert_allclose(held.sum(axis=0), 100)
    np.testing.assert_allclose([held.mean(axis=1), held.std(axis=1)], [[20] * 5, [4] * 5], atol=0.3)


@pytest.mark.variants("all")
@pytest.mark.parametrize(("n_edges", "error"), [(1 << 15, 1e-6), (256, 1e-3)], ids=["exact", "in bins"])
@pytest.mark.parametrize("kind", ["heavy tails", "ties"])
def test_the_auc_of_a_fold_is_that_of_scikit_learn(monkeypatch, kind, n_edges, error):
    monkeypatch.setattr("goco_mpi.linear.paths.fold_fits.N_EDGES", n_edges)
    rng = np.random.default_rng(0)
    z, weights = np.sort(rng.normal(size=4000)), rng.uniform(0.5, 2.0, 4000)
    x, y = np.exp(4.0 * z) if kind == "heavy tails" else z.round(), z + rng.normal(size=4000) > 1.0
    folds = [(np.arange(0, 4000, 2), held := np.arange(1, 4000, 2))]
    model = goco.LogisticRegressionCV(Cs=[1.0], scoring="roc_auc", cv=folds).fit(x[:, None], y, weights)
    expected = roc_auc_score(y[held], x[held], sample_weight=weights[held])  # the coefficient is positive
    assert model.path_["scores"][0][0][0] == pytest.approx(expected, abs=error if kind == "heavy tails" else 1e-12)


@pytest.mark.parametrize("distributed", [False, True])
def test_table_of_counts_gives_the_rates_of_its_cells(distributed):
    rates, cells = np.array([0.1, 0.5, 0.8, 0.3, 0.9]), np.eye(5)
    table = np.r_[cells, cells], np.repeat([1, 0], 5), np.round(1000 * np.r_[rates, 1.0 - rates])
    model = goco.LogisticRegressionCV(Cs=3, distributed=distributed)
    np.testing.assert_allclose(model.fit(*table).predict_proba(cells)[:, 1], rates, atol=0.01)
    with pytest.warns(ConvergenceWarning, match="may be counts"):
        model.fit(*table[:2], table[2] / 7.0)
    model.set_params(weights_are_counts=True, cv=3).fit(*table)
    np.testing.assert_allclose(model.predict_proba(cells)[:, 1], rates, atol=0.01)


@pytest.mark.parametrize(("x", "y"), [(X, Y > 0), (X > 0, Y), (X[:, :2] > 0, Y > 0)])
def test_weights_of_a_survey_stay_whole(x, y):
    weights = np.random.default_rng(2).integers(500, 3000, len(y))
    ours, theirs = (
        one.LassoCV(alphas=[0.01], tol=1e-10).fit(1.0 * x, 1.0 * y, weights) for one in (goco, linear_model)
    )
    np.testing.assert_allclose(ours.mse_path_.ravel(), theirs.mse_path_.ravel(), rtol=1e-6)


@pytest.mark.parametrize(
    ("keys", "sizes"),
    [
        (RNG.standard_cauchy(4000), [1000] * 4),
        (1.7e9 + np.arange(4000) / 1e3, [1000] * 4),
        (np.repeat([-1.0, 0.0, 1e-300, 5.0], [1, 1, 900, 1]), [1, 1, 900, 1]),
        (np.minimum(np.arange(1000.0), 90.0), [30, 30, 30, 910]),
    ],
)
def test_ranges_of_time_are_even_and_never_empty(keys, sizes):
    places = places_of(np.sort(keys), "time", 0)
    cuts = in_one_piece(Computation("cuts", lambda: cuts_at([0.25, 0.5, 0.75], lambda _: places)))
    found = np.bincount(np.searchsorted(cuts, places, side="right"))
    np.testing.assert_allclose(found, sizes, rtol=0.04)


@pytest.mark.parametrize("form", ["array", "frame", "splitter", "file"])
def test_groups_give_the_folds_of_scikit_learn(form, tmp_path):
    frame = FRAME.assign(shop=np.arange(120) % 4)
    frame.assign(y=Y).to_csv(tmp_path / "t.csv", index=False)
    x, y = {"array": (X, Y), "file": (tmp_path / "t.csv", "y")}.get(form, (frame, Y))
    ours = goco.RidgeCV(cv=GroupKFold(4) if form == "splitter" else 4)
    ours.fit(x, y, groups=frame.shop if form == "array" else "shop")
    theirs = linear_model.RidgeCV(cv=list(GroupKFold(4).split(X, Y, frame.shop))).fit(X, Y)
    assert ours.best_score_ == pytest.approx(theirs.best_score_)
    np.testing.assert_allclose(ours.predict(X if form == "array" else frame), theirs.predict(X))


def test_shuffled_dates_give_folds_that_look_forward():
    order, days = np.argsort(NOISE), pd.date_range("1969-11-01", periods=120)
    ours = goco.RidgeCV(cv=3).fit(X[order], Y[order], time=days[order])
    assert ours.best_score_ == pytest.approx(linear_model.RidgeCV(cv=TimeSeriesSplit(3)).fit(X, Y).best_score_)


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"groups": "shop"}, "a frame with the column 'shop'"),
        ({"groups": [1, 2]}, "one value for each of 120"),
        ({"groups": Y > 0}, "need 5 different values.*Got 2"),
        ({"groups": X}, "one column of values"),
        ({"groups": "a", "time": "b"}, "groups does not go with time"),
        ({"time": np.where(Y > 0, Y, np.nan)}, "a missing value"),
        ({"time": ["early", "late"] * 60}, "a date or a number"),
    ],
)
def test_unusable_groups_and_times_are_refused(arguments, message):
    with pytest.raises(ValueError, match=message):
        goco.RidgeCV().fit(FRAME, Y, **arguments)
