"""With ``standardize``, the penalty is that of features with the deviation 1, whether they are dense or sparse."""

import json

import numpy as np
import pandas as pd
import pytest
import scipy.sparse as sp
from claim_tables import simulated
from sklearn import linear_model
from sklearn.datasets import dump_svmlight_file
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

from goco_mpi import Lasso, Ridge, load_model
from goco_mpi.cli.main import main

RNG = np.random.default_rng(0)
X = pd.DataFrame(
    {
        "year": RNG.integers(2015, 2025, 300),
        "floor": RNG.integers(9, size=300),
        "shop": RNG.choice(list("ABCDEFGH"), 300),
    }
)
Y = 2.0 * (X.year - 2020) + X.floor + 3.0 * (X.shop == "B") + RNG.normal(size=300)
ENCODED, KEYS = pd.get_dummies(X, dtype=float).to_numpy(), {"test_fraction": 0.0, "standardize": True}
ORACLE = make_pipeline(StandardScaler(), linear_model.Lasso(0.05, tol=1e-13, max_iter=10_000)).fit(ENCODED, Y)
LASSO = {"kind": "least_squares", "l1": 0.05}


def test_a_sparse_table_and_its_store_equal_a_pipeline(tmp_path):
    run, _ = simulated(tmp_path, X.assign(target=Y), KEYS, LASSO)
    np.testing.assert_allclose(load_model(run).predict(X), ORACLE.predict(ENCODED), atol=1e-6)
    assert main(["shard", str(tmp_path / "t.csv"), str(tmp_path / "store"), "--shards=3", "--test-fraction=0"]) == 0
    run, _ = simulated(tmp_path, None, KEYS | {"source": str(tmp_path / "store")}, LASSO)
    np.testing.assert_allclose(load_model(run).predict(X), ORACLE.predict(ENCODED), atol=1e-6)


def test_gradient_steps_stay_long_beside_a_year(tmp_path):
    model = {"kind": "least_squares", "l2": 0.1}
    run, _ = simulated(tmp_path, X.assign(target=Y), KEYS, model, method={"kind": "allreduce"}, rounds=1000)
    expected = make_pipeline(StandardScaler(), linear_model.Ridge(30.0)).fit(ENCODED, Y).predict(ENCODED)
    np.testing.assert_allclose(load_model(run).predict(X), expected, atol=1e-3)


def test_a_year_in_a_sparse_file_gets_its_deviation(tmp_path):
    dump_svmlight_file(ENCODED, Y, path := str(tmp_path / "t.svm"))
    _, outcome = simulated(tmp_path, None, KEYS | {"source": path}, LASSO)
    expected = np.append(X.year.std(ddof=0), np.sqrt((ENCODED[:, 1:] ** 2).mean(axis=0)))
    np.testing.assert_allclose(outcome.preparation.scale, expected)


@pytest.mark.parametrize("given", ["frame", "array", "sparse", "keys"])
def test_fit_standardizes_and_keeps_the_units_of_the_data(tmp_path, given):
    X.assign(target=Y).to_csv(path := tmp_path / "t.csv", index=False)
    if given == "keys":
        model = Lasso(0.05).fit({"source": path, "standardize": True})
    else:
        model = Lasso(0.05, standardize=True).fit({"frame": X, "array": ENCODED}.get(given, sp.csr_array(ENCODED)), Y)
    np.testing.assert_allclose(model.coef_, ORACLE[1].coef_ / ORACLE[0].scale_, atol=1e-7)


def test_an_older_directory_does_not_continue_with_scaling(tmp_path):
    Ridge(out=tmp_path).fit(ENCODED, Y)
    record = json.loads((tmp_path / "fit.json").read_text())
    del record["parameters"]["standardize"]
    (tmp_path / "fit.json").write_text(json.dumps(record))
    with pytest.raises(ValueError, match="standardize = False instead of standardize = True"):
        Ridge(out=tmp_path, standardize=True).fit(ENCODED, Y)
