"""Wide tables are stored without their ones, and give the same models."""

import subprocess
import sys

import numpy as np
import pandas as pd
import pytest
import scipy.sparse as sp
import sklearn.linear_model
from experiment_tables import plain_config
from sklearn.preprocessing import OneHotEncoder

from goco_mpi.compute import kernels
from goco_mpi.data.problem import load_problem
from goco_mpi.data.tables import arrays
from goco_mpi.linear import checksums
from goco_mpi.linear.objectives import WeightedRows, matrix
from goco_mpi.linear.objectives.categorical import CategoricalRows, Layout
from goco_mpi.simulate.simulated_rounds import simulate_experiment

N = 900
RNG = np.random.default_rng(0)
TABLE = pd.DataFrame(
    {
        "a": np.where(RNG.random(N) < 0.3, np.nan, RNG.integers(0, 3, N)),
        "b": RNG.normal(size=N).round(2),
        "c": [f"c{k:03}" for k in RNG.integers(80, size=N)],
        "d": RNG.choice(list("uvw"), N),
    }
)
SCORE = TABLE.b + (TABLE.d == "u") - TABLE.a.isna() + RNG.logistic(size=N)
ONES = OneHotEncoder(sparse_output=False).fit_transform(TABLE[["c", "d"]])
FEATURES = np.column_stack([TABLE.a.fillna(TABLE.a.mean()), TABLE.b, TABLE.a.isna(), ONES])


@pytest.mark.variants("all")
@pytest.mark.parametrize("is_compiled", [True, False])
@pytest.mark.parametrize(("dtype", "position_type"), [("f8", "u2"), ("f8", "i4"), ("f4", "u2"), ("f4", "i4")])
def test_compact_rows_expand_to_their_features(monkeypatch, dtype, position_type, is_compiled):
    if not is_compiled:
        monkeypatch.setattr(kernels, "compiled", None)
    layout = Layout(np.array([TABLE.a.mean(), 0.0]), np.zeros(1, np.int32), np.array([3, 83, 86], np.int32), True)
    positions = np.column_stack([pd.factorize(TABLE[name], sort=True)[0] for name in "cd"]).astype(position_type)
    rows = CategoricalRows(layout, TABLE[["a", "b"]].to_numpy(dtype), positions)
    expected = np.column_stack([FEATURES, np.ones(N)]).astype(dtype)
    for index in slice(None), slice(5, 5), np.array([7, 2, 7]), (slice(3, 40), np.array([0, 2, 86])):
        np.testing.assert_array_equal(rows[index].toarray(), expected[index])
    assert rows.nnz == rows[:].nnz == np.count_nonzero(expected)


def test_a_category_outside_its_column_is_refused():
    layout = Layout(np.empty(0), np.empty(0, np.int32), np.array([0, 2], np.int32))
    with pytest.raises(ValueError, match="outside its column"):
        CategoricalRows(layout, np.empty((1, 0)), np.array([[2]], np.int32)).tocsr()


def test_the_checksum_sees_numbers_and_categories():
    layout = Layout(np.zeros(1), np.empty(0, np.int32), np.array([1, 3], np.int32))
    rows = [CategoricalRows(layout, np.array([[x]]), np.array([[k]], "u2")) for x, k in [(1.0, 0), (2.0, 0), (1.0, 1)]]
    assert len({checksums.of_rows(WeightedRows(x, np.ones(1), np.ones(1))) for x in rows}) == 3


@pytest.mark.variants("all")
@pytest.mark.parametrize("is_compiled", [True, False])
def test_narrow_tables_keep_the_checksum_of_csr_rows(monkeypatch, is_compiled):
    if not is_compiled:
        monkeypatch.setattr(kernels, "compiled", None)
    for width in 2048, 16383, 16384:  # 0.3.0 kept CSR rows below the last one
        layout = Layout(np.array([4.0]), np.zeros(1, np.int32), np.array([2, width], np.int32), True)
        rows = CategoricalRows(layout, np.array([[np.nan], [0.0]]), np.array([[5], [0]], "u2"))
        csr = sp.csr_array(([4.0, 1, 1, 1, 1, 1], [0, 1, 7, width, 2, width], [0, 4, 6]))
        found, of_csr = (checksums.of_rows(WeightedRows(x, np.ones(2), np.ones(2)), True) for x in (rows, csr))
        assert (found == of_csr) == (width < 16384)


