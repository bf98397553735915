"""A path finds its minimum in any units, or names the parameter that keeps it from there."""

import numpy as np
import pandas as pd
import pytest
from sklearn import clone, linear_model
from sklearn.datasets import load_diabetes
from sklearn.exceptions import ConvergenceWarning

import goco_mpi as goco
from goco_mpi.estimators.fit_run import FitRun

pytestmark = pytest.mark.variants(2)
RNG = np.random.default_rng(0)
Z, NOISE = RNG.normal(size=(200, 30)), RNG.normal(size=200)
Y = Z[:, 0] + 0.3 * NOISE
HIDDEN = {
    "small unit": np.c_[1e-9 * Z[:, 0], Z[:, 1:12]],
    "difference": np.c_[Z[:, 1] + 3e-5 * Z[:, 0], Z[:, 1:3]],
}
"""Features that only explain ``Y`` at a far weaker penalty than most columns need."""


@pytest.mark.parametrize("units", [(1e6, 1.0, 1.0), (1.0, 1e7, 1.0), (1e-5, 1e-3, 1e-6)])
def test_l2_path_gives_one_model_in_any_units(units):
    def predicted(column, target, weight):
        model = goco.PoissonRegressorCV(alphas=8, cv=2).fit(column * Z, target * y, np.full(len(y), weight))
        return model.predict(column * Z) / target

    y = np.exp(0.3 * Z[:, 0] + 0.5 * NOISE)
    np.testing.assert_allclose(predicted(*units), predicted(1.0, 1.0, 1.0), rtol=1e-5)


@pytest.mark.parametrize("ratio", [0.0, 1.0])
@pytest.mark.parametrize("name", HIDDEN)
def test_free_path_goes_on_behind_a_flat_end(name, ratio):
    x = HIDDEN[name]
    model = goco.ElasticNetCV(l1_ratio=ratio, alphas=10, eps=None, cv=2).fit(x, Y)
    assert model.score(x, Y) > linear_model.LinearRegression().fit(Z[:, :1], Y).score(Z[:, :1], Y) - 0.01
    assert model.mse_path_.shape == (10, 2)


@pytest.mark.parametrize(
    ("model", "x", "advice"),
    [
        (goco.LassoCV(alphas=5, cv=2), HIDDEN["small unit"], "weaker penalties with eps or alphas"),
        (goco.LogisticRegressionCV(Cs=3, cv=2), HIDDEN["small unit"], "weaker penalties with Cs"),
        (goco.RidgeCV([1.0, 2.0, 10.0], cv=2), 1e5 * Z, "stronger penalties with alphas"),
        (goco.RidgeCV([0.1, 10.0]), HIDDEN["small unit"], "weaker penalties with alphas"),
    ],
)
def test_fixed_path_with_a_flat_end_names_its_parameter(model, x, advice):
    with pytest.warns(ConvergenceWarning, match=f"beyond the end of the path.*{advice}"):
        model.fit(x, Y > 0.0)


@pytest.mark.variants("all")
@pytest.mark.parametrize("model", [goco.RidgeCV(), goco.RidgeCV(cv=2), goco.LassoCV(cv=2)], ids=repr)
def test_default_range_moves_to_a_column_in_small_units(model):
    x = HIDDEN["small unit"]
    assert model.fit(x, Y).score(x, Y) > linear_model.LinearRegression().fit(Z[:, :1], Y).score(Z[:, :1], Y) - 0.01


def test_default_range_moves_to_the_strong_penalty_of_wide_data():
    x = 10.0 * np.random.default_rng(0).normal(size=(100, 60))
    y = 0.05 * x[:, 0] + NOISE[:100]
    expected = linear_model.RidgeCV(np.geomspace(0.1, 1e8, 100)).fit(x, y).best_score_
    assert linear_model.RidgeCV().fit(x, y).best_score_ < 1.5 * expected
    assert goco.RidgeCV().fit(x, y).best_score_ == pytest.approx(expected, rel=0.02)


@pytest.mark.parametrize("cv", [None, 5])
def test_default_range_near_the_best_penalty_stays_without_a_warning(cv):
    x, y = load_diabetes(return_X_y=True)
    assert goco.RidgeCV(cv=cv).fit(x, y).alpha_ == linear_model.RidgeCV(cv=cv).fit(x, y).alpha_ == 0.1


@pytest.mark.medium
def test_path_resumes_within_probes_and_after_a_move(tmp_path, monkeypatch):
    def interrupted(run, *arguments):
        state = observe(run, *arguments)
        stage = run.scores.n_moves, run.scores.probes, len(run.scores.probed)
        if run.n_iterations and stage not in stages:
            stages.append(stage)
            run._save_checkpoint(0.0)
            raise KeyboardInterrupt
        return state

    model, observe, stages, x = goco.LassoCV(alphas=8, eps=None, cv=2), FitRun.observe, [], HIDDEN["small unit"]
    wanted = clone(model).fit(x, Y)
    monkeypatch.setattr(FitRun, "observe", interrupted)
    while not hasattr(model, "coef_"):
        try:
            model.set_params(out=tmp_path / "fit").fit(x, Y)
        except KeyboardInterrupt:
            assert len(stages) < 20
    assert {(0, 1), (1, 0)} <= {(n_moves, n_probed) for n_moves, _, n_probed in stages}
    assert model.path_ == wanted.path_ and model.coef_.tobytes() == wanted.coef_.tobytes()


def test_free_path_looks_between_distant_values():
    x, y = np.c_[Z[:80], 1e-9 * Z[80:160, :5]], Z[:80].sum(axis=1) + 5.0 * NOISE[:80]
    ours = goco.ElasticNetCV(l1_ratio=0.0, alphas=8, cv=2).fit(x, y)
    theirs = linear_model.RidgeCV(np.logspace(0, 3, 13), cv=2, scoring="neg_mean_squared_error").fit(x, y)
    assert ours.mse_path_.mean(axis=1).min() < -1.01 * theirs.best_score_


def test_free_path_follows_a_falling_loss():
    x = np.c_[Z[:, 1] + 1e-3 * Z[:, 0], Z[:, 1]]
    model = goco.ElasticNetCV(l1_ratio=0.0, alphas=20, cv=2).fit(x, Y)
    assert model.score(x, Y) > linear_model.LinearRegression().fit(x, Y).score(x, Y) - 0.01


def test_one_warning_does_not_advise_both_directions():
    frame = pd.DataFrame({"country": list("abcdef") * 20})
    with pytest.warns(ConvergenceWarning, match="Try weaker") as caught:
        goco.LogisticRegressionCV(Cs=[1e3, 1e4], cv=2).fit(frame, frame.country < "d")
    assert "stronger" not in str(caught[0].message)
