"""From an untidy table to predictions, compared with a pipeline of scikit-learn."""

import io
import tomllib
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from sklearn import linear_model
from sklearn.compose import make_column_transformer
from sklearn.impute import SimpleImputer
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder

from goco_mpi.cli.main import main
from goco_mpi.data.files import block_files, text_files


@pytest.fixture
def goco(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def call(command, code=0):
        found = main(command.split())
        out, call.said = capsys.readouterr()
        assert found == code, call.said
        return out

    return call


def customers(n, seed):
    rng = np.random.default_rng(seed)
    age, city = rng.normal(4, 1, n), rng.choice([*"abcdefgh", None], n)
    frame = pd.DataFrame({"id": [f"{row:04}" for row in range(n)], "age": np.where(rng.random(n) < 0.2, np.nan, age)})
    return frame.assign(city=city, w=rng.integers(0, 4, n), label=age + (city == "a") + rng.logistic(size=n) > 4)


TRAIN, NEW = customers(200, 0), customers(30, 1).replace("b", "unseen")
AS_SCIKIT_LEARN = "--set model.search=false --set model.scaled_penalty=false"


def expected(weights=None):
    rows = TRAIN if weights is None else TRAIN[TRAIN.w > 0]
    numbers = ["age", "w"] if weights is None else ["age"]
    columns = make_column_transformer(
        (SimpleImputer(add_indicator=True), numbers), (OneHotEncoder(handle_unknown="ignore"), ["city"])
    )
    model = make_pipeline(columns, linear_model.LogisticRegression(solver="newton-cholesky", tol=1e-12))
    return model.fit(rows, rows.label, logisticregression__sample_weight=weights and rows[weights]).predict_proba(NEW)[
        :, 1
    ]


def train(goco, frame, options="", command="run e.toml"):
    frame.to_csv("train.csv", index=False)
    Path("e.toml").write_text(goco(f"init train.csv --set data.test_fraction=0 {options}"))
    goco(f"{command} {AS_SCIKIT_LEARN}")


def predicted(goco, options=""):
    NEW.iloc[:, ::-1].to_csv("new.csv")
    return pd.read_csv(io.StringIO(goco(f"predict runs/e new.csv --probabilities {options}")), dtype={"id": str})


@pytest.mark.parametrize("command", ["run e.toml", "simulate e.toml --ranks 3"])
@pytest.mark.parametrize("weights", [None, "w"])
def test_init_run_and_predict_equal_a_pipeline(goco, weights, command):
    train(goco, TRAIN, "--set data.weights=w" if weights else "", command)
    found = predicted(goco, "--key id")
    np.testing.assert_allclose(found.probability_True, expected(weights), atol=1e-6)
    assert found.id.tolist() == NEW.id.tolist()
    assert found.prediction.dtype == bool
    assert f"{(NEW.city == 'unseen').sum()} in 'city'" in goco.said


def test_a_shard_store_keeps_the_encoding_and_the_weights(goco):
    TRAIN.drop(columns="id").to_csv("train.csv.gz", index=False)
    goco("shard train.csv.gz store --shards 3 --target label --test-fraction 0 --set data.weights=w")
    Path("e.toml").write_text(goco("init store"))
    goco(f"run e.toml {AS_SCIKIT_LEARN}")
    np.testing.assert_allclose(predicted(goco).probability_True, expected("w"), atol=1e-6)


def test_predictions_keep_the_order_of_parts_and_replace_nothing(goco):
    train(goco, TRAIN)
    Path("parts").mkdir()
    for part in range(15):
        NEW[2 * part : 2 * part + 2].to_parquet(f"parts/part.{part}.parquet")
    goco("predict runs/e parts --key id --probabilities --out p.parquet")
    goco("predict runs/e parts --out p.parquet", 2)
    goco("predict runs/e train.csv --out train.csv --force", 2)
    NEW.assign(age="old").to_parquet("parts/part.15.parquet")
    goco("predict runs/e parts --out p.parquet --force", 2)
    found = pd.read_parquet("p.parquet")
    assert found.id.tolist() == NEW.id.tolist()
    np.testing.assert_allclose(found.probability_True, expected(), atol=1e-6)


def test_long_quoted_cells_neither_repeat_nor_lose_predictions(goco, monkeypatch):
    train(goco, TRAIN)
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 200)
    monkeypatch.setattr(text_files, "WINDOW_BYTES", 20)
    NEW.assign(note=[""] * 25 + ["1,2,a,1,True,x\n" * 40] * 5).to_csv("new.csv", index=False)
    assert [line[:4] for line in goco("predict runs/e new.csv --key id").splitlines()[1:]] == NEW.id.tolist()


@pytest.mark.parametrize(
    ("labels", "printed"),
    [("01 02", "01 02"), ("-1 +1", "-1 +1"), ("FALSE TRUE",) * 2, ("- None",) * 2, ("=1+1 @a", "'=1+1 '@a")],
)
def test_labels_come_back_as_written_but_never_as_formulas(goco, labels, printed):
    train(goco, pd.DataFrame({"a": [0, 9] * 10, "label": labels.split() * 10}))
    assert goco("predict runs/e train.csv").split()[1:3] == printed.split()
    assert goco("predict runs/e train.csv --raw").split()[1:3] == labels.split()


@pytest.mark.parametrize(
    ("name", "values", "kind", "said"),
    [
        ("age", range(20, 60), "least_squares", "--model softmax"),
        ("y", range(4), "softmax", "--model least_squares"),
        ("y", [*np.arange(39) / 7, "?"], "least_squares", "'?'"),
        ("y", ["good", "bad", " bad ", "good"], "logistic", ""),
        ('a"\\\n\x7f😀', ["x\n[run]", "\x1b"], "logistic", "--target"),
    ],
)
def test_init_shows_its_decisions_in_valid_toml(goco, name, values, kind, said):
    pd.DataFrame({"x\n= 1": 0.5, name: list(values) * (400 // len(values))}).to_csv("t.csv")
    found = tomllib.loads(goco("init t.csv"))
    assert (found["data"]["target"], found["data"]["ignore"], found["model"]["kind"]) == (name, ["Unnamed: 0"], kind)
    assert said in goco.said


def test_init_samples_a_sorted_file_to_its_end(goco, monkeypatch):
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 100)
    monkeypatch.setattr(block_files, "UNSAMPLED_BYTES", 0)
    Path("t.csv").write_text("a,y\n" + "1,a\n" * 1000 + "2,b\n" * 990 + "3,c\n" * 10)
    assert goco("init t.csv").startswith("# In 10 % of the data: 200 samples, 1 features, labels a, b, c\n")


def test_init_writes_the_keys_that_gossip_needs(goco):
    found = tomllib.loads(goco("init diabetes --method goco"))
    switches = dict.fromkeys(["preconditioned", "control_variates", "average"], True)
    assert found["method"] == {"kind": "goco", **switches, "tolerance": 0.03}
    assert "standardize" not in found["data"]
    assert tomllib.loads(goco("init diabetes --method allreduce"))["data"]["standardize"]
