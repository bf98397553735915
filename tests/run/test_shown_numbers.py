"""Each number that is shown of a model is true of the saved one.

A coefficient, a ratio or an effect is the change of the predictions between two rows. The score of a test or a fold is
that of ``goco score`` for a model that was trained on a file without these rows.
"""

import contextlib
import functools
import io
import json
import re

import numpy as np
import pandas as pd
import pytest
from drawn_tables import POWERS, STRENGTHS, Case, drawn, fitted, model_keys, total_weight, train, write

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


def deviation_of(case, name):
    """Return that of a number in the rows that are read. A gap has the mean."""
    values = case.table[name][case.table.get("w", 1.0) * np.ones(len(case.table)) > 0.0].astype(float)
    return values.fillna(values.mean()).std(ddof=0) or 1.0


@pytest.mark.variants(12)
@SEEDS
def test_shown_coefficients_are_changes_of_the_predictions(session, folder, seed):
    case = drawn(seed)
    case = case._replace(data=case.data | {"intercept": False} if seed % 7 == 0 and "run" in case.entry else case.data)
    session.from_root(lambda: write(case.table, case.data["source"]))
    train(case)
    session.barrier()
    assert_shown(folder, case)


def assert_shown(folder, case):
    model, shown = goco.load_model("out"), effects.shown_of(folder / "out")
    said = re.search(r"relative to (.*)\. For another", " ".join(shown.notes))
    of_slopes = re.findall(r"slope of (\w+) .*? Their base is (.*?[])])\.", " ".join(shown.notes))
    rows = Rows(model, case.table, [*re.split(r", (?=[a-z]+[= #])", said[1]), *map("=".join, of_slopes)])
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
        if row.get("effect"):
            assert float(row["effect"]) == pytest.approx(
                change[0] * deviation_of(case, row["name"]), rel=0.006, abs=1e-7
            )
        n_checked += 1
    for label, (effect,) in shown.effects:
        name, step, classes = re.fullmatch(r"(.*?)(?:=true| \+ (\S+))?(?: \((\d : \d)\))?", label).groups()
        if (change := rows.change(name, step and float(step))) is not None:
            change = -np.diff(change[list(map(int, classes.split(" : ")))]) if classes else change
            assert effect == pytest.approx(change[0], rel=1e-6, abs=1e-7), label
    assert n_checked >= 3


# --- scores ---


def with_keys(seed):
    """Return a case whose rows have three times or groups, and that key of ``[data]``. Each has other values.

    Means, quantiles and hashes come from all rows, so these cases do not depend on them. Nor do they depend on the
    choice among equally good models, which an L1 penalty alone leaves open, and the scales of an unpenalised one.
    """
    case, rng = drawn(seed), np.random.default_rng([seed, 1])
    table = case.table[case.table.get("w", 1.0) * np.ones(len(case.table)) > 0.0].fillna({"size": 3.0, "year": 2020})
    order = table["size"] + table.town.fillna("t0").str[1:].astype(int) * rng.choice([0.0, 0.5])
    order = (order + rng.choice([0.05, 1.0]) * rng.normal(size=len(table))).rank(method="first", pct=True)
    table = table.assign(key=np.searchsorted(np.cumsum(KEY_SIZES) / sum(KEY_SIZES), order))
    data = case.data | {"ignore": ["key"]}
    if data.pop("max_categories", None) and ["size", "plan"] not in data["pairs"]:
        data["max_categories"] = 4
    if data["bins"] == {"size": 5} or (not data["bins"] and ["size", "plan"] in data["pairs"]):
        data["bins"] = {"size": [2.0, 2.6, 3.2, 3.8]}
    penalty = {"l1": "both", "none": "l2" if case.entry == "scaled run" else "none"}.get(case.penalty, case.penalty)
    return case._replace(table=table, data=data, penalty=penalty), str(rng.choice(["time", "groups"]))


def approx(score):
    return pytest.approx(score, rel=1e-4, abs=1e-4)


def scores_of_new_model(session, case, trained, scored, keys):
    """Return the output of ``goco score`` for a model of the rows of some keys."""
    files = {part: f"{part} {case.data['source']}" for part in ("trained", "scored")}
    for part, own in (("trained", trained), ("scored", scored)):
        session.from_root(functools.partial(write, case.table[case.table.key.isin(own)], files[part]))
    data = case.data | {"source": files["trained"], "test_fraction": 0.0, "standardize": case.entry == "scaled run"}
    goco.train({"data": data, "model": keys}, out="new", force=True)
    return printed_scores(session, "new", files["scored"])


def printed_scores(session, directory, file):
    session.barrier()
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        assert main(["score", directory, file, "--json"]) == 0
    return json.loads(session.comm.bcast(printed.getvalue()))["model"]


@pytest.mark.variants(8)
@SEEDS
def test_the_test_score_is_that_of_a_model_without_the_test_rows(session, folder, seed):
    assert_test_score(session, folder, *with_keys(seed))


def assert_test_score(session, folder, case, by):
    case = case._replace(entry=case.entry if case.entry.endswith("run") else "run")
    session.from_root(lambda: write(case.table, case.data["source"]))
    result = train(case._replace(data=case.data | {by: "key", "test_fraction": 0.25}))
    session.barrier()
    record, sizes, keys = read_run(folder / "out").run["result"], case.table.key.value_counts(), model_keys(case)
    (tested,) = sizes.index[sizes == record["refit"]["test_rows"]]
    if keys.pop("search", False):  # its penalty stands beside the summed loss
        share = total_weight(case._replace(table=case.table[case.table.key != tested])) / total_weight(case)
        keys["l2"] = result.path["chosen"] / share
    assert_recorded(record, scores_of_new_model(session, case, sizes.index.drop(tested), [tested], keys), case)


