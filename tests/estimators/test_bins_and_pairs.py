"""Bins and pairs give the model that scikit-learn gives for the same columns from pandas."""

import io
import pickle
import re
import warnings
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from hypothesis import given
from hypothesis import strategies as st
from pair_tables import KEYS, by_pandas, sales, with_one_hot
from reader_groups import run_on_ranks
from sklearn import linear_model

import goco_mpi
from goco_mpi.cli.main import main
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.tables import bins, derived, frames

pytestmark = pytest.mark.filterwarnings("ignore:X has values that training has not seen")
EXPERIMENT = """
data.source = "t.csv"
data.target = "y"
data.test_fraction = 0
data.bins = {size = 5, age = [17, 64.5]}
data.pairs = [["shop", "color"], ["size", "shop"], ["color", "height"]]
model = {kind = "least_squares", l2 = 0.002}
"""


@pytest.fixture
def goco(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    sales().to_csv("t.csv", index=False)
    Path("e.toml").write_text(EXPERIMENT)

    def call(*words, code=0):
        found, (out, err) = main(words), capsys.readouterr()
        assert found == code, err
        return err if code else out

    return call


def new_rows():
    new = sales(300, seed=1).drop(columns="y")
    new.loc[:4, "shop"], new.loc[5:9, "size"], new.loc[10, "size"] = "new", np.nan, 1e9
    return new


def expected(model, new):
    """Return the predictions of scikit-learn for known combinations. New rows are cut at the edges of the model."""
    train, edges = sales(), {one.name: one.edges for one in model.encoding_.bins}
    known, rows = by_pandas(train), by_pandas(new, edges)
    found = with_one_hot(linear_model.Ridge(3.0)).fit(known, train.y).predict(rows)
    is_known = np.all([rows[name].isin(known[name]) for name in map(" & ".join, KEYS["pairs"])], axis=0)
    assert 0.8 < is_known.mean() < 0.9
    with warnings.catch_warnings(action="ignore"):  # test_new_values.py has the oracle of the other rows
        return np.where(is_known, found, model.predict(new))


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize("given_as", ["frame", "polars", "path", "keys"])
def test_a_fit_predicts_as_scikit_learn_and_as_its_export(goco, given_as, monkeypatch):
    import polars

    monkeypatch.setattr(frames, "BLOCK_ROWS", 100)
    monkeypatch.setattr(derived, "JOINED_BLOCKS", 4)
    x, y, new = sales().drop(columns="y"), sales().y, new_rows()
    arguments = {"frame": (x, y), "polars": (polars.from_pandas(x), y), "path": ("t.csv", "y")}
    model = goco_mpi.Ridge(3.0, **KEYS if given_as in arguments else {})
    model.fit(*arguments.get(given_as, ({"source": "t.csv", **KEYS}, "y")))
    with pytest.warns(UserWarning, match=r"\d+ in 'shop & color'"):
        np.testing.assert_allclose(model.predict(new), expected(model, new), atol=1e-8)
    exported = pickle.dumps(model.to_sklearn())
    assert b"goco_mpi" not in exported
    np.testing.assert_allclose(pickle.loads(exported).predict(new), expected(model, new), atol=1e-8)


@pytest.mark.variants("all")
@pytest.mark.parametrize("way", ["run", "store", "goco_exact"])
def test_commands_predict_as_scikit_learn(goco, way):
    (new := new_rows()).to_csv("new.csv", index=False)
    if way == "store":
        keys = [f"--set={line}" for line in EXPERIMENT.splitlines()[3:6]]
        goco("shard", "t.csv", "store", "--shards=4", "--target=y", *keys)
        Path("e.toml").write_text('data.source = "store"\n' + EXPERIMENT.splitlines()[-1])
    goco("run", "e.toml", *["--set=method.kind=goco_exact"] * (way == "goco_exact"))
    found = pd.read_csv(io.StringIO(goco("predict", "runs/e", "new.csv"))).prediction
    np.testing.assert_allclose(found, expected(goco_mpi.load_model("runs/e"), new), atol=1e-6)


def test_the_file_of_coefficients_names_bins_and_combinations(goco):
    goco("run", "e.toml")
    goco("report", "runs/e", "--coefficients=c.csv", "--raw", "--base=age=(17, 64.5]")
    rows = pd.read_csv("c.csv").set_index("name")
    assert [name for name in rows.index if name.startswith("age")] == [
        *("age=(-inf, 17]", "age=(17, 64.5]", "age=(64.5, inf)", "age is missing")
    ]
    assert rows.loc["shop & color=s1 & red", ["column", "value"]].tolist() == ["shop & color", "s1 & red"]
    assert "shop & color=s0 & red" not in rows.index and "shop & color=s1 & (missing)" in rows.index
    assert (rows.coefficient["age=(17, 64.5]"], rows.if_missing["age is missing"]) == (0, 1)
    assert rows.coefficient["shop & color=s1 & red"] > 0.3


def test_dates_and_booleans_have_readable_bins():
    frame = pd.DataFrame({"day": pd.to_datetime(["2024-01-31", "2024-02-01"] * 9), "new": [True] * 17 + [False]})
    names = goco_mpi.Ridge(pairs=[("day", "new")]).fit(frame, np.arange(18)).encoding_.feature_names()
    assert names[:4] == ["day=(-inf, 2024-01-31]", "day=(2024-01-31, inf)", "new=false", "new=true"]


def test_single_precision_moves_no_row_over_an_edge(goco):
    pd.DataFrame({"x": [0.33, 0.34] * 9, "y": [0, 1] * 9}).to_csv("t.csv", index=False)
    model = goco_mpi.LinearRegression().fit({"source": "t.csv", "bins": {"x": [0.33]}, "dtype": "float32"}, "y")
    np.testing.assert_allclose(model.predict(pd.read_csv("t.csv")[:2]), [0, 1], atol=1e-5)


@pytest.mark.variants("all")
@pytest.mark.filterwarnings("error:X has values")
@pytest.mark.parametrize("trained", ["float32", "float64"])
@pytest.mark.parametrize("keys", [{"bins": ["x"]}, {"bins": {"x": [0.1, 0.3, 0.7, 1.23e10]}}, {"pairs": [("x", "c")]}])
def test_float32_and_float64_get_the_same_bins(trained, keys):
    x, y = pd.DataFrame({"x": [0.1, 0.3, 0.7, 1.23e10, 2e10, np.nan], "c": "a"}), np.arange(6)
    model = goco_mpi.LinearRegression(**keys).fit(own := x.astype({"x": trained}), y)
    assert model.encoding_.bins[0].edges == (0.1, 0.3, 0.7, 1.23e10)
    for predict in model.predict, model.to_sklearn().predict:
        for new in x, x.astype({"x": "float32"}), x.astype({"x": "Float32"}), own.astype({"x": "float64"}):
            np.testing.assert_allclose(predict(new), y, atol=1e-6)


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("numbers", "edge"),
    [([1700000100, 1700000128], 1700000100), ([0.3, 0.3 + 1e-12], 0.3), (np.float32([0.4, 0.5]), 0.5 - 1e-9)],
)
def test_exact_numbers_just_above_an_edge_stay_above_it(numbers, edge):
    model = goco_mpi.LinearRegression(bins={"x": [edge]}).fit(x := pd.DataFrame({"x": numbers}), [0, 1])
    np.testing.assert_allclose([model.predict(x), model.to_sklearn().predict(x)], [[0, 1]] * 2, atol=1e-6)


