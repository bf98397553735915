"""`PCA` and `StandardScaler` beside scikit-learn's exact solvers."""

import copy
import tracemalloc

import numpy as np
import pandas as pd
import pytest
import scipy.sparse as sp
from sklearn import decomposition, preprocessing

from goco_mpi import PCA, StandardScaler
from goco_mpi.compute import threads
from goco_mpi.estimators import row_covariance
from goco_mpi.mpi.process import launcher


def rows(n, d):
    rng = np.random.default_rng(0)
    x = rng.standard_normal((n, d)) * (rng.random((n, d)) < 0.4) / np.arange(1, d + 1) ** 0.5
    x[:, 1] += 1e3
    return x


def stored_twice(x):
    x = sp.csr_array(x)
    return sp.csr_array((np.repeat(x.data / 2, 2), np.repeat(x.indices, 2), 2 * x.indptr), x.shape)


def check_attributes(found, wanted):
    for name, value in vars(wanted).items():
        if name.endswith("_"):
            np.testing.assert_allclose(getattr(found, name), value, rtol=1e-7, atol=1e-7, err_msg=name)


@pytest.mark.parametrize("form", [np.asfortranarray, stored_twice])
@pytest.mark.parametrize(("d", "n_components"), [(8, 8), (8, "mle"), (8, 0.7), (1030, 3), (1030, 0.7)])
def test_components_are_those_of_a_full_decomposition(monkeypatch, form, d, n_components):
    x, whiten = rows(120, d), n_components == 0.7
    if d > 1000:
        monkeypatch.delattr(row_covariance, "gram")
    found = PCA(n_components, whiten=whiten).fit(form(x))
    wanted = decomposition.PCA(n_components, whiten=whiten, svd_solver="full").fit(x)
    check_attributes(found, wanted)
    scores = wanted.transform(x)
    np.testing.assert_allclose(found.transform(form(x)), scores, atol=1e-6)
    np.testing.assert_allclose(found.inverse_transform(scores), wanted.inverse_transform(scores), atol=1e-6)
    np.testing.assert_allclose(found.score_samples(form(x)), wanted.score_samples(x), rtol=1e-6, atol=1e-4)


@pytest.mark.parametrize("size", [1e-5, 1e-12, 1e10])
def test_whitening_does_not_depend_on_the_unit(size):
    scores = PCA(whiten=True).fit_transform((size * rows(200, 4)).astype(np.float32))
    assert scores.dtype == np.float32
    np.testing.assert_allclose(scores.std(axis=0, ddof=1), 1.0, rtol=1e-4)


def test_small_components_stay_exact_beside_a_timestamp():
    x = rows(200, 40)
    x[:, 20] = 1.7e12 + 1e9 * x[:, 20]
    np.testing.assert_allclose(np.cov(PCA(whiten=True).fit_transform(x).T), np.eye(40), atol=1e-6)


def test_a_pickle_without_noise_variance_gets_it():
    model = PCA(2).fit(rows(50, 6))
    wanted = vars(model).pop("noise_variance_")
    assert copy.copy(model).noise_variance_ == pytest.approx(wanted)


def test_components_of_a_file_leave_out_its_target(tmp_path):
    table = pd.DataFrame(rows(50, 3), columns=list("abc"))
    table.assign(kind=["x", "y"] * 25).to_csv(tmp_path / "rows.csv", index=False)
    found = PCA(2).fit(tmp_path / "rows.csv", "kind").transform(table)
    np.testing.assert_allclose(found, decomposition.PCA(2).fit_transform(table), atol=1e-6)
    table.to_csv(tmp_path / "plain.csv", index=False)
    np.save(tmp_path / "plain.npy", table)
    for name in ("plain.csv", "plain.npy"):
        np.testing.assert_allclose(PCA(2).fit(tmp_path / name).explained_variance_, found.var(axis=0, ddof=1))


def test_threads_change_no_bit_and_copy_no_rows(monkeypatch):
    x, found = np.tile(rows(1000, 50), (100, 1)), set()
    monkeypatch.setattr(threads, "_n_threads", 1)
    for n_threads in (1, 2):
        monkeypatch.setattr(launcher, "rank_threads", lambda n=n_threads: n)
        tracemalloc.start()
        found.add(PCA(3).fit(x).components_.tobytes())
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        assert peak < 0.2 * x.nbytes
    assert len(found) == 1


@pytest.mark.parametrize("form", [np.asarray, stored_twice])
@pytest.mark.parametrize("gap", [0.0, np.nan])
def test_the_scaler_takes_weights_gaps_offsets_and_batches(form, gap):
    x, weights = rows(60, 5) + np.array([0, 1e7, 0, 0, 0]), np.arange(60) % 3 / 2
    x[:, 2], x[::7, :2], x[:20, 3] = 0.1, x[::7, :2] + gap, gap
    wanted = preprocessing.StandardScaler(with_mean=False).fit(x, sample_weight=weights)
    found = StandardScaler(with_mean=False)
    check_attributes(found.fit(form(x), sample_weight=weights), wanted)
    found.fit(form(x[:20]), sample_weight=weights[:20])
    check_attributes(found.partial_fit(form(x[20:]), sample_weight=weights[20:]), wanted)
