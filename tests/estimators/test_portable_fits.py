"""Another version of goco continues a fit from the portable part of its checkpoint."""

import warnings
from unittest import mock

import numpy as np
import pytest
from sklearn import linear_model

import goco_mpi
from goco_mpi.record import fit_directory

RNG = np.random.default_rng(0)
FEATURES = 3.0 + RNG.normal(size=(300, 6))
LABELS = FEATURES @ [1.0, -2.0, 1.0, 0.0, 0.0, 0.0] + RNG.normal(size=300) > 0.0


def stopped(model):
    with warnings.catch_warnings(action="ignore"):
        return model.fit(FEATURES, LABELS)


def continued(model):
    with mock.patch.object(goco_mpi, "__version__", "99"), mock.patch.object(fit_directory, "restore") as restore:
        model.fit(FEATURES, LABELS)
    restore.assert_not_called()
    return model


@pytest.mark.parametrize("l1_ratio", [0.0, 1.0])
def test_an_unfinished_fit_goes_on_at_its_parameters(tmp_path, l1_ratio):
    stopped(goco_mpi.LogisticRegression(l1_ratio=l1_ratio, max_iter=4, out=tmp_path))
    before = fit_directory.read(tmp_path).history
    model = continued(goco_mpi.LogisticRegression(l1_ratio=l1_ratio, out=tmp_path))
    history = fit_directory.read(tmp_path).history
    assert history[: len(before)] == before
    assert history[len(before)][3] <= before[-1][3] * (1.0 + 1e-12)
    oracle = linear_model.LogisticRegression(l1_ratio=l1_ratio, solver="saga", tol=1e-10, max_iter=100_000)
    np.testing.assert_allclose(model.coef_, oracle.fit(FEATURES - 3.0, LABELS).coef_, atol=1e-4)


@pytest.mark.filterwarnings("ignore::sklearn.exceptions.ConvergenceWarning")
@pytest.mark.parametrize("max_iter", [2, 1000])
def test_a_chosen_penalty_keeps_its_scores(tmp_path, max_iter):
    first = stopped(goco_mpi.LogisticRegressionCV(Cs=[0.1, 1.0, 10.0], cv=3, max_iter=max_iter, out=tmp_path))
    path = fit_directory.read(tmp_path).path
    with mock.patch("goco_mpi.linear.paths.search.fold_of") as fold_of:
        model = continued(goco_mpi.LogisticRegressionCV(Cs=[0.1, 1.0, 10.0], cv=3, out=tmp_path))
    fold_of.assert_not_called()
    assert fit_directory.read(tmp_path).path == path
    oracle = goco_mpi.LogisticRegression(C=float(np.ravel(first.C_)[0])).fit(FEATURES, LABELS)
    np.testing.assert_allclose(model.coef_, oracle.coef_, atol=1e-5)
