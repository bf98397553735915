"""The table of a model for people, and the deviations by which it ranks the columns."""

import numpy as np
import pandas as pd
import pytest
import scipy.sparse as sp
from sklearn.datasets import dump_svmlight_file

from goco_mpi import LinearRegression, LogisticRegression, Ridge, train
from goco_mpi.cli.main import main
from goco_mpi.data import standardize
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.report import effects


@pytest.mark.parametrize("layout", [np.asarray, sp.csr_array])
@pytest.mark.parametrize(("n_entries", "error"), [(10**6, 1e-6), (4000, 0.1)])
def test_deviations_of_sorted_and_periodic_rows_are_right(layout, n_entries, error, monkeypatch):
    monkeypatch.setattr(standardize, "SAMPLED_ENTRIES", n_entries)
    k = np.arange(10_000.0)
    x = np.c_[1e12 + k, k % 10 == 3, k > 9000, 0 * k]
    rows = WeightedRows(layout(x), k, np.ones(len(k)))
    parts = [(rows, slice(0, 700)), (rows, np.arange(700, len(k)))]
    np.testing.assert_allclose(standardize.sampled_deviations(parts, 4, lambda own: [own]), x.std(axis=0), rtol=error)


def test_directory_without_deviations_lists_numbers_first(tmp_path, capsys):
    area, noise = np.random.default_rng(0).normal(size=(2, 200))
    frame = pd.DataFrame({"floor_space": 1e6 * area, "street": [f"s{k % 40}" for k in range(200)]})
    Ridge(out=tmp_path / "fit").fit(frame, area + noise)
    with np.load(file := tmp_path / "fit" / "preparation.npz") as arrays:
        others = {name: arrays[name] for name in arrays if name != "deviations"}
    np.savez(file, **others)
    assert main(["report", str(tmp_path / "fit")]) == 0
    assert "floor_space" in capsys.readouterr().out.partition("street=")[0]


def table_of(model, frame, y, tmp_path, *bases):
    model.set_params(out=tmp_path / "fit").fit(frame, y)
    shown = effects.shown_of(tmp_path / "fit", bases)
    return {row[0]: dict(zip(shown.titles, row, strict=True)) for row in shown.rows}


def test_columns_are_ranked_by_their_whole_contribution(tmp_path):
    rng = np.random.default_rng(0)
    frame = pd.DataFrame(rng.normal(size=(3000, 30)), columns=[f"measure{k}" for k in range(30)])
    shops, plans, has_gap = rng.integers(300, size=3000), rng.random(3000) < 0.9, rng.random(3000) < 0.5
    parts = {"shop": rng.normal(size=300)[shops], "measure0": 1.6 * has_gap, "plan": 2.0 * plans}
    y = sum(parts.values()) + 0.3 * frame.iloc[:, 1:].sum(axis=1)
    frame = frame.assign(measure0=frame.measure0.mask(has_gap), shop=[f"s{k}" for k in shops])
    rows = table_of(LinearRegression(), frame.assign(plan=np.where(plans, "usual", "rare")), y, tmp_path)
    columns = [(name.split()[0], float(row["spread"])) for name, row in rows.items() if row["spread"]]
    assert columns[:3] == [(name, pytest.approx(part.std(), rel=0.005)) for name, part in parts.items()]
    assert [name.partition("=")[0] for name in rows][1:7] == ["shop (300 values)", *["shop"] * 5]
    assert (rows["plan=rare"]["coefficient"], rows["plan=usual"]["coefficient"]) == ("0", "2")
    assert rows[f"shop=s{np.bincount(shops).argmax()}"]["coefficient"] == "0"


def test_odds_ratio_of_a_category_is_that_of_its_counts(tmp_path):
    frame = pd.DataFrame({"records": ["no"] * 80 + ["yes"] * 40})
    y = [0] * 20 + [1] * 60 + [0] * 30 + [1] * 10
    for fit_intercept, bases, name, ratio in [(True, (), "yes", "0.1111"), (False, ["records=yes"], "no", "9")]:
        model = LogisticRegression(C=np.inf, fit_intercept=fit_intercept)
        assert table_of(model, frame, y, tmp_path / name, *bases)[f"records={name}"]["odds ratio"] == ratio


def test_effects_of_standardized_sparse_features_have_their_deviations(tmp_path):
    x = np.random.default_rng(0).random((200, 2)) < 0.5
    dump_svmlight_file(1.0 * x, x @ [2.0, 1.0], str(tmp_path / "t.svm"))
    data = {"source": str(tmp_path / "t.svm"), "standardize": True, "test_fraction": 0.0}
    train({"data": data, "model": {"kind": "least_squares"}}, out=tmp_path / "run")
    assert [row[-1] for row in effects.shown_of(tmp_path / "run").rows[1:]] == [
        f"{one:.3g}" for one in [2, 1] * x.std(0)
    ]


@pytest.mark.filterwarnings("ignore:Some values lack a class")
def test_a_change_that_contains_a_combination_without_a_class_has_no_estimate(tmp_path):
    counts = {("a", "u"): (40, 20), ("a", "v"): (10, 10), ("b", "u"): (9, 0), ("b", "v"): (5, 5), ("c", "u"): (5, 10)}
    cells = [(*values, label) for values, own in counts.items() for label in (0, 1) for _ in range(own[label])]
    frame = pd.DataFrame(cells, columns=["job", "home", "y"])
    rows = table_of(LogisticRegression(C=np.inf, pairs=[("job", "home")]), frame[["job", "home"]], frame.y, tmp_path)
    assert rows["job=b"]["coefficient"] == rows["job & home=b & v"]["coefficient"] == "no estimate"
    assert (rows["job=c"]["odds ratio"], rows["home=v"]["odds ratio"]) == ("4", "2")