def test_a_bin_without_rows_gets_its_nearest_neighbour(capsys):
    x = pd.DataFrame({"x": [15, 45, 15, 45], "c": [*"aabb"]})
    model = goco_mpi.LinearRegression(bins={"x": [10, 20, 30, 40, 50]}, pairs=[("x", "c")]).fit(x, [1, 2, 3, 9])
    assert "column 'x' in '(-inf, 10]', '(20, 30]', '(30, 40]', '(50, inf)'." in capsys.readouterr().err
    assert "x=(40, 50]" in model.encoding_.feature_names()
    new = pd.DataFrame({"x": [5, 15, 25, 35, 55], "c": "b"})
    with pytest.warns(UserWarning, match="seen: 4 in 'x'. A number in a bin without rows"):
        np.testing.assert_allclose([model.predict(new), model.to_sklearn().predict(new)], [[3, 3, 3, 9, 9]] * 2)


def test_the_file_of_coefficients_gives_empty_bins_their_neighbour(goco):
    goco_mpi.LinearRegression(bins={"x": [1, 2]}, out="fit").fit(pd.DataFrame({"x": [1, 2]}), [3, 7])
    goco("report", "fit", "--coefficients=c.csv", "--base=x=(1, 2]")
    np.testing.assert_allclose(pd.read_csv("c.csv").coefficient, [7, -4, 0, 0], atol=1e-6)


