"""Fits with infinite coefficients converge, and what training has not seen falls back on what it has."""

from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
import pytest
from sklearn.linear_model import LogisticRegression
from sklearn.preprocessing import OneHotEncoder

import goco_mpi as goco
from goco_mpi.cli.main import main
from goco_mpi.data import readers
from goco_mpi.linear import scored_model
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.replay_run import replay

pytestmark = [
    pytest.mark.mpi(min_size=1),
    pytest.mark.filterwarnings("ignore:X has values that training has not seen", "ignore:Some values"),
]
PAIR = [["shop", "plan"]]
UNPENALISED = {"kind": "poisson", "l2": 0.0, "refit": False}
ENTRIES = pytest.mark.parametrize("entry", ["fit", "run"])


@pytest.fixture
def trained(session, tmp_path, monkeypatch):
    """A function that returns the model of a table without a penalty, from a fit or a run."""
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    monkeypatch.chdir(session.comm.bcast(tmp_path))

    def train(table, entry, kind, errors=None, **data):
        session.from_root(lambda: table.to_csv("t.csv", index=False))
        data |= {"source": "t.csv", "target": "y"}
        if entry == "fit":
            models = {"least_squares": goco.LinearRegression(), "poisson": goco.PoissonRegressor(alpha=0)}
            model = models.get(kind, goco.LogisticRegression(C=np.inf))
            return model.set_params(standard_errors=errors, out="out").fit(data)
        model = {"kind": kind, "l2": 0} | ({"standard_errors": errors} if errors else {})
        assert goco.train({"data": data, "model": model}, out="out").success
        return goco.load_model("out")

    return train


def orders(n_rows=700):
    """Return sorted counts, with rare shops and plans."""
    rng = np.random.default_rng(0)
    shop, plan = np.sort(rng.geometric(0.2, n_rows)), rng.choice(3, n_rows, p=[0.7, 0.2, 0.1])
    table = pd.DataFrame(
        {"shop": [f"s{k}" for k in shop], "plan": [f"p{k}" for k in plan], "x": rng.normal(size=n_rows)}
    )
    return table.assign(y=rng.poisson(np.exp(0.3 * np.sin(shop) + 0.3 * plan + 0.4 * table.x - 1.0)))


def new_combinations(table):
    every = pd.MultiIndex.from_product([table.shop.unique(), table.plan.unique()], names=PAIR[0])
    return every.difference(pd.MultiIndex.from_frame(table[PAIR[0]])).to_frame(index=False).assign(x=0.0)


def means(model, rows):
    return model.predict_proba(rows)[:, 1] if hasattr(model, "classes_") else model.predict(rows)


@pytest.mark.medium
@pytest.mark.variants("all")
@ENTRIES
@pytest.mark.parametrize("kind", ["logistic", "poisson"])
def test_combinations_without_events_converge_to_the_result_of_statsmodels(trained, entry, kind):
    import statsmodels.api as sm

    table = orders().assign(y=orders().y.clip(upper=1 if kind == "logistic" else None))
    model = trained(table, entry, kind, "classical", pairs=PAIR)
    x = pd.get_dummies(table.shop + table.plan, dtype=float).assign(x=table.x)
    right = sm.GLM(table.y, x, sm.families.Binomial() if kind == "logistic" else sm.families.Poisson()).fit()
    np.testing.assert_allclose(means(model, table), right.mu, atol=1e-6)
    found = pd.DataFrame(model.coef_table()).set_index("name")
    np.testing.assert_allclose(found.loc["x"][:2], [right.params.x, right.bse.x], rtol=1e-6)
    events = table.groupby("shop").y.sum()
    assert set(found.standard_error["shop=" + events.index[events == 0]].isna()) == {True}
    assert entry == "run" or np.max(model.n_iter_) <= 40
    ratios = means(model, new_combinations(table)) / table.y.mean()
    assert 0.1 < ratios.min() < ratios.max() < 10


