"""The experiment that ``goco init`` writes gives a right first model."""

import re
import tomllib
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import goco_mpi
from goco_mpi.cli.main import main
from goco_mpi.config import data_keys
from goco_mpi.config.reading import read_config
from goco_mpi.data import first_look
from goco_mpi.record.run_directory import read_run


@pytest.fixture
def goco(tmp_path, monkeypatch, capsys):
    """A function that runs a command, and returns all that it prints. ``init`` writes ``e.toml``."""
    monkeypatch.chdir(tmp_path)

    def run(command, code=0):
        assert main(command.split()) == code, capsys.readouterr()
        out, err = capsys.readouterr()
        if command.startswith("init"):
            Path("e.toml").write_text(out)
        return out + err

    return run


def words(prefix, numbers):
    return [f"{prefix}{one}" for one in numbers]


def write_claims():
    """Write postcodes that lie within regions. Some have no claims, and every true rate is 0.1."""
    rng, sizes = np.random.default_rng(1), 1 / np.arange(1, 41) ** 1.6
    place = rng.choice(40, 3000, p=sizes / sizes.sum())
    rows = {"region": words("r", place % 4), "zip": words("z", place), "claims": rng.poisson(0.1, 3000)}
    pd.DataFrame(rows).to_csv("t.csv", index=False)


@pytest.mark.medium
@pytest.mark.filterwarnings("ignore:X has values that training has not seen")
@pytest.mark.variants(2)
@pytest.mark.parametrize(
    ("of_init", "of_run"), [("", ""), ("--method goco_exact", ""), ("", "--set method.kind=goco_exact")]
)
def test_new_postcode_gets_a_usual_rate(goco, of_init, of_run):
    write_claims()
    goco(f"init t.csv {of_init}")
    assert "no events" not in goco(f"run e.toml {of_run}")
    rates = goco_mpi.load_model("runs/e").predict(pd.DataFrame({"region": words("r", range(4)), "zip": "new"}))
    np.testing.assert_allclose(rates, 0.1, rtol=0.5)


@pytest.mark.parametrize("n_rows", [30, 300, 12_000])
@pytest.mark.parametrize("kind", ["logistic", "least_squares", "poisson"])
@pytest.mark.variants(4)
def test_comments_of_init_hold_in_its_run(goco, kind, n_rows):
    rng = np.random.default_rng(0)
    rows = {"x": rng.normal(size=n_rows), "shop": words("s", rng.integers(8, size=n_rows))}
    pd.DataFrame(rows).assign(y=rng.integers(2, size=n_rows)).to_csv("t.csv", index=False)
    text = goco(f"init t.csv --model {kind}")
    goco(f"check e.toml --ranks {re.search(r'mpiexec -n (.) ', text)[1]}")
    said = goco("run e.toml")
    result = read_run(Path("runs/e")).run["result"]
    assert ("no L2 penalty" in text) == (result["penalty"]["l2"] == 0.0)
    assert ("default: 1 / rows" in text) == (result["penalty"]["l2"] == 1 / n_rows)
    assert ("search = true" in text) == ("path" in result)
    assert "learns from these rows too" in text and "The saved model was fitted to all rows" in said


@pytest.mark.parametrize("method", ["lbfgs", "goco", "goco_exact"])
def test_studies_keep_one_fit(goco, method):
    assert "too" in re.search(r"test_fraction.*", goco(f"init diabetes --method {method}"))[0]
    assert read_config("e.toml").refits
    goco("simulate e.toml --ranks 2")
    run = read_run(Path("runs/e"))
    assert "refit" not in run.run["result"] and run.history["test_score"][-1] > 0