def test_a_bin_is_empty_only_if_no_rank_fills_it():
    x, keys = pd.DataFrame({"x": [0.5, 2.5]}), DataConfig(bins={"x": (1.0, 2.0, 3.0)})
    found = run_on_ranks(3, lambda ranks: frames.encoding_of(x[ranks.rank :][:1], ranks, keys=keys).bins[0].empty)
    assert found == [(1, 3)] * 3


def test_predictions_name_a_number_that_has_lost_its_slope(goco, capsys):
    x = pd.DataFrame({"year": [2020, 2022], "c": "a"})
    model = goco_mpi.LinearRegression(pairs=[("year", "c")], out="fit").fit(x, [1, 2])
    new = pd.DataFrame({"year": [2019, 2020, 2021, 2027], "c": "a", "y": [1, 1, 2, 2]})
    with pytest.warns(UserWarning, match=(said := "3 in 'year'. A number with few values has no slope")):
        np.testing.assert_allclose(model.predict(new), new.y)
    new.to_csv("new.csv", index=False)
    for command in ["predict"], ["score", "--set=data.target=y"]:
        assert main([*command, "fit", "new.csv"]) == 0
        assert said in capsys.readouterr().err


def test_a_notice_names_a_column_with_far_fewer_bins(capsys):
    x = pd.DataFrame({"rare": np.arange(-950, 50).clip(0) / 7, "few": np.arange(1000) % 3})
    goco_mpi.Ridge(bins=["rare", "few"]).fit(x, x.rare)
    assert re.findall(r"'(\w+)' gets only (\d+) of 16 bins", capsys.readouterr().err) == [("rare", "2")]


def test_too_many_edges_are_refused(goco, monkeypatch):
    monkeypatch.setattr(derived, "AUTO_CATEGORIES", 1)
    said = "bins must have at most 1 edges per column. Got 2 for 'age'"
    assert said in goco("run", "e.toml", code=2)
    for arguments in (sales(), sales().y), ("t.csv", "y"):
        with pytest.raises((ValueError, goco_mpi.InputError), match=said):
            goco_mpi.Ridge(**KEYS).fit(*arguments)


@pytest.mark.parametrize("limit", [3, 9])
def test_a_pair_with_too_many_combinations_is_hashed(goco, limit, capsys):
    model = goco_mpi.Ridge().fit({"source": "t.csv", "pairs": [["shop", "color"]], "max_categories": limit}, "y")
    assert "'shop & color' are hashed" in capsys.readouterr().err
    assert model.encoding_.feature_names()[-1] == f"shop & color#{limit - 1}"
    assert np.count_nonzero(model.coef_[-limit:]) > limit / 2
    np.testing.assert_allclose(model.to_sklearn().predict(new_rows()), model.predict(new_rows()), atol=1e-12)


@given(st.lists(st.floats(allow_nan=False, allow_infinity=False), min_size=1, max_size=60), st.randoms())
def test_edges_do_not_depend_on_the_order_and_the_parts_of_the_rows(numbers, random):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(bins, "MAX_VALUES", 6)
        numbers = 1.0 + np.array(numbers) % 3.0
        whole, shuffled = bins.ValueCounts.of(numbers), np.array(random.sample(list(numbers), len(numbers)))
        joined = bins.ValueCounts.joined([*map(bins.ValueCounts.of, np.array_split(shuffled, random.randint(1, 70)))])
    assert (joined.edges(4), joined.counts.tolist()) == (whole.edges(4), whole.counts.tolist())


