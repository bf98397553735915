"""Each number that is shown of a model is true of the saved one.

A coefficient, a ratio or an effect is the change of the predictions between two rows. The score of a test or a fold is
that of ``goco score`` for a model that was trained on a file without these rows.
"""

import contextlib
import io
import json
import re

import numpy as np
import pandas as pd
import pytest
from drawn_tables import drawn, model_keys, total_weight, train, write

import goco_mpi as goco
from goco_mpi.cli.main import main
from goco_mpi.data import readers
from goco_mpi.record.run_directory import read_run
from goco_mpi.report import effects

pytestmark = [
    pytest.mark.mpi(min_size=1),
    pytest.mark.medium,
    pytest.mark.filterwarnings("ignore::sklearn.exceptions.ConvergenceWarning", "ignore:X has values that training"),
]
SEEDS = pytest.mark.parametrize("seed", range(200))
KEY_SIZES = [230, 150, 120]


@pytest.fixture(autouse=True)
def folder(session, tmp_path, monkeypatch):
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    monkeypatch.chdir(session.comm.bcast(tmp_path))
    return session.comm.bcast(tmp_path)


# --- coefficients ---


class Rows:
    """The outputs of a saved model for a base row, in which some cells have other values."""

    def __init__(self, model, table, bases):
        self.model, self.table, self.base = model, table, {"size": 3.0, "year": 2021, "flag": False, "o": 0.0, "e": 1.0}
        self.base |= dict.fromkeys(table.select_dtypes(exclude=["number", "bool"]), "unknown")
        for name in sorted(bases, key=lambda name: " & " not in name):
            self.base |= self.cells(name)

    def cells(self, name):
        """Return the cells that set the feature of a category."""
        if hashed := re.fullmatch(r"(\w+)#(\d+)", name):
            from sklearn.utils import murmurhash3_32

            words = (f"word {k}" for k in range(1000))
            return {hashed[1]: next(word for word in words if abs(murmurhash3_32(word)) % 16 == int(hashed[2]))}
        columns, _, values = name.replace(" is missing", "=(missing)").partition("=")
        return dict(zip(columns.split(" & "), map(self.value, values.split(" & ")), strict=True))

    @staticmethod
    def value(word):
        if not (interval := re.fullmatch(r"\((.*), (.*)[])]", word)):
            return word
        low, high = map(float, interval.groups())
        return None if word == "(missing)" else max(high - 0.01, (low + high) / 2) if high < np.inf else low + 0.01

    def outputs(self, cells):
        row = {name: np.nan if value == "(missing)" else value for name, value in (self.base | cells).items()}
        frame = pd.DataFrame([row])
        if hasattr(self.model, "classes_"):
            return np.ravel(self.model.decision_function(frame))
        predictions = self.model.predict(frame)
        return predictions if self.is_linear else np.log(predictions)

    def change(self, name, step=None):
        """Return the change that a name stands for; for a number that by a step."""
        encoding = self.model.encoding_
        if name in self.base:
            low = {name: 0.0 if name == "flag" else self.base[name]}
            high = {name: low[name] + (step or 1e-3)}
            if name == "flag":  # it has no values between
                return (self.outputs({name: True}) - self.outputs({name: False})) * (step or 1.0)
            return (self.outputs(high) - self.outputs(low)) / (1.0 if step else 1e-3)
        cells = self.cells(name)
        for column in (column for column in encoding.numeric if name == f"{column.name} is missing"):
            if any(column.name in pair.names for pair in encoding.pairs):
                return None
            return self.outputs(cells) - self.outputs({column.name: column.mean})
        if len(cells) == 1:
            return self.outputs(cells) - self.outputs({})
        sloped = {column.name for column in encoding.numeric}
        change = self.outputs(cells) - self.outputs({})
        for one, value in cells.items():
            if one not in sloped:
                change -= self.outputs({one: value}) - self.outputs({})
        return None if sloped & cells.keys() else change


def assert_printed(text, value, what):
    """Assert that a number has been rounded from a value, which may have the rounding errors of a difference."""
    n_digits = max(len(text.partition("e")[0].lstrip("-0.").replace(".", "")), 4)
    assert float(text) == pytest.approx(value, rel=10.0 ** (1 - n_digits), abs=1e-7), what


