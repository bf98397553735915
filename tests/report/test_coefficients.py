"""``goco report``: the coefficients of a model by name."""

import csv
import json
import re
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from goco_mpi import LinearRegression, LogisticRegression
from goco_mpi.cli.main import main

NAMES = ["=1+1", "007", "a,b", "'quoted", "SEPT2", "NA", 'say "x"', "<b>", "two\nlines", "TRUE"]


@pytest.fixture
def goco(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def call(command, code=0):
        found = main(command.split())
        out, err = capsys.readouterr()
        assert found == code, err
        return " ".join((out + err).replace("│", " ").split())

    return call


@pytest.fixture
def run(goco):
    rng = np.random.default_rng(0)
    frame = pd.DataFrame({"year": rng.integers(2000, 2020, 90), "zip": rng.choice(["007", "=A1", "x"], 90)})
    frame.assign(y=5 + 0.25 * frame.year + 3 * (frame.zip == "007") - (frame.zip == "x")).to_csv("t.csv", index=False)
    Path("e.toml").write_text(
        '[data]\nsource = "t.csv"\ntarget = "y"\nstandardize = true\n[model]\nkind = "least_squares"\nl2 = 0.0\n'
    )
    goco("simulate e.toml --ranks 2 --time")
    return "runs/e"


def rows(file):
    with Path(file).open(newline="") as lines:
        return list(csv.reader(lines))


def test_coefficients_have_names_and_units_of_the_data(goco, run):
    assert re.search(r"relative to zip=\S+ For another base", goco(f"report {run}"))
    printed = goco(f"report {run} --base zip==A1")
    assert re.search(r"intercept 5 zip \(3 values\) \S+ zip=007 3 zip==A1 0 zip=x -1 year 0.25 ", printed)
    assert "relative to zip==A1" in printed
    goco(f"report {run} --base zip==A1 --coefficients c.csv")
    titles, *found = rows("c.csv")
    assert titles == ["name", "column", "value", "coefficient", "if_missing"]
    assert [row[:3] for row in found[:4]] == [
        ["intercept", "", ""],
        ["year", "year", ""],
        ["zip=007", "zip", "'007"],
        ["zip==A1", "zip", "'=A1"],
    ]
    assert [float(row[3]) for row in found] == pytest.approx([5, 0.25, 3, 0, -1])
    assert "--force" in goco(f"report {run} --coefficients c.csv", 2)
    assert "such as 'zip=007'" in goco(f"report {run} --base year", 2)


def test_record_without_a_baseline_still_opens(goco, run):
    assert "baseline 0.000, the score of the best constant" in goco(f"report {run}")
    document = json.loads(Path(run, "run.json").read_text())
    del document["result"]["test_baseline"]
    Path(run, "run.json").write_text(json.dumps(document))
    assert "baseline" not in goco(f"report {run}")


def test_rows_with_gaps_are_scored_from_the_file(goco):
    rng, n = np.random.default_rng(0), 200
    numbers, words = ["age", "height", "day"], ["city", "plan"]
    frame = pd.DataFrame({"age": rng.normal(40, 9, n), "height": rng.normal(170, 9, n), "day": rng.integers(0, 900, n)})
    frame = frame.assign(city=rng.choice(["Rome", "Oslo"], n), plan=rng.choice(["free", "paid"], n))
    frame["y"] = frame[numbers] @ [1.0, 2.0, 0.1] + 5 * (frame.city == "Rome") + 9 * (frame.index % 7 == 0)
    frame["day"] = pd.Timestamp("2020-01-01") + pd.to_timedelta(frame.day, "D")
    for step, column in ((5, "age"), (6, "day"), (7, "city")):  # height and plan have no gaps in training
        frame[column] = frame[column].mask(frame.index % step == 0)
    frame.to_csv("t.csv", index=False)
    new = frame[numbers + words].dropna()[:7].reset_index(drop=True)
    new = new.mask(np.vstack([np.eye(5), np.ones(5), np.zeros(5)]).astype(bool))
    new.to_csv("new.csv", index=False)
    Path("e.toml").write_text('[data]\nsource = "t.csv"\ntarget = "y"\n[model]\nkind = "least_squares"\nl2 = 0.01\n')
    goco("simulate e.toml --ranks 1 --out run")
    goco("report run --coefficients c.csv")
    goco("predict run new.csv --out p.csv")

    new["day"] = (new.day - pd.Timestamp("1970-01-01")).dt.days
    intercept, *features = pd.read_csv("c.csv").itertuples()
    found = intercept.coefficient
    for row in features:
        cells = new[row.column]
        present = cells if row.name == row.column else (cells == row.value).astype(float)
        found += row.coefficient * present.where(cells.notna(), row.if_missing)
    assert {"age is missing", "day is missing", "city is missing"} < {row.name for row in features}
    assert found.tolist() == pytest.approx(pd.read_csv("p.csv").iloc[:, 0].tolist(), rel=1e-12)


def test_names_stay_text_and_are_read_back_whole(goco):
    x = np.random.default_rng(0).normal(size=(50, len(NAMES)))
    LinearRegression(out="fit", fit_intercept=False).fit(pd.DataFrame(x, columns=NAMES), x @ np.arange(1, 11))
    for options in ("c.csv", "raw.csv --raw", "c.parquet"):
        goco(f"report fit --coefficients {options}")
    marked = pd.read_csv("c.csv")
    assert [name.removeprefix("'") for name in marked.name] == NAMES
    assert [name for name in marked.name if name[0] != "'"] == ["a,b", 'say "x"', "two\nlines"]
    assert marked.coefficient.tolist() == pytest.approx(range(1, 11))
    assert [row[0] for row in rows("raw.csv")[1:]] == pd.read_parquet("c.parquet").name.tolist() == NAMES
    pytest.importorskip("matplotlib")
    assert "two\\nlines 9" in goco("report fit --html fit.html")
    assert '<th scope="row">&lt;b&gt;</th><td>8</td>' in Path("fit.html").read_text()


@pytest.mark.parametrize("n_classes", [3, 12])
def test_large_model_shows_its_largest_coefficients(goco, n_classes):
    rng = np.random.default_rng(0)
    model = LogisticRegression(out="fit").fit(rng.normal(size=(120, 40)), np.arange(120) % n_classes)
    printed, sizes = goco("report fit"), abs(model.coef_)
    assert printed.count("feature ") == 25
    assert printed.split("feature ")[1].split()[0] == str(sizes.max(axis=0).argmax())
    assert f"For all {41 * n_classes} numbers" in printed
    goco("report fit --coefficients c.parquet")
    found = pd.read_parquet("c.parquet")
    assert found["class"][:n_classes].tolist() == list(map(str, range(n_classes)))
    assert found.coefficient.tolist() == [*model.intercept_, *model.coef_.T.ravel()]
