"""Arrays that name their byte order, have the other one, or are not aligned, give the results of plain arrays."""

import sys

import numpy as np
import pytest
import scipy.sparse as sp
from sklearn.base import clone

from goco_mpi import PCA, Lasso, LogisticRegression, PoissonRegressor, Ridge, StandardScaler, minimize


def named(array):
    return array.view(array.dtype.newbyteorder("<" if sys.byteorder == "little" else ">"))


def swapped(array):
    return array.astype(array.dtype.newbyteorder())


def unaligned(array):
    return np.frombuffer(b"\0" + array.tobytes(), array.dtype, offset=1).reshape(array.shape)


def changed(x, change):
    if not sp.issparse(x):
        return change(x)
    x = x.copy()  # scipy's constructor would convert some of the parts
    x.data, x.indices, x.indptr = change(x.data), change(x.indices), change(x.indptr)
    return x


def results(model, x, y, weights):
    model = clone(model)
    model.fit(x, y) if isinstance(model, PCA) else model.fit(x, y, sample_weight=weights)
    found = next(getattr(model, name) for name in ("predict_proba", "predict", "transform") if hasattr(model, name))(x)
    return found.toarray() if sp.issparse(found) else found


CHANGES = pytest.mark.parametrize("change", [named, swapped, unaligned])


@CHANGES
@pytest.mark.parametrize("dtype", [np.float64, np.float32])
@pytest.mark.parametrize("layout", [np.asarray, sp.csr_array])
def test_fit_and_predictions_equal_those_of_plain_arrays(change, layout, dtype):
    rng = np.random.default_rng(0)
    dense, weights = rng.normal(size=(200, 5)), rng.uniform(0.5, 2.0, 200)
    classes = rng.integers(3, size=200).astype(float)
    models = LogisticRegression(), Ridge(), Lasso(0.01), PoissonRegressor(), PCA(2), StandardScaler(with_mean=False)
    x, tolerance = layout(dense, dtype=dtype), 1e-9 if dtype == np.float64 else 1e-5
    for model, y in [*((model, classes) for model in models), (LogisticRegression(), classes % 2)]:
        found = results(model, changed(x, change), change(y), change(weights))
        np.testing.assert_allclose(found, results(model, x, y, weights), atol=tolerance, err_msg=repr((model, x)))


@CHANGES
def test_minimize_takes_any_start_and_shards(change):
    class Distance:
        def loss(self, x, shard):
            return 0.5 * np.sum((x - shard) ** 2)

        def gradient(self, x, shard, out):
            np.subtract(x, shard, out=out)

    shards = [change(np.arange(40.0)), change(np.zeros(40))]
    np.testing.assert_allclose(minimize(Distance(), change(np.ones(40)), shards=shards).x, np.arange(40) / 2, atol=1e-6)
