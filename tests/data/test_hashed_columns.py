"""``data.n_categories``: columns that are hashed while they are read, and how ``goco init`` chooses them."""

import tomllib
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from sample_files import read_all
from sklearn.utils import murmurhash3_32

import goco_mpi
from goco_mpi.cli.main import main
from goco_mpi.config.reading import parse_config, read_config
from goco_mpi.config.schema import DataConfig
from goco_mpi.data import first_look
from goco_mpi.data.files import text_files
from goco_mpi.data.readers import open_source
from goco_mpi.data.tables.summary import Vocabulary
from goco_mpi.data.tables.value_effects import Effect, are_below
from goco_mpi.simulate.sweeps.sweep_member import to_toml

RNG, N_ROWS = np.random.default_rng(0), 3000
NUMBERS = RNG.integers(2000, size=N_ROWS)
COLUMNS = {
    "words": [f"ü {number}" for number in NUMBERS],
    "gaps": [f"w{number}" if number % 5 else None for number in NUMBERS],
    "zeros": [f"{number:05}" for number in NUMBERS],
    "late zeros": [f"{number + 10_000 * (row < 2500):05}" for row, number in enumerate(NUMBERS)],
    "late marks": ["NA" if row > 2900 else f"w{number}" for row, number in enumerate(NUMBERS)],
}
MANY = {"item": 257}


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 8000)
    monkeypatch.setattr("goco_mpi.data.tables.csv_files.FIRST_BYTES", 8000)


def write(values, name="t.csv", **others):
    table = pd.DataFrame({"item": values, "shop": np.array([*"abc"])[NUMBERS % 3], **others, "y": NUMBERS % 7 < 3})
    table.to_csv(name, index=False) if name.endswith(".csv") else table.to_parquet(name, row_group_size=500)
    return name


def features(name, **keys):
    with open_source(DataConfig(source=name, target="y", **{"max_categories": 256} | keys), 0) as source:
        return read_all(source)[0], source.encoding


@pytest.mark.variants("all")
@pytest.mark.parametrize("name", ["t.csv", "t.parquet"])
@pytest.mark.parametrize("kind", COLUMNS)
@pytest.mark.parametrize("missing", [(), {"item": ("?",)}], ids=str)
def test_the_features_are_those_of_a_column_that_has_too_many_values(name, kind, missing):
    keys = {"pairs": (("item", "shop"),), "categories": ("item",), "missing": missing}
    early, late = (features(write(COLUMNS[kind], name), **keys, n_categories=sizes) for sizes in (MANY, None))
    np.testing.assert_array_equal(early[0], late[0])
    assert early[1].columns == late[1].columns


def test_a_named_column_has_the_hashes_of_scikit_learn_and_no_dictionary(monkeypatch):
    def add(self, words, add=Vocabulary.add):
        kept.update(() if words is None else words.to_pylist())
        add(self, words)

    kept, words = set(), [f"w{number % 9}" for number in NUMBERS]
    monkeypatch.setattr(Vocabulary, "add", add)
    rows, _ = features(write(words), n_categories=MANY | {"y": 999, "shop": 256})
    assert rows[:, :256].argmax(axis=1).tolist() == [abs(murmurhash3_32(word)) % 256 for word in words]
    assert "a" in kept and "w0" not in kept


@pytest.mark.variants("all")
@pytest.mark.parametrize("keys", [{"max_categories": "auto"}, {"numbers": ("item",)}, {"ignore": ("item",)}], ids=str)
def test_other_keys_come_first(keys):
    name = write(NUMBERS)
    np.testing.assert_array_equal(features(name, n_categories=MANY, **keys)[0], features(name, **keys)[0])


