"""Experiments with the plain default penalty converge, and score as scikit-learn's models at their defaults."""

import warnings
from pathlib import Path
from typing import Any

import model_samples
import numpy as np
import pytest
import scipy.sparse as sp
import sklearn.linear_model
from sklearn.model_selection import train_test_split

from goco_mpi import load_model, train


def written(directory: Path, features: Any, targets: Any) -> dict[str, Any]:
    """Write the samples in a format that suits them."""
    if not sp.issparse(features) and np.issubdtype(np.asarray(targets).dtype, np.str_):
        names = [f"x{column}" for column in range(features.shape[1])]
        lines = [",".join([*map(repr, row), label]) for row, label in zip(features.tolist(), targets, strict=True)]
        (directory / "data.csv").write_text("\n".join([",".join([*names, "target"]), *lines]) + "\n")
        return {"source": str(directory / "data.csv")}
    if sp.issparse(features):
        arrays = {name: getattr(features, name) for name in ("data", "indices", "indptr")}
        np.savez(directory / "data.npz", targets=targets, shape=features.shape, **arrays)
    else:
        np.savez(directory / "data.npz", features=features, targets=targets)
    return {"source": str(directory / "data.npz")}


@pytest.mark.variants(3)
@pytest.mark.parametrize("name", model_samples.CASES)
def test_defaults_converge_and_score_like_scikit_learn(tmp_path: Path, name: str) -> None:
    kind, _, make = model_samples.CASES[name]
    features, targets, _ = make()
    parts = train_test_split(features, targets, test_size=0.4, random_state=0)
    training, test, training_targets, test_targets = parts
    is_regression = kind != "LogisticRegression"
    model = {"kind": "least_squares" if is_regression else "softmax"}
    if not is_regression and len(np.unique(targets)) == 2:
        model = {"kind": "logistic"}
    data = {**written(tmp_path, training, training_targets), "test_fraction": 0.0}
    result = train({"data": data, "model": {**model, "search": False, "scaled_penalty": False}}, out=tmp_path / "run")
    assert result.success, result.message
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # about names of columns
        found = load_model(tmp_path / "run").score(test, test_targets)
        peer = sklearn.linear_model.LinearRegression() if is_regression else None
        peer = peer or sklearn.linear_model.LogisticRegression(solver="newton-cholesky", max_iter=1000)
        expected = peer.fit(training, training_targets).score(test, test_targets)
    assert found == pytest.approx(expected, abs=1e-3)