@pytest.mark.medium
def test_a_run_with_infinite_coefficients_replays(session, trained):
    session.from_root(lambda: orders().to_csv("t.csv", index=False))
    goco.train({"data": {"source": "t.csv", "target": "y"}, "model": UNPENALISED, "rounds": 15}, out="out")
    assert replay(read_run(Path("out"))).agrees


@pytest.mark.medium
def test_a_resumed_run_keeps_its_coefficients_finite(session, trained):
    session.from_root(lambda: orders().to_csv("t.csv", index=False))
    tables = {"data": {"source": "t.csv", "target": "y"}, "model": UNPENALISED, "checkpoint": {"every": 5}}
    goco.train(tables | {"rounds": 15}, out="out")
    resumed, whole = goco.train(tables | {"rounds": 200}, out="out", resume=True), goco.train(tables, out="whole")
    assert resumed.fun == pytest.approx(whole.fun, rel=1e-12)
    assert np.abs(resumed.x).max() < 25


def test_a_number_that_only_one_class_has_takes_few_more_passes():
    table = orders()
    rows = table.drop(columns="y").assign(refunds=np.where((table.y == 0) & (table.x > 1), 1 + table.index % 3, 0))
    assert goco.LogisticRegression(C=np.inf).fit(rows, table.y > 0).n_iter_[0] <= 45


@pytest.mark.variants("all")
@ENTRIES
def test_a_new_combination_gets_the_model_without_the_pair(trained, entry):
    table = orders().assign(w=lambda rows: np.exp(rows.x)).drop(columns="x")
    new = new_combinations(table)
    x = pd.get_dummies(pd.concat([table, new])[PAIR[0]]).to_numpy(float)
    roots = np.sqrt(table.w.to_numpy())
    right = x[len(table) :] @ np.linalg.lstsq(x[: len(table)] * roots[:, None], table.y * roots, rcond=None)[0]
    model = trained(table, entry, "least_squares", pairs=PAIR, weights="w")
    np.testing.assert_allclose(model.predict(new), right, atol=1e-7)
    np.testing.assert_allclose(goco.load_model("out").predict(new), right, atol=1e-7)


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    "model",
    [
        goco.Ridge(0.01),
        goco.RidgeCV([0.01]),
        goco.Lasso(0.01),
        goco.ElasticNet(1e-4),
        goco.Ridge(0.01, fit_intercept=False),
    ],
    ids=repr,
)
@pytest.mark.parametrize("pair", [("shop", "plan"), ("x", "plan")], ids="-".join)
def test_prices_that_add_up_do_so_for_new_combinations(model, pair):
    rng = np.random.default_rng(0)
    rows = pd.DataFrame(
        {"shop": rng.choice([*"ABC"], 900), "plan": rng.choice([*"ab"], 900), "x": rng.normal(size=900)}
    )
    prices = rows.shop.map({"A": 100, "B": 150, "C": 200}) + 100 * (rows.plan == "b") + 20 * rows.x
    is_new = (rows.plan == "b") & ((rows.shop == "C") | (rows.x > 0.0))
    model.set_params(pairs=[pair]).fit(rows[~is_new], prices[~is_new])
    np.testing.assert_allclose(model.predict(rows), prices, atol=1.0)
    in_new_shop = model.predict(pd.DataFrame({"shop": "new", "plan": ["a", "b"], "x": -1.0}))
    assert in_new_shop[1] - in_new_shop[0] == pytest.approx(100, abs=1.0)


def test_test_rows_of_new_combinations_are_scored_as_the_saved_model_predicts_them(session, trained):
    rows = pd.DataFrame({"shop": [*"AABB"] * 50 + [*"CC"] * 30, "plan": [*"abab"] * 50 + ["a"] * 30 + ["b"] * 30})
    table = rows.assign(y=rows.shop.map(ord) + 5 * (rows.plan == "b"), day=range(260))
    session.from_root(lambda: table.to_csv("t.csv", index=False))
    data = {"source": "t.csv", "target": "y", "time": "day", "pairs": PAIR, "columns": PAIR[0]}
    model = {"kind": "least_squares", "l2": 0.0, "refit": False}
    assert goco.train({"data": data, "model": model}).test_score == pytest.approx(1.0)