@pytest.mark.variants("all")
def test_init_names_the_columns_and_a_script_can_overrule_it(monkeypatch, capsys):
    for name in "MANY_FEATURES", "FEWEST_HASHES":
        monkeypatch.setattr(first_look, name, 1024)
    monkeypatch.setattr(first_look, "SMALL_EFFECT", 2.0)
    monkeypatch.setattr("goco_mpi.linear.precision.MANY_ROWS", 1000)
    monkeypatch.setattr("goco_mpi.linear.precision.MAX_WHOLE", 1000)
    assert main(["init", write(COLUMNS["words"], amount=NUMBERS), "--target=y"]) == 0
    Path("e.toml").write_text(text := capsys.readouterr().out)
    data = tomllib.loads(text)["data"]
    assert (data["max_categories"], data["dtype"]) == (1024, "float64")  # further rows may have more digits
    assert data["n_categories"] == {"item": len(set(NUMBERS))}
    Path("edited.toml").write_text(text.replace("max_categories = 1024", "max_categories = 5000"))
    assert read_config("e.toml").method.tolerance == "auto"
    assert main(["run", "e.toml", "--out=early"]) == 0
    assert main(["run", "e.toml", "--out=late", "--set=data.n_categories={}"]) == 0
    assert main(["run", "edited.toml", "--out=never", "--set=model.l2=0.01"]) == 0
    early, late, never = map(goco_mpi.load_model, ["early", "late", "never"])
    np.testing.assert_array_equal(*(one.predict_proba(pd.read_csv("t.csv")) for one in (early, late)))
    assert (early.coef_.size, never.coef_.size) == (1024 + 4, len(set(NUMBERS)) + 4)
    assert main(["run", "e.toml", "--out=gossip", "--set=method.kind=goco", "--set=rounds=2"]) == 0


def test_the_estimates_do_not_keep_a_file_from_another_source():
    assert main(["shard", write(COLUMNS["words"]), "store", "--shards=2", "--target=y"]) == 0
    Path("e.toml").write_text("[data]\nsource = 'store'\nn_categories = {item = 1000000}\n[model]\nl2 = 0.01")
    assert main(["run", "e.toml", "--out=run"]) == 0
    assert goco_mpi.load_model("run").coef_.size == len(set(NUMBERS)) + 3


@pytest.mark.variants("all")
@pytest.mark.parametrize("name", ["t.csv", "t.parquet"])
def test_a_notice_names_the_numbers_that_float32_makes_alike(capsys, name):
    lost = {"stamp": 1_700_000_000 + NUMBERS, "weight": np.where(NUMBERS % 9, 1000.0 + NUMBERS * 1e-7, np.nan)}
    kept = {"large": NUMBERS * 10**6 + 1, "constant": 0.1, "exact": 1_000_000 + NUMBERS % 3, "none": np.nan}
    kept["sorted"] = 1_700_000_000 + 10 * np.arange(N_ROWS)
    features(write(NUMBERS, name, **lost, **kept))
    assert "float32" not in capsys.readouterr().err
    features(name, dtype="float32")
    assert "the numbers of 'stamp', 'weight' hardly differ in the 7 digits" in capsys.readouterr().err


def test_a_sweep_keeps_any_names_of_columns():
    names = ["user.id", "é \"q'😀", "2nd", "a = b", "plain", "", "a\nb", "a\x7f\x00"]
    data = {"n_categories": dict.fromkeys(names, 9), "bins": dict.fromkeys(names, 4), "missing": {"*": names}}
    config = parse_config({"data": {"source": "t.csv", **data}})
    assert parse_config(tomllib.loads(to_toml(config))).data == config.data


def test_chance_does_not_decide_whether_many_columns_are_hashed():
    for effect, n_hashed in (0.012, 200), (0.035, 0):
        samples = np.random.default_rng(0).normal(effect, 0.004, (200, 8))
        assert sum(are_below([Effect(part, 0.004) for part in parts], 0.03) for parts in samples) == n_hashed
    assert not are_below([Effect(0.0, 0.004)] * 20 + [Effect(0.05, 0.004)], 0.03)


@pytest.mark.variants("all")
@pytest.mark.parametrize(("intercept", "weight", "is_hashed"), [(-5.3, 1.2, False), (0.0, 0.1, True)])
def test_a_strong_column_of_rare_events_is_not_hashed(monkeypatch, intercept, weight, is_hashed):
    """Both columns explain under 3 % of the variance. For rare events that is much of the loss."""
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 1 << 22)
    for name in "MANY_FEATURES", "FEWEST_HASHES":
        monkeypatch.setattr(first_look, name, 1024)
    rng = np.random.default_rng(0)
    shop, effects = rng.integers(20_000, size=60_000), weight * rng.normal(size=20_000).clip(-2, 2)
    events = intercept + effects[shop] + rng.logistic(size=len(shop)) > 0
    pd.DataFrame({"shop": [f"s{one}" for one in shop], "y": events}).to_csv("t.csv", index=False)
    look = first_look.look_at(DataConfig(source="t.csv", target="y"))
    assert are_below(look.effects, first_look.SMALL_EFFECT)
    assert (look.early_hashing() is not None) == is_hashed
