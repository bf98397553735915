"""The stored states of paths go on to the choice and the model of scikit-learn."""

from unittest import mock

import numpy as np
import pytest
from released_files import unpack
from resumed_runs import resumed_in
from sklearn.datasets import load_diabetes
from sklearn.linear_model import LassoCV, Ridge, RidgeCV
from sklearn.preprocessing import scale
from write_path_states import (
    ALPHAS,
    ARCHIVE,
    EXPERIMENT,
    REFIT,
    REFIT_ARCHIVE,
    REFIT_ROUNDS,
    ROUNDS,
    SEARCH,
    SEARCH_ARCHIVE,
    SEARCH_ROUNDS,
    fit,
)
from write_scored_folds import EXPERIMENT as WITH_BINS

from goco_mpi import load_model, train
from goco_mpi.linear import scored_model
from goco_mpi.linear.paths.folds import SpreadFolds
from goco_mpi.record import fit_directory
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.replay_run import replay


@pytest.mark.filterwarnings("ignore:The best alpha")
@pytest.mark.parametrize("rules", [1, 2])
def test_stored_paths_go_on_to_their_results(tmp_path, rules):
    unpack(ARCHIVE.with_name(f"files-path-{rules}.tar.xz"), tmp_path)
    x, y = load_diabetes(return_X_y=True)
    spread = [tuple(map(np.flatnonzero, SpreadFolds(2).counts(fold, range(len(y))))) for fold in range(2)]
    of_fit, of_run = (LassoCV(alphas=ALPHAS, cv=cv, tol=1e-12, max_iter=10**5).fit(x, y) for cv in (2, spread))

    assert fit_directory.read(tmp_path / "fit").path["scored"] == 6
    model = fit(tmp_path / "fit")
    np.testing.assert_allclose(model.mse_path_, of_fit.mse_path_, rtol=1e-6)
    np.testing.assert_allclose(model.coef_, of_fit.coef_, atol=1e-5)

    result = train(EXPERIMENT, out=tmp_path / "run", resume=True)
    assert resumed_in(tmp_path / "run") == ROUNDS and result.path["rules"] == model.path_["rules"] == rules
    np.testing.assert_allclose(2.0 * np.squeeze(result.path["losses"]).T, of_run.mse_path_, rtol=1e-6)
    np.testing.assert_allclose(result.x[:-1], of_run.coef_, atol=1e-4)


def test_stored_search_goes_on_to_its_result(tmp_path):
    unpack(SEARCH_ARCHIVE, tmp_path)
    result, (x, y) = train(SEARCH, out=tmp_path / "run", resume=True), load_diabetes(return_X_y=True)
    split = tuple(map(np.flatnonzero, SpreadFolds(1).counts(0, range(len(y)))))
    best = RidgeCV(np.multiply(result.path["values"][0], len(split[0])), cv=[split]).fit(x, y).alpha_ / len(split[0])
    assert resumed_in(tmp_path / "run") == SEARCH_ROUNDS and result.path["chosen"] == pytest.approx(best)
    np.testing.assert_allclose(result.x[:-1], Ridge(best * len(y)).fit(x, y).coef_, atol=1e-4)


@pytest.mark.parametrize("name", [*REFIT_ROUNDS, "finished"])
def test_stored_refit_goes_on_to_its_result(tmp_path, name):
    unpack(REFIT_ARCHIVE, tmp_path)
    stored, (x, y) = read_run(tmp_path / "finished").run["result"], load_diabetes(return_X_y=True)
    result = train(REFIT, out=tmp_path / name, resume=True)
    assert (resumed_in(tmp_path / name) > 0) == (name != "finished")
    assert result.path["chosen"] == stored["path"]["chosen"] and result.test_score == pytest.approx(
        stored["test_score"]
    )
    model = Ridge(result.path["chosen"] * len(y)).fit(scale(x), y)
    np.testing.assert_allclose(load_model(tmp_path / name).predict(x), model.predict(scale(x)), rtol=1e-6)


@pytest.mark.parametrize("solver", [5, 6])
def test_stored_search_with_bins_replays_and_keeps_the_scores_of_its_folds(tmp_path, monkeypatch, solver):
    monkeypatch.chdir(tmp_path)
    unpack(ARCHIVE.with_name(f"files-solver-{solver}.tar.xz"), tmp_path)
    finished = read_run(tmp_path / "finished")
    with mock.patch.object(scored_model, "_rows_of_categories", wraps=scored_model._rows_of_categories) as counted:
        assert replay(finished).agrees and counted.called == (solver == 6)
    resumed, new = (train(WITH_BINS, out=out, resume=True).path["losses"] for out in ("stopped", "new"))
    assert resumed_in(tmp_path / "stopped") > 0 and replay(read_run(tmp_path / "stopped")).agrees
    stored = finished.run["result"]["path"]["losses"]
    np.testing.assert_allclose(resumed, stored, rtol=1e-3)
    assert (np.min(new) == pytest.approx(np.min(stored), rel=1e-3)) == (solver == 6)