MODELS = {
    "logistic": ({"kind": "logistic"}, SCORE > 0, {}),
    "softmax": ({"kind": "softmax"}, np.digitize(SCORE, [-1, 1]), {}),
    "poisson": ({"kind": "poisson"}, np.abs(SCORE).round(), {}),
    "lasso": ({"kind": "least_squares", "l1": 0.004}, SCORE, {}),
    "far from zero": ({"kind": "least_squares"}, SCORE, {"b": TABLE.b + 1e7}),
}


def reference(name, n_rows):
    linear = sklearn.linear_model
    if name in ("logistic", "softmax"):
        return linear.LogisticRegression(C=100 / n_rows, tol=1e-10, max_iter=10_000)
    if name == "lasso":
        return linear.ElasticNet(0.014, l1_ratio=0.004 / 0.014, tol=1e-12)
    return linear.PoissonRegressor(alpha=0.01, tol=1e-10) if name == "poisson" else linear.Ridge(0.01 * n_rows)


@pytest.mark.variants(5)
@pytest.mark.parametrize("passes", ["tiles", "blocks", "numpy"])
@pytest.mark.parametrize("name", MODELS)
def test_compact_rows_give_the_model_of_scikit_learn(tmp_path, monkeypatch, name, passes):
    monkeypatch.setattr("goco_mpi.data.row_size.ALWAYS_TILED_COLUMNS", 1)
    monkeypatch.setattr(matrix, "ALWAYS_TILED_COLUMNS", 1 if passes == "tiles" else 10**6)
    if passes == "numpy":
        monkeypatch.setattr(kernels, "compiled", None)
    model, targets, changes = MODELS[name]
    TABLE.assign(target=targets, **changes).to_csv(path := tmp_path / "t.csv", index=False)
    data = {"source": str(path), "test_fraction": 0.0}
    config = plain_config({"data": data, "model": {"l2": 0.01, **model}})
    assert isinstance(load_problem(config).train.features, CategoricalRows)
    found = simulate_experiment(config, 2).params.reshape(FEATURES.shape[1] + 1, -1)[:-1].T
    np.testing.assert_allclose(found, np.atleast_2d(reference(name, N).fit(FEATURES, targets).coef_), atol=1e-4)


def test_equal_columns_get_equal_sums_with_an_l1_penalty(tmp_path, monkeypatch):
    monkeypatch.setattr("goco_mpi.data.row_size.ALWAYS_TILED_COLUMNS", 1)
    monkeypatch.setattr(matrix, "ALWAYS_TILED_COLUMNS", 1)
    TABLE.assign(b=1 * (TABLE.d == "w"), target=SCORE).to_csv(path := tmp_path / "t.csv", index=False)
    model = {"kind": "least_squares", "l1": 0.004}
    rows = load_problem(plain_config({"data": {"source": str(path)}, "model": model})).train
    (sums,) = rows.matrix.pull_back(np.random.default_rng(0).normal(size=(rows.n_rows, 5)))
    np.testing.assert_array_equal(sums[1], sums[-2])


@pytest.mark.medium
def test_a_run_on_a_wide_table_imports_no_scipy(tmp_path):
    table = pd.concat([TABLE.assign(target=SCORE > 0)] * 10)
    table.assign(e=[f"e{k % 3001}" for k in range(10 * N)]).to_csv(tmp_path / "t.csv", index=False)
    keys = {"data": {"source": "t.csv"}}
    program = f"import sys, goco_mpi; goco_mpi.train({keys}, out='run'); assert 'scipy' not in sys.modules"
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, check=True, timeout=100)


@pytest.mark.parametrize(("method", "options"), [("lbfgs", ["csr_rows"]), ("goco", [])])
def test_other_experiments_keep_csr_rows(tmp_path, monkeypatch, method, options):
    monkeypatch.setattr("goco_mpi.data.row_size.ALWAYS_TILED_COLUMNS", 1)
    TABLE.assign(target=SCORE > 0).to_csv(path := tmp_path / "t.csv", index=False)
    config = plain_config({"data": {"source": str(path), "reader_options": options}, "method": {"kind": method}})
    assert load_problem(config).train.features.format == "csr"


@pytest.mark.variants("all")
@pytest.mark.parametrize("is_compiled", [True, False])
def test_words_are_found_as_in_a_dictionary(monkeypatch, is_compiled):
    if not is_compiled:
        monkeypatch.setattr(arrays, "compiled", None)
    words = ["", "ä", "a\0", "a", *(str(k) for k in range(0, 4000, 3))]
    asked, places = ["b", "a\0\0", *words[::-1], *map(str, range(500))], {word: k for k, word in enumerate(words)}
    found = arrays.WordIndex(arrays.texts(words)).find(arrays.texts(["unused", *asked])[1:])
    assert found.tolist() == [places.get(word, -1) for word in asked]
