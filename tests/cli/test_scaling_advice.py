"""The advice of ``goco check`` on nodes, and the tolerance for large data."""

import re
import tomllib

import numpy as np
import pytest
from scipy.special import expit
from sklearn.linear_model import LogisticRegression

import goco_mpi
from goco_mpi.cli.main import main


def nodes(tmp_path, capsys, n_samples, n_features):
    path = tmp_path / "experiment.toml"
    path.write_text(
        '[data]\nsource = "synthetic_regression"\n[model]\nkind = "least_squares"\n'
        f"[data.synthetic]\nn_samples = {n_samples}\nn_features = {n_features}\n"
    )
    assert main(["check", str(path), "--ranks", "4"]) == 0
    return list(map(int, re.findall(r"(?:use|about|or) (\d+)", re.search(r"nodes  (.*)", capsys.readouterr().out)[1])))


def test_more_rows_can_use_more_nodes(tmp_path, capsys):
    assert nodes(tmp_path, capsys, 1000, 10) == [1]
    large, small = nodes(tmp_path, capsys, 400_000, 1000)
    assert 1 < large < small < 100


@pytest.mark.parametrize("n_rows", [5000, 200_000])
def test_the_written_tolerance_is_far_below_the_standard_errors(n_rows, tmp_path, capsys):
    rng = np.random.default_rng(0)
    x = rng.standard_normal((n_rows, 4)) + rng.standard_normal((n_rows, 1))
    y = x[:, 0] + rng.logistic(size=n_rows) > 0
    np.savez(tmp_path / "rows.npz", features=x, targets=1.0 * y)
    assert main(["init", str(tmp_path / "rows.npz"), "--method", "goco_exact"]) == 0
    printed = capsys.readouterr().out
    tolerance = tomllib.loads(printed).get("method", {}).get("tolerance")
    assert (tolerance is not None) == ("statistical error" in printed) == (n_rows > 5000)
    if tolerance is not None:
        (tmp_path / "experiment.toml").write_text(printed)
        assert main(["check", str(tmp_path / "experiment.toml"), "--ranks", "8"]) == 0
        assert "method  goco_exact" in capsys.readouterr().out
        best = LogisticRegression(solver="newton-cholesky", tol=1e-12).fit(x, y)
        chances = expit(best.decision_function(x))
        errors = np.linalg.inv(x.T @ (x * (chances * (1.0 - chances))[:, None])).diagonal() ** 0.5
        assert (np.abs(goco_mpi.LogisticRegression(tol=tolerance).fit(x, y).coef_ - best.coef_) < 0.1 * errors).all()
