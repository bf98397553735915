"""Tables that an earlier release has read correctly are not refused, and another reading gets a notice."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import sklearn.linear_model

from goco_mpi import InputError, LogisticRegression, Ridge, load_model, train

RNG = np.random.default_rng(0)
X = RNG.normal(size=120).round(3)
AREA = RNG.integers(300, 5000, 120)


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def table(x=X, y=X):
    rows = zip(np.resize(x, 120), np.resize(y, 120), strict=True)
    Path("t.csv").write_text("x,y\n" + "".join(f"{a},{b}\n" for a, b in rows))
    return "t.csv"


@pytest.mark.parametrize("cells", ["2024-03,2024-07", "Mar 2024,Jul 2024", "14MAR2024,15MAR2024", "14MAR24,15MAR24"])
def test_a_notice_names_the_key_for_categories_of_dates(cells, capsys):
    source = table(cells.split(","))
    assert len(Ridge().fit(source, "y").coef_) == 1
    (notice,) = capsys.readouterr().err.splitlines()
    assert "'x'" in notice
    assert "data.categories" in notice
    for keys, n_features in ({"categories": ["x"]}, 2), ({"dates": ["x"]}, 1):
        assert len(Ridge().fit({"source": source, **keys}, "y").coef_) == n_features
        assert "data.categories" not in capsys.readouterr().err


@pytest.mark.parametrize("is_file", [False, True])
def test_amounts_as_text_are_numbers(is_file):
    frame, y = pd.DataFrame({"area": AREA.astype(str), "x": X}), 3.0 * AREA + X
    frame.assign(y=y).to_parquet("t.parquet")
    model = Ridge().fit("t.parquet", "y") if is_file else Ridge().fit(frame, y)
    wanted = sklearn.linear_model.Ridge().fit(frame, y).predict(frame.astype(float))
    np.testing.assert_allclose(model.predict(frame), wanted)


@pytest.mark.parametrize(
    ("name", "words"),
    [("area", AREA % 20), ("area", [f"{one:04}" for one in AREA]), ("user_id", AREA), ("area", 10**17 + AREA)],
    ids=["repeated", "zeros", "name", "long"],
)
def test_codes_as_text_stay_categories(name, words):
    assert len(Ridge().fit(pd.DataFrame({name: list(map(str, words))}), X).coef_) == len(set(words))


@pytest.mark.parametrize("labels", ['"no" "yes" NA', '"AS" "EU" NA', "no yes NA", "NO YES NULL"])
def test_rows_with_a_missing_label_are_left_out(labels, capsys):
    model, classes = LogisticRegression().fit(table(y=labels.split()), "y"), np.arange(120) % 3
    wanted = sklearn.linear_model.LogisticRegression(tol=1e-10).fit(X[classes < 2, None], classes[classes < 2])
    np.testing.assert_allclose(model.coef_, wanted.coef_, atol=1e-5)
    assert "40 missing values" in capsys.readouterr().err


@pytest.mark.parametrize("labels", ["AS EU NA", '"AS" "EU" "NA"', '"AS" "EU" "NA" NA'])
def test_a_mark_that_is_written_like_codes_is_refused(labels):
    with pytest.raises(InputError, match="If 'NA' is a class"):
        LogisticRegression().fit(table(y=labels.split()), "y")


def test_none_among_numbers_is_a_class_of_an_experiment(capsys):
    data = {"source": table(y=["1", "2", "None"]), "target": "y"}
    for skips, classes in (False, ["1", "2", "None"]), (True, [1, 2]):
        train({"data": {**data, "skip_unlabelled": skips}, "model": {"kind": "softmax"}}, out="run", force=True)
        assert load_model("run").classes_.tolist() == classes
        assert "data.categories" in capsys.readouterr().err


def test_days_may_be_labels():
    labels = ["14MAR2024", "15MAR2024"]
    assert LogisticRegression().fit(table(y=labels), "y").classes_.tolist() == labels


def test_a_quantity_may_have_leading_zeros():
    source = table([1, 1, 2], ["042", "42", "50"])
    train({"data": {"source": source, "target": "y"}, "model": {"kind": "least_squares"}}, out="run")
    np.testing.assert_allclose([Ridge(0.0).fit(source, "y").coef_, load_model("run").coef_], 8.0)


def test_years_far_apart_need_no_century(capsys):
    n_days = (pd.Timestamp("2024-03-20") - pd.Timestamp("1970-03-20")).days
    np.testing.assert_allclose(Ridge(0.0).fit(table(["20/03/70", "20/03/24"], [0, n_days]), "y").coef_, 1.0)
    assert "data.first_year" in capsys.readouterr().err
