"""Estimators apply the encoding of a table, whether they come from a run, a file or a frame."""

import pickle
from pathlib import Path

import numpy as np
import pandas as pd
import polars as pl
import pytest
import scipy.sparse as sp
from sklearn import linear_model
from test_table_commands import NEW, TRAIN, expected, goco, train  # noqa: F401

from goco_mpi import InputError, LogisticRegression, Ridge, load_model

UNSEEN = pytest.mark.filterwarnings("ignore:X has values that training has not seen")


@UNSEEN
@pytest.mark.parametrize("origin", ["run", "file", "keys", "pandas", "polars"])
def test_all_entrances_give_the_model_of_a_pipeline(goco, origin):  # noqa: F811
    train(goco, TRAIN)
    frame = TRAIN[["age", "city", "w"]].astype({"city": "category"})
    arguments = {
        "file": ("train.csv", "label"),
        "keys": ({"source": "train.csv", "columns": ["city", "age"], "weights": "w"}, "label"),
        "pandas": (frame, TRAIN.label),
        "polars": (pl.from_pandas(frame), TRAIN.label),
    }
    model = load_model("runs/e") if origin == "run" else LogisticRegression().fit(*arguments[origin])
    with pytest.warns(UserWarning, match=f"{(NEW.city == 'unseen').sum()} in 'city'"):
        model.predict(NEW)
    exported = pickle.dumps(model.to_sklearn())
    assert b"goco" not in exported
    for one in map(pickle.loads, (pickle.dumps(model), exported)):
        np.testing.assert_allclose(one.predict_proba(NEW)[:, 1], expected("w" if origin == "keys" else None), atol=1e-6)
        assert one.classes_.dtype == bool
    with pytest.raises(ValueError, match="must be a data frame"):
        model.predict(np.ones((2, 3)))


def test_the_pipeline_encodes_every_kind_of_column_alike(tmp_path):
    rng, path = np.random.default_rng(0), tmp_path / "t.csv"
    cells = {
        "day": ["13.01.2024", "02.03.2024", ""],
        "time": ["2024-01-01T10:00:00+02:00", "2024-02-01T00:00:00Z", "?"],
        "zip": ["01067", "80331", ""],
        "flag": ["TRUE", "FALSE", "NA"],
        "size": ["1.5", "7", " ?", "-999"],
        "word": [" a", "a", "None", "ü"],
        "many": [f"w{number}" for number in range(20)] + [""],
    }
    frame = pd.DataFrame({name: rng.choice(values, 90) for name, values in cells.items()})
    frame.assign(target=rng.normal(size=90)).to_csv(path, index=False)
    model = Ridge().fit({"source": path, "categories": ["zip"], "missing": ["-999"], "max_categories": 8})
    assert len(model.coef_) == 4 + 4 + 3 + 3 + 8
    parsed = pd.read_csv(path)
    for rows in (frame, parsed, parsed.assign(day=pd.to_datetime(parsed.day, dayfirst=True))):
        for one in (model, model.to_sklearn()):
            np.testing.assert_allclose(one.predict(rows), model.predict(frame), atol=1e-9)


@pytest.mark.parametrize(
    "values", [[1, 2, 5], [0.1, 0.5, 2.0], [False, True], ["01", "1e3", "2.50"], [3, 10**17], [1.0, 4.0, None]], ids=str
)
def test_categories_of_numbers_are_found_in_an_array(values):
    rng = np.random.default_rng(0)
    frame, y = pd.DataFrame({"code": pd.Categorical(values * 9)}), rng.normal(size=9 * len(values))
    frame["size"] = rng.normal(size=len(frame))
    model, plain = Ridge().fit(frame, y), pd.get_dummies(frame, dummy_na=True)
    wanted, array = linear_model.Ridge().fit(plain, y).predict(plain), frame.astype(float).to_numpy()
    for rows in (array, array.astype(np.float32), array.tolist(), frame.to_numpy(), sp.csr_array(array)):
        with pytest.warns(UserWarning, match="does not have valid feature names"):
            np.testing.assert_allclose(model.predict(rows), wanted, atol=1e-6)
    with pytest.raises(ValueError, match=r"'code', 'size', or an array of them .* shape \(1, 3\)"):
        model.predict([[1.0, 0.0, 0.0]])


@UNSEEN
@pytest.mark.filterwarnings("ignore:X does not have valid feature names")
def test_an_array_may_have_words_but_not_their_codes():
    model = LogisticRegression().fit(TRAIN[["age", "city", "w"]], TRAIN.label)
    rows = NEW[["age", "city", "w"]]
    for unnamed in (rows.to_numpy(), rows.set_axis(range(3), axis="columns")):
        np.testing.assert_allclose(model.predict_proba(unnamed)[:, 1], expected(), atol=1e-6)
    with pytest.raises(ValueError, match=r"'city' has words, such as 'h'\. Got numbers"):
        model.predict(rows.assign(city=2).to_numpy())


@pytest.mark.medium
@pytest.mark.slow
@pytest.mark.parametrize("mark", ["NA", "N/A", "null", "nan"])
def test_a_label_like_a_gap_needs_a_decision(goco, mark):  # noqa: F811
    regions = ["EU", "AS", mark] * 20
    pd.DataFrame({"size": [0.0, *[1.0, 5.0, 9.0] * 20], "region": ["", *regions]}).to_csv("t.csv", index=False)
    doubt = f"If {mark!r} is a class, name the column in data.categories."
    with pytest.raises(InputError, match=doubt):
        LogisticRegression().fit("t.csv", "region")
    goco("init t.csv", code=2)
    assert doubt in goco.said
    Path("e.toml").write_text(goco('init t.csv --set data.categories=["region"]'))
    goco("run e.toml")
    assert goco("predict runs/e t.csv").split()[2:] == regions
    without = LogisticRegression().fit({"source": "t.csv", "skip_unlabelled": True}, "region")
    assert without.classes_.tolist() == ["AS", "EU"]


def test_marks_among_numbers_are_gaps_unless_they_are_words(tmp_path):
    pd.DataFrame({"size": range(40), "rooms": ["1", "2", "None", "NA"] * 10}).to_csv(tmp_path / "t.csv", index=False)
    assert LogisticRegression().fit(tmp_path / "t.csv", "rooms").classes_.tolist() == [1, 2]
    keys = {"source": tmp_path / "t.csv", "categories": ["rooms"], "skip_unlabelled": True}
    assert LogisticRegression().fit(keys, "rooms").classes_.tolist() == ["1", "2", "None"]
