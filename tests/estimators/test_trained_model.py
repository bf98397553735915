"""A run directory as a model of scikit-learn: it predicts what the run's own parameters do."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from sample_files import FORMATS
from sklearn.base import clone
from sklearn.datasets import dump_svmlight_file, load_breast_cancer, load_diabetes, load_digits, load_iris
from sklearn.linear_model import LogisticRegression

from goco_mpi import load_model
from goco_mpi.cli.main import main
from goco_mpi.config.reading import parse_config
from goco_mpi.errors import InputError
from goco_mpi.record.run_directory import PREPARATION, write_run
from goco_mpi.simulate.simulated_rounds import simulate_experiment


def trained(directory: Path, data: dict[str, Any], kind: str, l2: float = 1e-3) -> Any:
    """Train, and return the model of the run directory."""
    config = parse_config({"data": {"test_fraction": 0.0, **data}, "model": {"kind": kind, "l2": l2}})
    write_run(directory / "run", config, {"n_ranks": 3}, simulate_experiment(config, 3), force=False)
    return load_model(directory / "run")


@pytest.mark.parametrize("standardize", [False, True])
def test_a_regression_predicts_as_the_normal_equations(tmp_path: Path, standardize: bool) -> None:
    model = trained(tmp_path, {"source": "diabetes", "standardize": standardize}, "least_squares", 0.0)
    features, targets = load_diabetes(return_X_y=True)
    table = np.column_stack([features, np.ones(len(features))])
    expected = table @ np.linalg.lstsq(table, targets)[0]
    np.testing.assert_allclose(model.predict(features), expected, rtol=1e-5)


@pytest.mark.parametrize("kind", ["logistic", "softmax"])
def test_two_classes_have_the_probabilities_of_scikit_learn(tmp_path: Path, kind: str) -> None:
    data = {"source": "breast_cancer", "standardize": True, "intercept": False}
    model = trained(tmp_path, data, kind, 0.01)
    features, targets = load_breast_cancer(return_X_y=True)
    scaled = (features - features.mean(axis=0)) / features.std(axis=0)
    # Softmax has the penalty on both classes, whose parameters are opposite: half of that on their difference.
    strength = 1.0 / (len(targets) * (0.01 if kind == "logistic" else 0.005))
    expected = LogisticRegression(C=strength, fit_intercept=False, tol=1e-10, max_iter=1000).fit(scaled, targets)
    np.testing.assert_allclose(model.predict_proba(features), expected.predict_proba(scaled), rtol=0, atol=1e-6)
    assert model.classes_.tolist() == [0, 1]


def test_sparse_features_and_other_labels(tmp_path: Path) -> None:
    features, targets = load_digits(return_X_y=True)
    features = features[:, 1:]  # the first column is empty
    dump_svmlight_file(features, targets * 10 - 30, str(tmp_path / "digits.svm"))
    model = trained(tmp_path, {"source": str(tmp_path / "digits.svm"), "standardize": True}, "softmax")
    assert model.classes_.tolist() == list(range(-30, 70, 10))
    assert model.score(features, targets * 10 - 30) > 0.98
    assert not hasattr(clone(model), "coef_")  # as any model of scikit-learn


def test_a_run_without_a_built_in_model_is_refused(tmp_path: Path) -> None:
    trained(tmp_path, {"source": "diabetes"}, "least_squares")
    (tmp_path / "run" / PREPARATION).unlink()
    with pytest.raises(InputError, match=r"only runs of built-in models"):
        load_model(tmp_path / "run")
    with pytest.raises(InputError, match="nowhere"):
        load_model(tmp_path / "nowhere")


def csv(path: Path, columns: dict[str, Any]) -> None:
    """Write a table."""
    lines = [columns, *zip(*columns.values(), strict=True)]
    path.write_text("\n".join(",".join(map(str, line)) for line in lines) + "\n")


@pytest.fixture
def irises(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Train on a table with words as labels, and return its columns."""
    monkeypatch.chdir(tmp_path)
    features, labels = load_iris(return_X_y=True)
    columns = {"sepal": features[:, 0], "petal": features[:, 2], "kind": np.array(["se", "ve", "vi"])[labels]}
    csv(tmp_path / "irises.csv", columns)
    trained(tmp_path, {"source": "irises.csv", "target": "kind"}, "softmax")
    return columns