def postcodes(n_on_border=0):
    """Each region has three equal postcodes. The first two also have many small ones without events."""
    rows = [
        (f"r{r}", f"c{r}{c}", (1 + k % 2) * (k < 10 + 10 * r)) for r in range(4) for c in range(3) for k in range(60)
    ]
    rows += [(f"r{c % 2}", f"small{c}", 0) for c in range(30) for _ in range(3)]
    rows += [(f"r{r}", "border", (1 + k % 2) * (k < 10 + 10 * r)) for r in range(2) for k in range(n_on_border)]
    return pd.DataFrame(rows, columns=["region", "postcode", "y"])


NEW_POSTCODES = pd.DataFrame({"region": ["r0", "r1", "r2", "r3"], "postcode": "new"})


@pytest.mark.medium
@pytest.mark.variants(4)
@ENTRIES
@pytest.mark.parametrize("kind", ["poisson", "logistic", "softmax"])
@pytest.mark.parametrize("n_on_border", [0, 60])
def test_a_new_postcode_gets_the_rate_of_its_region(trained, entry, kind, n_on_border):
    table, new = postcodes(n_on_border), NEW_POSTCODES
    model = trained(table.assign(y=table.y.clip(upper=1 if kind == "logistic" else 2)), entry, kind)
    outcomes = {"poisson": table.y, "logistic": table.y > 0, "softmax": table.y == 1}[kind]
    groups = table.region.replace({"r1": "r0"} if n_on_border else {})  # a border joins two regions
    found = pd.Series(means(model, new), new.region)[table.region].groupby(groups.to_numpy()).mean()
    np.testing.assert_allclose(found, outcomes.groupby(groups).mean(), rtol=0.06)


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.filterwarnings("ignore::sklearn.exceptions.ConvergenceWarning")
@pytest.mark.parametrize("entry", ["fit", "run", "scaled run", "run without refit"])
def test_a_new_postcode_gets_the_rate_of_its_region_after_a_weak_penalty_was_chosen(session, trained, entry):
    table, data, models = postcodes(), {"source": "t.csv", "target": "y"}, []
    session.from_root(lambda: table.to_csv("t.csv", index=False))
    if entry == "fit":
        models.append(goco.PoissonRegressorCV(alphas=[1e-8], cv=2, out="out").fit(data))
    else:
        data |= {"standardize": entry == "scaled run", "test_fraction": 0.01}
        model, path = {"kind": "poisson", "refit": entry.endswith("run")}, {"penalty": "l2", "values": [1e-8]}
        goco.train({"data": data, "model": model, "path": path}, out="out")
    for model in [*models, goco.load_model("out")]:
        np.testing.assert_allclose(model.predict(NEW_POSTCODES), table.groupby("region").y.mean(), rtol=0.1)
    with np.load("out/preparation.npz") as stored:
        assert "category_groups" in stored and "category_kinds" not in stored


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("weight", "l1", "strength", "is_weak"), [(1e-3, 0.0, 1e-2, True), (1e3, 0.0, 1e-5, False), (1, 8e-5, 8e-5, False)]
)
def test_a_chosen_penalty_is_as_weak_as_a_fixed_one(session, trained, weight, l1, strength, is_weak):
    session.from_root(lambda: postcodes().assign(w=weight).to_csv("t.csv", index=False))
    data = {"source": "t.csv", "target": "y", "weights": "w", "test_fraction": 0.0}
    model, path = {"kind": "poisson", "l1": l1}, {"penalty": "l2", "weights_are_counts": False, "folds": 2}
    goco.train({"data": data, "model": model | {"l2": strength}}, out="fixed")
    found = goco.train({"data": data, "model": model, "path": path | {"values": [strength]}}, out="path")
    with np.load("path/preparation.npz") as stored:
        assert ("category_groups" in stored) == is_weak and "have no events" not in found.message
    np.testing.assert_allclose(*(goco.load_model(one).predict(NEW_POSTCODES) for one in ("path", "fixed")), rtol=1e-5)


