"""Estimators apply the encoding of a table, whether they come from a run, a file or a frame."""

import pickle

import numpy as np
import pandas as pd
import polars as pl
import pytest
from test_table_commands import NEW, TRAIN, expected, goco, train  # noqa: F401

from goco_mpi import LogisticRegression, Ridge, load_model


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