@pytest.mark.parametrize(("centre", "scale"), [(0.0, 1.0), (1.7e9, 60.0), (-5.0, 1e-9)])
def test_many_values_get_bins_of_nearly_equal_size_on_any_ranks(centre, scale):
    frame = pd.DataFrame({"x": centre + scale * np.sort(np.random.default_rng(0).standard_normal(80_000))})
    keys, parts = DataConfig(bins=("x",)), np.split(np.arange(80_000), [0, 100, 50_000])
    found = run_on_ranks(4, lambda ranks: frames.encoding_of(frame.iloc[parts[ranks.rank]], ranks, keys=keys).bins)
    assert found == run_on_ranks(1, lambda ranks: frames.encoding_of(frame, ranks, keys=keys).bins) * 4
    np.testing.assert_allclose(np.bincount(found[0][0].positions(frame.x.to_numpy())), 5000, rtol=0.01)


@pytest.mark.medium
def test_check_and_init_count_the_features_and_the_memory_of_pairs(goco):
    rng = np.random.default_rng(0)
    frame = pd.DataFrame({name: [f"w{k}" for k in rng.integers(900, size=60_000)] for name in "ab"}).assign(y=0.5)
    frame.to_csv("t.csv", index=False)
    frame.assign(both=frame.a + frame.b).to_csv("both.csv", index=False)
    Path("e.toml").write_text(written := goco("init", "t.csv", "--target=y", '--set=data.pairs=[["a", "b"]]'))
    assert f"a & b ({len(frame.drop_duplicates())})" in written
    others = ["--set=data.pairs=[]"], ["--set=data.pairs=[]", "--set=data.source=both.csv"]
    pair, plain, column = (re.findall(r"\d+ (?:features|MiB)", goco("check", "e.toml", *own)) for own in ([], *others))
    assert pair == column and pair[1] != plain[1]


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("key", "said"),
    [
        ('pairs=[["shop", "colour"]]', "data.pairs = 'colour': data.source 't.csv' has no such column"),
        ('pairs=[["shop", "y"]]', "data.pairs must name features. Got the target, 'y'"),
        ('pairs=[["shop", "age", "size"]]', "data.pairs[0] must be a list of length 2"),
        ('pairs=["shop", "age"]', "data.pairs[0] must be a list"),
        ('pairs=[["shop", "Shop"]]', "two different columns"),
        ('pairs=[["shop", "age"], ["age", "shop"]]', "no pair twice"),
        ('ignore=["size"]', "Got 'size', which another key leaves out"),
        ('bins=["shop"]', "data.bins must name numbers or dates. Got 'shop'"),
        ("bins.age=1", "at least 2 and at most 1000"),
        ("bins.age=[3, 3]", "finite edges in ascending order"),
        ("bins.age=[nan]", "finite edges in ascending order"),
    ],
)
def test_bad_keys_get_one_message(goco, key, said):
    message = goco("run", "e.toml", f"--set=data.{key}", code=2)
    assert said in message and message.count("\n") == 1
    assert not Path("runs/e").exists()


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("x", "keys", "said"),
    [
        (np.ones((1500, 2)), {"bins": ["a"]}, "^bins needs named columns"),
        (sales(), {"pairs": [("shop", "town")]}, "^pairs = 'town': X has no such column"),
        (sales(), {"bins": "age"}, "^bins must be a table or a list"),
        (sales().assign(age=np.nan), {"bins": ["age"]}, "Got 'age', which is empty"),
        ({"source": "t.csv", "bins": ["age"]}, {"bins": ["size"]}, "^bins is given twice"),
    ],
)
def test_bad_parameters_get_one_message(goco, x, keys, said):
    with pytest.raises(ValueError, match=said):
        goco_mpi.Ridge(**keys).fit(x, "y" if isinstance(x, dict) else sales().y)


def test_the_directory_of_a_fit_is_not_continued_with_other_pairs(goco):
    goco_mpi.Ridge(out="fit", pairs=[("shop", "color")]).fit("t.csv", "y")
    with pytest.raises(ValueError, match="has another fit, with pairs"):
        goco_mpi.Ridge(out="fit").fit("t.csv", "y")