@pytest.mark.medium
@pytest.mark.filterwarnings("ignore::sklearn.exceptions.ConvergenceWarning")
def test_a_chosen_penalty_gives_the_model_of_a_fixed_one_beside_a_value_without_weight():
    rows, y = orders()[["shop", "plan"]], orders().y
    models = goco.PoissonRegressorCV(alphas=[1e-6], cv=2), goco.PoissonRegressor(alpha=1e-6, tol=1e-9)
    found = [one.fit(rows, y, 1.0 * (rows.plan != "p2")).predict(rows.assign(shop="new")) for one in models]
    np.testing.assert_allclose(*found, rtol=1e-4)


@pytest.mark.medium
@pytest.mark.filterwarnings("error:Some values")
@pytest.mark.parametrize("ratio", [0.3, 0.5])
def test_rounding_does_not_make_the_penalty_of_c_10_a_weak_one(ratio):
    """With the ratio 0.3, its two parts add up to just below 0.1. A new value keeps the coefficient 0."""
    rows, y = postcodes().drop(columns="y"), postcodes().y > 0
    encoder = OneHotEncoder(handle_unknown="ignore").fit(rows)
    expected = LogisticRegression(C=10, l1_ratio=ratio, solver="saga", tol=1e-7, max_iter=10**5, random_state=0)
    expected = expected.fit(encoder.transform(rows), y).predict_proba(encoder.transform(NEW_POSTCODES[list(rows)]))
    for model in (
        goco.LogisticRegressionCV(Cs=[10], l1_ratios=[ratio], cv=2),
        goco.LogisticRegression(C=10, l1_ratio=ratio),
    ):
        np.testing.assert_allclose(model.fit(rows, y).predict_proba(NEW_POSTCODES), expected, rtol=1e-3)


@pytest.mark.medium
def test_a_path_searches_each_fold_once_for_nested_columns_also_if_it_is_resumed(session, trained, monkeypatch):
    session.from_root(lambda: postcodes().to_csv("t.csv", index=False))
    data = {"source": "t.csv", "target": "y", "test_fraction": 0.0}
    tables = {"data": data, "model": {"kind": "poisson"}, "checkpoint": {"every": 1}}
    tables["path"] = {"penalty": "l2", "values": [1.0, 1e-5, 1e-6, 1e-7], "folds": 2}
    monkeypatch.setattr(scored_model, "nested_links", searches := mock.Mock(wraps=scored_model.nested_links))
    whole = goco.train(tables, out="whole")
    assert 0 < searches.call_count <= 3  # the last one is for the saved model
    n_scored = 0
    for rounds in range(10, whole.nit, 10):
        n_scored = goco.train(tables | {"rounds": rounds}, out="out", resume=True).path["scored"]
        if n_scored >= 2:
            break
    assert n_scored in (2, 3)
    resumed = goco.train(tables, out="out", resume=True)
    np.testing.assert_allclose(resumed.path["losses"], whole.path["losses"], rtol=1e-6)


def test_a_rare_class_does_not_hide_the_columns_of_a_new_combination():
    """The odds of class 1 are 1, 4 and 3 in the known combinations. Each but the first lacks class 2."""
    counts = {("A", "a"): [200, 200, 2], ("B", "a"): [100, 400, 0], ("A", "b"): [100, 300, 0]}
    table = pd.DataFrame([(*cell, y) for cell, own in counts.items() for y in np.repeat(range(3), own)])
    model = goco.LogisticRegression(C=100, pairs=PAIR).fit(table[[0, 1]].set_axis(PAIR[0], axis=1), table[2])
    assert means(model, pd.DataFrame({"shop": ["B"], "plan": "b"}))[0] == pytest.approx(12 / 13, abs=0.01)