def predicted(source: str, capsys: pytest.CaptureFixture[str]) -> list[str]:
    """Return what ``goco predict`` prints."""
    assert main(["predict", "run", source]) == 0
    return capsys.readouterr().out.splitlines()


@pytest.mark.filterwarnings("ignore:X does not have valid feature names")
def test_predictions_for_new_rows_of_a_table(irises: dict[str, Any], capsys: pytest.CaptureFixture[str]) -> None:
    model = load_model("run")
    assert model.classes_.tolist() == ["se", "ve", "vi"]
    assert model.feature_names_in_.tolist() == ["sepal", "petal"]
    expected = model.to_sklearn().predict(np.column_stack([irises["sepal"], irises["petal"]]))
    # In another order, with a column that the model does not know.
    csv(Path("new.csv"), {"petal": irises["petal"], "id": range(150), "sepal": irises["sepal"]})
    assert predicted("new.csv", capsys) == ["prediction", *expected]
    assert np.mean(expected == irises["kind"]) > 0.9


@pytest.mark.filterwarnings("ignore:X does not have valid feature names")
@pytest.mark.parametrize("write", FORMATS, ids=lambda write: write.__name__)
def test_predictions_for_every_format(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch, write) -> None:
    monkeypatch.chdir(tmp_path)
    features, targets = load_diabetes(return_X_y=True)
    features = np.where(np.abs(features) < 0.02, 0.0, features)
    model = trained(tmp_path, write(tmp_path, features[:400], targets[:400]), "least_squares")
    keys = write(tmp_path, features[400:], targets[400:])
    found = predicted(keys["source"], capsys)
    np.testing.assert_allclose(np.array(found[1:], dtype=float), model.predict(features[400:]), rtol=1e-12)


def test_new_svmlight_files_are_numbered_as_the_training_data(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch
) -> None:
    monkeypatch.chdir(tmp_path)
    features = np.random.default_rng(0).standard_normal((50, 4))
    dump_svmlight_file(features, features @ [1.0, 2.0, 3.0, 4.0], "all.svm", zero_based=True)
    trained(tmp_path, {"source": "all.svm"}, "least_squares", 0.0)
    Path("one.svm").write_text("0 1:1\n")  # neither the first nor the last feature
    assert float(predicted("one.svm", capsys)[1]) == pytest.approx(2.0, abs=1e-6)


BAD = {
    "no such run": ("irises.csv", "nowhere", "'nowhere' is not a run directory"),
    "no such file": ("nothing.csv", "run", "There is no file 'nothing.csv'"),
    "a missing column": ({"sepal": [1.0]}, "run", "must have the columns of the training data. It has no 'petal'"),
    "a word": ({"sepal": [1.0, 2.0], "petal": [1.0, "x"]}, "run", "column 'petal' must hold real numbers"),
    "another number of features": (np.ones((2, 3)), "run", "must have 2 features, as the training data. Got 3"),
}


@pytest.mark.parametrize("name", BAD)
def test_new_data_that_do_not_fit_are_refused(
    irises: dict[str, Any], capsys: pytest.CaptureFixture[str], name: str
) -> None:
    data, run, message = BAD[name]
    if isinstance(data, dict):
        csv(Path("new.csv"), data)
    elif isinstance(data, np.ndarray):
        np.save("new.npy", data)
    source = data if isinstance(data, str) else "new.csv" if isinstance(data, dict) else "new.npy"
    assert main(["predict", run, source]) == 2
    out, said = capsys.readouterr()
    assert (out, said.count("\n")) == ("", 1)
    assert message in said