@pytest.mark.medium
@pytest.mark.variants(2)
@pytest.mark.parametrize(("value", "kind"), [(np.nan, "logistic"), (2.0, "softmax"), (0.5, "least_squares")])
def test_run_accepts_a_target_outside_the_sample(goco, monkeypatch, value, kind):
    monkeypatch.setattr("goco_mpi.data.files.block_files.UNSAMPLED_BYTES", 1)
    rng = np.random.default_rng(0)
    Path("parts").mkdir()
    for day in range(30):
        rows = pd.DataFrame({"x": rng.normal(size=50), "y": 1.0 * rng.integers(2, size=50)})
        rows.loc[[5] * (day == 10), "y"] = value
        rows.to_parquet(f"parts/day{day:02}.parquet")
    assert 'kind = "logistic"' in (text := goco("init parts")) and "% of the data" in text
    assert (f"The run takes '{kind}'" in goco("run e.toml")) == (kind != "logistic")
    assert read_run(Path("runs/e")).run["config"]["model"]["kind"] == kind
    assert not read_config("e.toml", ["model.kind=logistic"]).model.guessed


def write_items(n_items, effect, n_rows=20_000):
    rng = np.random.default_rng(0)
    item = rng.integers(n_items, size=n_rows)
    y = effect * rng.normal(size=n_items)[item] + rng.normal(size=n_rows)
    pd.DataFrame({"item": words("i", item), "y": y}).to_csv("t.csv", index=False)
    return len(set(item))


def test_automatic_hashing_has_more_features_than_values(goco, monkeypatch):
    monkeypatch.setattr(data_keys, "AUTO_CATEGORIES", 1000)
    n_values = write_items(4000, 1.0)
    goco("init t.csv")
    assert "raise data.max_categories" in goco("run e.toml --set model.l2=0.001")
    assert n_values < goco_mpi.load_model("runs/e").coef_.size < 3 * n_values
    goco("run e.toml --force --set model.l2=0.001 --set data.max_categories=64")
    assert goco_mpi.load_model("runs/e").coef_.size == 64


@pytest.mark.parametrize("is_sorted", [False, True])
@pytest.mark.parametrize(("effect", "limit"), [(0.0, 1024), (0.4, "auto")])
def test_init_hashes_early_only_if_the_values_explain_little(goco, monkeypatch, effect, limit, is_sorted):
    monkeypatch.setattr(first_look, "MANY_FEATURES", 1000)
    monkeypatch.setattr(first_look, "FEWEST_HASHES", 1024)
    write_items(4000, effect)
    if is_sorted:
        pd.read_csv("t.csv").sort_values("item").to_csv("t.csv", index=False)
    text = goco("init t.csv")
    assert tomllib.loads(Path("e.toml").read_text())["data"]["max_categories"] == limit
    assert ("one feature per value: item" in text) == (limit == "auto")


@pytest.mark.medium
def test_more_values_than_65536_keep_their_features(goco):
    n_values = write_items(200_000, 1.0, 100_000)
    assert f"{n_values} features" in goco("init t.csv") and f"{n_values} features" in goco("check e.toml")
    assert "65536 features" in goco("check e.toml --set data.max_categories=65536")


def test_predict_names_the_categories_of_only_the_latest_rows(goco):
    day = np.arange(200)
    product = np.where(day > 180, 2, day % 2)
    pd.DataFrame({"day": day, "product": words("p", product), "y": 10.0 * product + day % 3}).to_csv(
        "t.csv", index=False
    )
    Path("e.toml").write_text('data = {source = "t.csv", target = "y", time = "day"}\nmodel.kind = "least_squares"')
    goco("run e.toml --set model.refit=false")
    assert "only the test rows had 'product=p2'," in goco("predict runs/e t.csv")
    goco("run e.toml --force")
    assert "test rows" not in goco("predict runs/e t.csv")


@pytest.mark.parametrize("name", ["t.csv", "t.parquet", "."])
def test_run_of_a_table_names_init(goco, name):
    write_claims()
    pd.read_csv("t.csv").to_parquet("t.parquet")
    assert f"goco init {name} > " in goco(f"run {name} --out run", code=2)
