"""Data sets of many kinds, and the models of scikit-learn that are compared on them."""

from collections.abc import Callable
from typing import Any

import numpy as np
import scipy.sparse as sp
import sklearn.linear_model
from sklearn import datasets

import goco_mpi

Sample = tuple[Any, Any, Any]


def blobs(n_classes: int, seed: int) -> Sample:
    """Overlapping classes, with weights."""
    rng = np.random.default_rng(seed)
    labels = rng.integers(n_classes, size=600)
    features = rng.standard_normal((600, 6)) + 1.5 * rng.standard_normal((n_classes, 6))[labels]
    return features, labels, rng.uniform(0.0, 2.0, 600)


def words() -> Sample:
    """Words as labels, and features far from 0."""
    features, labels = datasets.load_iris(return_X_y=True)
    return features * [1.0, 100.0, 0.01, 1.0] + [0.0, 1000.0, 0.0, -30.0], np.array(["se", "ve", "vi"])[labels], None


def sparse(n_classes: int) -> Sample:
    """Mostly zeros."""
    rng = np.random.default_rng(3)
    features = sp.random_array((800, 40), density=0.1, format="csr", random_state=rng)
    outputs = features @ rng.standard_normal((40, n_classes)) + 0.2 * rng.standard_normal((800, n_classes))
    return features, outputs.argmax(axis=1), None


def regression(noise: float, weighted: bool = False) -> Sample:
    """Correlated features with an offset."""
    rng = np.random.default_rng(5)
    features = rng.standard_normal((500, 8)) @ rng.standard_normal((8, 8)) + 100.0
    targets = features @ rng.standard_normal(8) + noise * rng.standard_normal(500) - 7.0
    return features, targets, rng.uniform(0.5, 1.5, 500) if weighted else None


CASES: dict[str, tuple[str, dict[str, Any], Callable[[], Sample]]] = {
    "breast cancer": ("LogisticRegression", {}, lambda: (*datasets.load_breast_cancer(return_X_y=True), None)),
    "words": ("LogisticRegression", {"C": 0.3}, words),
    "digits": ("LogisticRegression", {"C": 0.01}, lambda: (*datasets.load_digits(return_X_y=True), None)),
    "two classes, weighted": ("LogisticRegression", {}, lambda: blobs(2, 1)),
    "five classes, weighted": ("LogisticRegression", {"C": 10.0, "fit_intercept": False}, lambda: blobs(5, 2)),
    "sparse, two classes": ("LogisticRegression", {"class_weight": "balanced"}, lambda: sparse(2)),
    "sparse, four classes": ("LogisticRegression", {}, lambda: sparse(4)),
    "diabetes": ("Ridge", {"alpha": 0.5}, lambda: (*datasets.load_diabetes(return_X_y=True), None)),
    "weighted regression": ("Ridge", {"alpha": 10.0}, lambda: regression(1.0, weighted=True)),
    "plain regression": ("LinearRegression", {}, lambda: regression(0.1)),
}
"""Class, parameters, and samples with their weights."""


def expected(name: str) -> Any:
    """Return scikit-learn's model, solved to a small tolerance."""
    kind, parameters, make = CASES[name]
    features, targets, weights = make()
    model = getattr(sklearn.linear_model, kind)(**parameters)
    if kind == "LogisticRegression":
        model.set_params(solver="newton-cholesky", tol=1e-10, max_iter=1000)
    elif kind == "Ridge":
        model.set_params(solver="cholesky")
    return model.fit(features, targets, sample_weight=weights)


def fitted(name: str) -> Any:
    """Return the model of goco_mpi with the same parameters."""
    kind, parameters, make = CASES[name]
    features, targets, weights = make()
    return getattr(goco_mpi, kind)(tol=1e-10, **parameters).fit(features, targets, sample_weight=weights)


def check_same(found: Any, wanted: Any) -> None:
    """Compare the coefficients of two models."""
    for name in ("coef_", "intercept_"):
        values = np.asarray(getattr(wanted, name))
        scale = max(float(np.abs(values).max()), 1e-12)
        np.testing.assert_allclose(getattr(found, name), values, rtol=0, atol=1e-6 * scale, err_msg=name)
