"""Losses and penalties, from the experiment to the predictions."""

from pathlib import Path

import numpy as np
import pytest
from experiment_tables import plain_config
from scipy.optimize import least_squares
from sklearn import linear_model
from sklearn.base import clone

import goco_mpi
from goco_mpi import load_model
from goco_mpi.errors import InputError
from goco_mpi.linear import objectives
from goco_mpi.record.run_directory import write_run
from goco_mpi.simulate.simulated_rounds import simulate_experiment

RNG = np.random.default_rng(0)
X = RNG.standard_normal((300, 4))
Y = 1.0 + RNG.poisson(np.exp(4.0 + X @ [0.4, -0.3, 0.0, 0.1]))
EXACT = {"alpha": 0.0, "solver": "newton-cholesky", "tol": 1e-10}


def trained(directory, model, y=Y, **tables):
    np.savetxt(directory / "rows.csv", np.column_stack([X, y]), delimiter=",", header="a,b,c,d,y", comments="")
    data = {"source": str(directory / "rows.csv"), "target": "y", "test_fraction": 0.0, "standardize": False}
    config = plain_config({"data": data, "model": model, **tables})
    write_run(directory / "run", config, {"n_ranks": 3}, simulate_experiment(config, 3), force=False)
    return load_model(directory / "run")


@pytest.mark.filterwarnings("ignore:X does not have valid feature names")
@pytest.mark.parametrize(
    ("model", "expected"),
    [
        ({"kind": "poisson"}, linear_model.PoissonRegressor(**EXACT)),
        ({"kind": "gamma"}, linear_model.GammaRegressor(**EXACT)),
        ({"kind": "tweedie", "power": 1.2}, linear_model.TweedieRegressor(power=1.2, **EXACT)),
        ({"kind": "least_squares", "l1": 2.0, "l2": 2.0}, linear_model.ElasticNet(4.0, tol=1e-12)),
        ({"kind": "least_squares", "positive": True}, linear_model.LinearRegression(positive=True)),
    ],
)
def test_an_experiment_predicts_as_scikit_learn(tmp_path, model, expected):
    found = trained(tmp_path, model)
    np.testing.assert_allclose(found.predict(X), expected.fit(X, Y).predict(X), rtol=1e-6)
    np.testing.assert_array_equal(found.coef_ == 0, expected.coef_ == 0)


def test_negative_counts_are_refused(tmp_path):
    with pytest.raises(InputError, match=r"'poisson' must be at least 0\. Got -1"):
        trained(tmp_path, {"kind": "poisson"}, np.append(Y[1:], -1.0))


def test_the_loss_of_the_manual_needs_only_its_entry(tmp_path, monkeypatch):
    page, names = (Path(__file__).parents[2] / "docs" / "adding-a-loss.md").read_text(), {}
    exec(page.split("```python")[1].split("```")[0], names)
    monkeypatch.setitem(objectives._CLASSES, "gamma", names["SmoothHuber"])  # the schema has its names at import
    expected = least_squares(lambda w: X @ w[:-1] + w[-1] - Y, np.zeros(5), loss="soft_l1", ftol=1e-14, xtol=1e-14)
    np.testing.assert_allclose(trained(tmp_path, {"kind": "gamma"}).coef_, expected.x[:-1], atol=1e-4)


@pytest.mark.parametrize("name", ["PoissonRegressor", "GammaRegressor", "TweedieRegressor"])
def test_exported_model_keeps_its_l1_ratio(name):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(300, 6))
    y = rng.gamma(5.0, np.exp(0.5 * x[:, 0]) / 5.0)
    model = getattr(goco_mpi, name)(alpha=0.15, l1_ratio=1.0).fit(x, y)
    assert clone(model.to_sklearn()).fit(x, y).coef_ == pytest.approx(model.coef_, abs=5e-3)
