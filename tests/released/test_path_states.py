"""The stored states of paths go on to a good penalty, and to scikit-learn's model for it."""

from pathlib import Path

import numpy as np
import pytest
from released_files import assert_similar_outputs, unpack
from resumed_runs import resumed_in
from sklearn.datasets import load_diabetes
from sklearn.linear_model import LassoCV, Ridge, RidgeCV
from sklearn.preprocessing import scale

import goco_mpi
from goco_mpi import load_model, train
from goco_mpi.linear.paths.folds import SpreadFolds
from goco_mpi.record import fit_directory
from goco_mpi.record.run_directory import read_run

ALPHAS = [1.0, 0.3, 0.03, 0.003]
PATH = {
    "data": {"source": "diabetes", "test_fraction": 0.0},
    "model": {"kind": "least_squares"},
    "path": {"penalty": "l1", "values": ALPHAS, "folds": 2},
}
SEARCH = {"data": PATH["data"], "model": {"kind": "least_squares", "search": True}}
REFIT = {"edition": 3, "data": {"source": "diabetes"}, "model": SEARCH["model"]}
WITH_BINS = {
    "edition": 3,
    "data": {"source": "t.csv", "target": "y", "time": "day", "bins": {"day": 8}, "pairs": [["day", "shop"]]},
    "model": {"kind": "least_squares", "search": True},
}


@pytest.fixture(autouse=True)
def among_the_files(archive, tmp_path, monkeypatch):
    unpack(Path(__file__).with_name(f"files-{archive}.tar.xz"), tmp_path)
    monkeypatch.chdir(tmp_path)


def assert_good_ridge(out, x, inputs, y, chosen):
    """Check that a penalty is within 1 % of the best leave-one-out error, and that the model has it."""
    best, own = (-RidgeCV(alphas).fit(inputs, y).best_score_ for alphas in (np.logspace(-4, 4), [chosen * len(y)]))
    assert own < 1.01 * best
    expected = Ridge(chosen * len(y)).fit(inputs, y).predict(inputs)
    np.testing.assert_allclose(load_model(out).predict(x), expected, rtol=1e-6)


@pytest.mark.filterwarnings("ignore:The best alpha")
@pytest.mark.parametrize("archive", ["path-1", "path-2"])
def test_stored_paths_go_on_to_their_results():
    x, y = load_diabetes(return_X_y=True)
    folds = SpreadFolds(2).shuffled(len(y))  # a path that had not chosen begins again, with the folds of today
    spread = [tuple(map(np.flatnonzero, folds.counts(fold, range(len(y))))) for fold in range(2)]
    of_fit, of_run = (LassoCV(alphas=ALPHAS, cv=cv, tol=1e-12, max_iter=10**5).fit(x, y) for cv in (2, spread))

    assert fit_directory.read(Path("fit")).path["scored"] == 6
    model = goco_mpi.LassoCV(alphas=ALPHAS, cv=2, out="fit").fit(x, y)
    np.testing.assert_allclose(model.mse_path_, of_fit.mse_path_, rtol=1e-6)
    np.testing.assert_allclose(model.coef_, of_fit.coef_, atol=1e-5)

    result = train(PATH, out="run", resume=True)
    assert resumed_in("run") > 0
    np.testing.assert_allclose(2.0 * np.squeeze(result.path["losses"]).T, of_run.mse_path_, rtol=1e-6)
    np.testing.assert_allclose(result.x[:-1], of_run.coef_, atol=1e-4)


@pytest.mark.parametrize("archive", ["search-1"])
def test_stored_search_goes_on_to_its_result():
    result, (x, y) = train(SEARCH, out="run", resume=True), load_diabetes(return_X_y=True)
    assert resumed_in("run") > 0
    assert_good_ridge("run", x, x, y, result.path["chosen"])


@pytest.mark.parametrize("archive", ["edition-3"])
@pytest.mark.parametrize("name", ["searching", "refitting", "finished"])
def test_stored_refit_goes_on_to_its_result(name):
    stored, (x, y) = read_run(Path("finished")).run["result"], load_diabetes(return_X_y=True)
    result = train(REFIT, out=name, resume=True)
    assert (resumed_in(name) > 0) == (name != "finished")
    if name != "searching":  # a choice and its score carry over
        assert result.path["chosen"] == stored["path"]["chosen"]
        assert result.test_score == pytest.approx(stored["test_score"])
    assert_good_ridge(name, x, scale(x), y, result.path["chosen"])


@pytest.mark.parametrize("archive", ["solver-5", "solver-6"])
def test_stored_search_with_bins_goes_on_to_its_result():
    assert train(WITH_BINS, out="stopped", resume=True).success
    assert resumed_in("stopped") > 0
    assert_similar_outputs("stopped", "finished", "t.csv")