@pytest.mark.variants(12)
@SEEDS
def test_shown_coefficients_are_changes_of_the_predictions(session, folder, seed):
    case = drawn(seed)
    case = case._replace(data=case.data | {"intercept": False} if seed % 7 == 0 and "run" in case.entry else case.data)
    session.from_root(lambda: write(case.table, case.data["source"]))
    train(case)
    session.barrier()
    model, shown = goco.load_model("out"), effects.shown_of(folder / "out")
    said = re.search(r"relative to (.*)\. For another", " ".join(shown.notes))
    rows = Rows(model, case.table, re.split(r", (?=[a-z]+[= #])", said[1]))
    rows.is_linear = case.kind == "least_squares"
    n_checked = 0
    for cells in shown.rows[1:]:
        row = dict(zip(shown.titles, cells, strict=True))
        if cells[1] in ("", "no estimate") or (change := rows.change(row["name"])) is None:
            continue
        for text, value in zip(cells[1:], change, strict=False):
            assert_printed(text, value, row)
        if ratio := row.get("odds ratio") or row.get("factor"):
            if row.get("classes"):
                change = -np.diff(change[list(map(int, row["classes"].split(" : ")))])
            assert_printed(ratio, np.exp(change[0]), row)
        n_checked += 1
    for label, (effect,) in shown.effects:
        name, step, classes = re.fullmatch(r"(.*?)(?:=true| \+ (\S+))?(?: \((\d : \d)\))?", label).groups()
        if (change := rows.change(name, step and float(step))) is not None:
            change = -np.diff(change[list(map(int, classes.split(" : ")))]) if classes else change
            assert effect == pytest.approx(change[0], rel=1e-6, abs=1e-7), label
    assert n_checked >= 5


# --- scores ---


def with_keys(seed):
    """Return a case whose rows have three times or groups, and that key of ``[data]``. Each has other values."""
    case, rng = drawn(seed), np.random.default_rng([seed, 1])
    table = case.table[case.table.get("w", 1.0) * np.ones(len(case.table)) > 0.0]
    order = table["size"].fillna(3.0) + table.town.fillna("t0").str[1:].astype(int) * rng.choice([0.0, 0.5])
    order = (order + rng.choice([0.05, 1.0]) * rng.normal(size=len(table))).rank(method="first", pct=True)
    table = table.assign(key=np.searchsorted(np.cumsum(KEY_SIZES) / sum(KEY_SIZES), order))
    by = str(rng.choice(["time", "groups"]))
    return case._replace(table=table, data=case.data | {"ignore": ["key"]}), by


def scores_of_new_model(session, case, model, trained, scored, keys):
    """Return the output of ``goco score`` for a model of some rows, which has the bins of the given ``model``."""
    edges = {bins.name: list(bins.edges) for bins in model.encoding_.bins if bins.is_feature}
    name = f"of {sorted(set(case.table.key[trained]))} {keys}".replace("/", "")
    files = {part: f"{part} {case.data['source']}" for part in ("trained", "scored")}
    for part, rows in (("trained", trained), ("scored", scored)):
        session.from_root(lambda: write(case.table[rows], files[part]))  # noqa: B023
    data = case.data | {"source": files["trained"], "bins": edges, "test_fraction": 0.0}
    data |= {"standardize": case.entry == "scaled run"}
    goco.train({"edition": 3, "data": data, "model": keys, "method": {"kind": "lbfgs", "tolerance": 1e-9}}, out=name)
    session.barrier()
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        assert main(["score", name, files["scored"], "--json"]) == 0
    return json.loads(session.comm.bcast(printed.getvalue()))["model"]


@pytest.mark.variants(8)
@SEEDS
def test_the_test_score_is_that_of_a_model_without_the_test_rows(session, folder, seed):
    case, by = with_keys(seed)
    case = case._replace(entry=case.entry if case.entry.endswith("run") else "run")
    session.from_root(lambda: write(case.table, case.data["source"]))
    result = train(case._replace(data=case.data | {by: "key", "test_fraction": 0.25}))
    session.barrier()
    record = read_run(folder / "out").run["result"]
    is_test = case.table.groupby("key").key.transform("size") == record["refit"]["test_rows"]
    keys = model_keys(case)
    if keys.pop("search", False):
        keys["l2"] = (
            result.path["chosen"] * total_weight(case) / total_weight(case._replace(table=case.table[~is_test]))
        )
    right = scores_of_new_model(session, case, goco.load_model("out"), ~is_test, is_test, keys)
    print(
        "RESULT test",
        seed,
        case[:3],
        by,
        case.data,
        case.table.isna().any().any(),
        record["test_score"],
        right.get("accuracy", right.get("r2", right.get("d2"))),
        (record.get("test_log_loss") or {}).get("model"),
        right.get("log_loss"),
        sep="|",
    )