@pytest.mark.variants("all")
@pytest.mark.parametrize("shift", [0.0, 0.7], ids=["alone", "with a category"])
def test_a_number_that_separates_the_classes_is_named_beside_a_rare_value(shift):
    table = orders()
    with pytest.warns(UserWarning, match="features separate the classes"):
        goco.LogisticRegression(C=np.inf).fit(table[["shop", "x"]], table.x > shift * (table.shop < "s3"))


def test_a_warm_start_at_huge_coefficients_reaches_the_optimum():
    rows, y = orders()[["shop", "x"]], orders().y > 0
    model = goco.LogisticRegression(C=np.inf, warm_start=True).fit(rows, y)
    right = means(model, rows)
    model.coef_[0, 1:] += 1e30
    model.intercept_ -= 1e30
    np.testing.assert_allclose(means(model.fit(rows, y), rows), right, atol=1e-6)


def test_a_new_combination_with_a_number_says_what_it_has_lost():
    table = orders()
    model = goco.Ridge(pairs=[("x", "plan")]).fit(table[["x", "plan"]], table.y)
    with pytest.warns(UserWarning, match="1 in 'x & plan'. A new combination loses a part of the trend"):
        model.predict(pd.DataFrame({"x": [1.0], "plan": "new"}))


@pytest.mark.filterwarnings("ignore:The features separate")
def test_a_new_value_is_in_doubt_if_each_known_one_has_a_single_class(trained):
    table = pd.DataFrame({"shop": [f"s{k // 10}" for k in range(200)], "y": [1] * 50 + [0] * 150})
    assert 0.1 < means(trained(table, "fit", "logistic"), pd.DataFrame({"shop": ["new"]}))[0] < 0.5


def test_a_bin_whose_rows_have_no_weight_gets_its_neighbour():
    ages = pd.DataFrame({"age": np.arange(20.0, 90.0)})
    model = goco.LinearRegression(bins={"age": [40, 60, 80]}).fit(ages, ages.age, sample_weight=1.0 * (ages.age <= 80))
    assert model.predict(ages)[-1] == pytest.approx(70.5)


@pytest.mark.variants(4)
@ENTRIES
@pytest.mark.parametrize(("n_rows", "base"), [(9, "Rome"), (10, "Aachen")])
def test_only_a_base_with_too_few_rows_is_replaced(trained, session, capsys, entry, n_rows, base):
    table = pd.DataFrame({"city": ["Aachen"] * n_rows + ["Bonn"] * 40 + ["Rome"] * 50, "y": np.sin(range(n_rows + 90))})
    model = trained(table, entry, "least_squares", "robust")
    variances = table.groupby("city").y.var(ddof=0) / table.city.value_counts()
    assert model.coef_table()["standard_error"][2] == pytest.approx(np.sqrt(variances["Bonn"] + variances[base]))
    assert ("'city=Aachen' has too few rows" in capsys.readouterr().err) == (base == "Rome")
    assert model.coef_table("city=Aachen")["coefficient"][1] == 0.0
    assert not capsys.readouterr().err
    for flags in ([], ["--coefficients=c.csv"]) if session.root else ():
        assert main(["report", "out", *flags]) == 0
        assert ("too few rows" in " ".join("".join(capsys.readouterr()).split())) == (base == "Rome")


def test_a_rare_combination_of_two_bases_is_named(trained, capsys):
    table = pd.DataFrame({"shop": ["A", *"ABB" * 30], "plan": ["a", *"bab" * 30], "y": np.sin(range(91))})
    trained(table, "fit", "least_squares", "robust", pairs=PAIR).coef_table()
    assert "'shop & plan=A & a' joins two bases" in capsys.readouterr().err
