"""Linear models have the coefficients of scikit-learn's, and refuse bad input in one sentence."""

import copy
import pickle
from collections.abc import Callable
from pathlib import Path
from typing import Any

import model_samples as samples
import numpy as np
import pandas
import polars
import pytest
from sklearn.datasets import load_iris
from sklearn.exceptions import ConvergenceWarning
from sklearn.model_selection import GridSearchCV, cross_val_score
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

from goco_mpi import LinearRegression, LogisticRegression, Ridge, TweedieRegressor
from goco_mpi.estimators.same_rows import fingerprint
from goco_mpi.linear.objectives import WeightedRows


@pytest.mark.parametrize("name", samples.CASES)
def test_coefficients_are_those_of_scikit_learn(name: str) -> None:
    samples.check_same(samples.fitted(name), samples.expected(name))


def test_predictions_are_those_of_scikit_learns_own_class() -> None:
    features, labels, _ = samples.words()
    model = LogisticRegression().fit(features, labels)
    own = model.to_sklearn()
    assert own.predict(features).tolist() == model.predict(features).tolist()
    np.testing.assert_allclose(own.predict_proba(features), model.predict_proba(features), atol=1e-12)
    restored = pickle.loads(pickle.dumps(model))
    np.testing.assert_array_equal(restored.decision_function(features), model.decision_function(features))


def test_estimators_work_in_pipelines_and_searches() -> None:
    features, labels = load_iris(return_X_y=True)
    search = GridSearchCV(make_pipeline(StandardScaler(), LogisticRegression()), {"logisticregression__C": [0.01, 1.0]})
    search.fit(features, labels)
    assert search.best_params_ == {"logisticregression__C": 1.0}


@pytest.mark.medium
def test_estimators_fit_in_the_processes_of_joblib() -> None:
    features, labels = load_iris(return_X_y=True)
    assert cross_val_score(LogisticRegression(), features, labels, n_jobs=2).mean() > 0.95


@pytest.mark.parametrize("frame", [pandas.DataFrame, polars.DataFrame], ids=["pandas", "polars"])
def test_frames_give_their_columns_names(frame: Callable[[Any], Any]) -> None:
    features, labels = load_iris(return_X_y=True)
    table = frame({"length": features[:, 2], "width": features[:, 3]})
    model = LogisticRegression().fit(table, np.array(["se", "ve", "vi"])[labels])
    assert model.feature_names_in_.tolist() == ["length", "width"]
    assert model.score(table, np.array(["se", "ve", "vi"])[labels]) > 0.9
    with pytest.raises(ValueError, match="feature names should match"):
        model.predict(frame({"width": [1.0], "length": [1.0]}))


def test_a_fit_that_does_not_converge_says_so() -> None:
    features, labels = load_iris(return_X_y=True)
    with pytest.warns(ConvergenceWarning, match=r"did not converge in 1 iterations\. Raise max_iter"):
        LogisticRegression(max_iter=1).fit(features, labels)