def assert_recorded(record, right, case):
    score = next(right[name] for name in ("accuracy", "r2", "d2") if name in right)
    assert record["test_score"] == approx(score), case[:4]
    if "log_loss" in right:
        assert record["test_log_loss"]["model"] == approx(right["log_loss"]), case[:4]


@pytest.mark.variants(3)
@pytest.mark.parametrize("seed", range(40))
def test_the_test_score_and_the_coefficients_of_goco_are_those_of_its_saved_model(session, folder, seed):
    case, _ = with_keys(seed)
    case, latest = case._replace(penalty="l2" if seed % 2 else "weak"), f"latest {case.data['source']}"
    session.from_root(lambda: (write(case.table, case.data["source"]), write(case.table[case.table.key == 2], latest)))
    data = case.data | {"time": "key", "test_fraction": 0.25, "standardize": case.entry == "scaled run"}
    method = {"kind": "goco", "preconditioned": True, "average": True, "late_gradients": "wait"}
    model = model_keys(case) | {"refit": False}  # the saved model would otherwise have seen the test rows
    goco.train({"rounds": 60, "data": data, "model": model, "method": method}, out="out")
    right = printed_scores(session, "out", latest)
    assert_recorded(read_run(folder / "out").run["result"], right, case)
    assert_shown(folder, case._replace(table=case.table[case.table.key < 2]))


@pytest.mark.variants(8)
@SEEDS
def test_the_loss_of_a_fold_is_that_of_a_model_without_its_rows(session, seed):
    case, by = with_keys(seed)
    case = case._replace(entry=case.entry.removeprefix("scaled "))  # all folds have the scales of all rows
    session.from_root(lambda: write(case.table, case.data["source"]))
    folds = [([0], [1]), ([0, 1], [2])] if by == "time" else [([1, 2], [0]), ([0, 2], [1]), ([0, 1], [2])]
    strength = max(STRENGTHS.get(case.penalty) or 1e-4, 1e-5)
    ratio, keys = 0.5 * (case.penalty == "both"), model_keys(case._replace(penalty="none")) | {"scaled_penalty": False}
    options, is_beside_sum = {"cv": len(folds), "tol": 1e-9}, case.entry != "run" and case.kind not in POWERS
    if case.entry == "run":
        data, keys["l1"] = case.data | {by: "key", "test_fraction": 0.0}, ratio * strength
        path = {"penalty": "l2", "values": [0.1, (1 - ratio) * strength], "folds": len(folds), "tolerance": 1e-9}
        path = goco.train({"data": data, "model": keys, "path": path}).path
    elif is_beside_sum:
        model = goco.LogisticRegressionCV(Cs=[0.1, 1 / (300 * strength)], l1_ratios=[ratio], **options)
        path = fitted(model, case, **{by: "key"}).path_
    else:
        model = goco.TweedieRegressorCV(power=POWERS[case.kind], alphas=[0.1, strength], l1_ratio=ratio, **options)
        path = fitted(model, case, **{by: "key"}).path_
    right = []
    for trained, scored in folds:
        weight = total_weight(case._replace(table=case.table[case.table.key.isin(trained)]))
        own = strength * (300 / weight if is_beside_sum else 1.0)
        scores = scores_of_new_model(
            session, case, trained, scored, keys | {"l1": ratio * own, "l2": (1 - ratio) * own}
        )
        right.append(scores["log_loss"] if "log_loss" in scores else scores["deviance"] / 2)
    found = [fold[0][1] for fold in path["losses"]]
    assert sorted(found) == approx(sorted(right)), case[:4]


@pytest.mark.variants("all")
@pytest.mark.parametrize("seed", [10, 101], ids=["nested only without the test rows", "an empty bin in a pair"])
def test_rare_cases_have_the_right_test_score(session, folder, seed):
    test_the_test_score_is_that_of_a_model_without_the_test_rows(session, folder, seed)


@pytest.mark.variants("all")
@pytest.mark.parametrize("seed", [192, 90, 47], ids=["regions in a fit", "regions in a run", "an empty bin"])
def test_rare_cases_have_the_right_loss_of_a_fold(session, seed):
    test_the_loss_of_a_fold_is_that_of_a_model_without_its_rows(session, seed)


@pytest.mark.variants("all")
@pytest.mark.parametrize("is_nested", [True, False], ids=["a town without events", "a region"])
def test_a_value_of_the_test_rows_makes_no_groups_in_the_scored_model(session, folder, is_nested):
    """All test rows have new towns."""
    rng, key = np.random.default_rng(0), np.repeat(range(3), KEY_SIZES)
    town = rng.integers(6, size=len(key)) + 6 * (key == 2)
    region = np.minimum(town % 6, 2) if is_nested else np.where(key == 2, 2, rng.integers(2, size=len(key)))
    y = rng.poisson(np.exp(region + np.sin(town))) * (town != (6 if is_nested else 0))
    table = pd.DataFrame({"town": [f"t{k}" for k in town], "region": [f"r{k}" for k in region], "y": y, "key": key})
    data = {"source": "t.csv", "target": "y", "ignore": ["key"]}
    assert_test_score(session, folder, Case("poisson", "none", "run", data, table), "time")
