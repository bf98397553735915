"""Extreme values do not raise the penalty of their column, and ordinary columns keep their standard deviation."""

import numpy as np
import pandas as pd
import pytest
from sklearn.linear_model import LogisticRegression, Ridge
from sklearn.metrics import log_loss

from goco_mpi import load_model, train

N_ROWS, L2 = 9000, 0.1


def fitted(frame, path, model, **data):
    frame.to_csv(path / "t.csv", index=False)
    data = {"source": str(path / "t.csv"), "target": "y", "dtype": "float64", "numbers": list(frame)[:-1], **data}
    keys = {"data": data, "model": {"search": False, **model}, "method": {"kind": "lbfgs", "tolerance": 1e-10}}
    return train(keys, out=path / "run", force=True)


@pytest.mark.parametrize("fault", ["one_value", "first_row", "missing_values", "among_zeros", "heavy_tails"])
def test_column_with_extreme_values_keeps_its_effect(tmp_path, fault):
    rng = np.random.default_rng(0)
    z, other = rng.normal(size=(2, N_ROWS))
    if fault == "among_zeros":
        z = np.abs(z) * (rng.random(N_ROWS) < 0.2)
    elif fault == "heavy_tails":
        z = np.exp(4.0 * z) - 1.0
    y = (2.5 * z + 0.5 * other + rng.logistic(size=N_ROWS) > 0) * 1
    x = np.c_[z.clip(-20, 20), other]
    best = log_loss(y, LogisticRegression(C=1e6, solver="newton-cholesky").fit(x, y).predict_proba(x))
    frame = pd.DataFrame({"x": 15000.0 * z, "other": other, "y": y})
    if fault == "missing_values":
        frame.loc[np.flatnonzero(np.abs(z) < 0.05), "x"] = np.nan
    if fault != "heavy_tails":
        frame.loc[0 if fault == "first_row" else 77, ["x", "y"]] = 999_999_999, 1
    fitted(frame, tmp_path, {"kind": "logistic"})
    assert log_loss(y, load_model(tmp_path / "run").predict_proba(frame.drop(columns="y"))) < 1.03 * best


def test_ordinary_columns_keep_their_standard_deviation(tmp_path):
    rng = np.random.default_rng(0)
    draws = rng.random((6, N_ROWS))
    frame = pd.DataFrame(
        {
            "normal": rng.normal(2000.0, 3.0, N_ROWS),
            "skewed": rng.lognormal(size=N_ROWS),
            "rare": 1.0 * (draws[0] < 0.001),
            "amounts": rng.exponential(size=N_ROWS) * (draws[1] < 0.03),
            "hours": np.where(draws[2] < 0.95, 40.0, rng.uniform(10.0, 60.0, N_ROWS)),
            "counts": rng.poisson(0.05, N_ROWS),
            "with_gaps": np.where(draws[3] < 0.3, np.nan, draws[4] < 0.01),
        }
    )
    filled = frame.fillna(frame.mean())
    x = np.c_[filled / filled.std(ddof=0), frame.with_gaps.isna()]
    frame["y"] = ((x - x.mean(axis=0)).sum(axis=1) + rng.logistic(size=N_ROWS) > 0) * 1
    fitted(frame, tmp_path, {"kind": "logistic", "l2": L2}, test_fraction=0.0)
    wanted = LogisticRegression(C=1 / (L2 * N_ROWS), solver="newton-cholesky", tol=1e-10).fit(x, frame.y)
    found = load_model(tmp_path / "run").predict_proba(frame.drop(columns="y"))
    assert found == pytest.approx(wanted.predict_proba(x), abs=1e-4)


def test_regression_keeps_the_standard_deviation_beside_an_extreme_value(tmp_path):
    rng = np.random.default_rng(0)
    x = np.r_[-9999.0, rng.normal(40.0, 6.0, 199)][:, None]
    frame = pd.DataFrame({"x": x[:, 0], "y": x[:, 0] + rng.normal(size=200)})
    fitted(frame, tmp_path, {"kind": "least_squares", "l2": L2}, test_fraction=0.0)
    wanted = Ridge(L2 * 200).fit(x / x.std(), frame.y).predict(x / x.std())
    assert load_model(tmp_path / "run").predict(frame[["x"]]) == pytest.approx(wanted, rel=1e-5)


@pytest.mark.parametrize("refit", [False, True])
def test_scale_does_not_depend_on_the_shards(tmp_path, refit):
    rng = np.random.default_rng(0)
    frame = pd.DataFrame({"x": (x := rng.lognormal(0.0, 3.0, N_ROWS)), "y": (x > rng.exponential(size=N_ROWS)) * 1})
    model = {"kind": "logistic", "l2": L2, "refit": refit}
    first, *others = (
        fitted(frame, tmp_path, model, shards=n_shards, partition=kind).x
        for n_shards, kind in [(1, "in_order"), (5, "in_order"), (3, "iid"), (4, "by_label")]
    )
    assert np.array(others) == pytest.approx(np.array([first] * 3), rel=1e-5)