X, Y = np.eye(4), np.array([0, 1, 0, 1])
WRONG = [
    (LogisticRegression(penalty="l3"), X, Y, None, r"penalty must be 'l2', 'l1'"),
    (LogisticRegression(l1_ratio=2), X, Y, None, "l1_ratio must be a number from 0 to 1"),
    (LogisticRegression(class_weight={0: -1}), X, Y, None, "class_weight must have"),
    (LogisticRegression(), X, ["a", None, "b", "a"], None, "no missing ones"),
    (LogisticRegression(), X, [0, np.nan, 1, 0], None, "y contains NaN"),
    (Ridge(), X, [0, np.inf, 1, 0], None, "y contains infinity"),
    (Ridge([1, 2]), X, X, None, "one for each of 4 targets"),
    (TweedieRegressor(power=2), X, Y, None, "y must be above 0"),
    (TweedieRegressor(link="logit"), X, Y, None, "^link must be"),
    (LogisticRegression(C=0.0), X, Y, None, "C must be a number above 0. Got 0.0"),
    (LogisticRegression(tol=-1.0), X, Y, None, "tol must be a number above 0"),
    (LogisticRegression(max_iter=-1), X, Y, None, "max_iter must be a number above 0"),
    (LogisticRegression(), X, [1, 1, 1, 1], None, r"at least two classes. Got one class: \[1\]"),
    (LogisticRegression(), X, [0.5, 0.1, 0.2, 0.3], None, "Unknown label type: continuous"),
    (LogisticRegression(), X, Y[:3], None, "inconsistent numbers of samples"),
    (LogisticRegression(), X, Y, [1.0, 2.0], r"one number for each of 4 samples. Got shape \(2,\)"),
    (LogisticRegression(), X, Y, [1.0, 2.0, -1.0, 1.0], "that are not negative"),
    (LogisticRegression(), X, Y, [0.0] * 4, "must have a value above 0"),
    (LogisticRegression(), [[0.0, np.nan]] * 4, Y, None, "contains NaN"),
    (LogisticRegression(), [["a", "b"]] * 4, Y, None, "could not convert string to float"),
    (LogisticRegression(), np.empty((0, 3)), [], None, "0 sample"),
    (Ridge(alpha=-1.0), X, Y, None, "alpha must be a number above 0. Got -1.0"),
    (LinearRegression(positive="no"), X, Y, None, "positive must be True or False"),
    (LinearRegression(), X, ["a", "b", "c", "d"], None, "could not convert string"),
]


@pytest.mark.parametrize(("model", "features", "targets", "weights", "message"), WRONG, ids=range(len(WRONG)))
def test_bad_input_is_refused(model, features, targets, weights, message) -> None:
    with pytest.raises(ValueError, match=message):
        copy.deepcopy(model).fit(features, targets, sample_weight=weights)


def test_a_file_is_as_good_as_arrays(tmp_path: Path) -> None:
    features, labels = load_iris(return_X_y=True)
    table = pandas.DataFrame(features, columns=list("abcd")).assign(kind=np.array(["se", "ve", "vi"])[labels])
    table.to_csv(tmp_path / "irises.csv", index=False)
    found = LogisticRegression(C=0.5, class_weight="balanced").fit(tmp_path / "irises.csv", "kind")
    expected = LogisticRegression(C=0.5, class_weight="balanced").fit(table[list("abcd")], table["kind"])
    np.testing.assert_allclose(found.coef_, expected.coef_, rtol=1e-7)
    assert found.classes_.tolist() == expected.classes_.tolist()
    assert found.predict(table[list("abcd")]).tolist() == expected.predict(table[list("abcd")]).tolist()
    table.drop(columns="kind").to_parquet(tmp_path / "numbers.parquet")
    regression = Ridge().fit(str(tmp_path / "numbers.parquet"), "d")
    np.testing.assert_allclose(regression.coef_, Ridge().fit(table[list("abc")], table["d"]).coef_, rtol=1e-7)
    with pytest.raises(ValueError, match=r"y must be a column of numbers\. Got words, such as 'se'"):
        Ridge().fit(tmp_path / "irises.csv", "kind")
    with pytest.raises(ValueError, match="sample_weight does not go with the path of a file"):
        Ridge().fit(tmp_path / "irises.csv", "a", sample_weight=np.ones(150))


def test_huge_values_are_refused() -> None:
    features = np.random.default_rng(0).standard_normal((2000, 2))
    features[:100] = 1.7e308
    with pytest.raises(ValueError, match="must have smaller values"), np.errstate(all="ignore"):
        LogisticRegression().fit(features, np.arange(2000) % 2)


def test_the_fingerprint_sees_any_change_but_not_the_layout():
    x, y = np.random.default_rng(0).standard_normal((4096, 4)), (-1.0) ** np.arange(4096)
    changed = x.copy()
    changed[77, 2] += 1e-15
    forms = [(np.asfortranarray(x), y), (x, y), (-x, y), (x, -y), (x[::-1], y), (x[:, ::-1], y), (changed, y)]
    found = [fingerprint(WeightedRows(*form, np.ones(4096)), None) for form in forms]
    assert found[0] == found[1]
    assert len(set(found)) == len(forms) - 1
