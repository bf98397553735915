"""A run on any number of ranks scores a fit without the test rows, and saves scikit-learn's model of all rows."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from sklearn import linear_model, metrics

import goco_mpi as goco
from goco_mpi.cli.main import main
from goco_mpi.data import readers
from goco_mpi.data.split import train_test
from goco_mpi.linear.paths.folds import RandomFolds
from goco_mpi.mpi.process.start import MPI
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.replay_run import replay

pytestmark = pytest.mark.mpi(min_size=1)
N_ROWS, NUMBERS = 1200, ["rate", "income"]
IS_TEST = np.isin(np.arange(N_ROWS), train_test(N_ROWS, 0.2, 0)[1])
TARGETS = {"least_squares": "price", "logistic": "is_dear", "softmax": "grade", "poisson": "count"}


def orders(n_shops=30):
    """Return a table that is sorted by its target, with one number in a large unit and one in a small one."""
    rng = np.random.default_rng(0)
    shop, (rate, income, noise) = rng.integers(n_shops, size=N_ROWS), rng.standard_normal((3, N_ROWS))
    score, years = 0.5 * rng.standard_normal(n_shops)[shop] + 0.6 * rate - 0.4 * income, rng.uniform(0.2, 2.0, N_ROWS)
    frame = pd.DataFrame({"rate": 0.05 + 0.01 * rate, "income": 4e4 + 1e4 * income, "shop": [f"s{k}" for k in shop]})
    frame = frame.assign(price=score + noise, count=rng.poisson(years * np.exp(score)), years=years)
    frame = frame.assign(is_dear=1 * (frame.price > 0.5), grade=np.digitize(frame.price, [-0.5, 0.5]))
    frame = frame.assign(weight=rng.uniform(0.5, 2.0, N_ROWS), day=rng.permutation(N_ROWS))
    return frame.sort_values("price", ignore_index=True)


def scaled(frame, weights=None):
    """Return the features as scikit-learn's users make them."""
    numbers = frame[NUMBERS] - np.average(frame[NUMBERS], axis=0, weights=weights)
    numbers /= np.sqrt(np.average(numbers**2, axis=0, weights=weights))
    return np.column_stack([numbers, pd.get_dummies(frame.shop)]).astype(float)


def predictions(frame, run="run"):
    model = goco.load_model(run)
    return model.predict_proba(frame) if hasattr(model, "classes_") else model.predict(frame)


def last_recorded_score():
    return np.genfromtxt("run/history.csv", delimiter=",", names=True, ndmin=1)["test_score"][-1]


@pytest.fixture
def experiment(session, tmp_path, monkeypatch):
    """A function that writes a table, of which each rank reads its part, and returns its experiment."""
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    monkeypatch.setattr("goco_mpi.pieces.slices.MIN_SLICED", 300)
    monkeypatch.chdir(session.comm.bcast(tmp_path))

    def written(frame, kind, data=(), columns=(*NUMBERS, "shop"), **model):
        session.barrier()
        session.from_root(lambda: frame.to_csv("orders.csv", index=False))
        data = {"source": "orders.csv", "target": TARGETS[kind], "columns": columns, **dict(data)}
        return {"data": data, "model": {"kind": kind, "search": False, **model}}

    return written


@pytest.mark.parametrize(
    ("kind", "data"),
    [("logistic", {}), ("softmax", {"weights": "weight", "partition": "iid"}), ("logistic", {"time": "day"})],
)
def test_classifier_is_scored_without_the_test_rows_and_saved_with_them(experiment, kind, data):
    frame = orders()
    result, weights = (
        goco.train(experiment(frame, kind, data), out="run"),
        frame.weight.to_numpy() ** ("weights" in data),
    )
    x, y, is_test = (
        scaled(frame, weights),
        frame[TARGETS[kind]],
        frame.day >= 0.8 * N_ROWS if "time" in data else IS_TEST,
    )

    def fitted(rows):
        model = linear_model.LogisticRegression(solver="newton-cholesky", tol=1e-10)
        return model.fit(x[rows], y[rows], weights[rows])

    np.testing.assert_allclose(predictions(frame), fitted(slice(None)).predict_proba(x), atol=1e-5)
    assert result.test_score == pytest.approx(fitted(~is_test).score(x[is_test], y[is_test], weights[is_test]))
    assert result.test_baseline == pytest.approx(
        np.bincount(y[is_test], weights[is_test]).max() / weights[is_test].sum()
    )
    assert result.history[-1]["test_score"] == last_recorded_score() == result.test_score
    refit = read_run(Path("run")).run["result"]["refit"]
    assert (refit["scored_model"], refit["saved_model"], refit["test_rows"]) == ("training_rows", "all_rows", 240)


@pytest.mark.parametrize("penalty", [{}, {"l2": 0.1}, {"l1": 0.01}], ids=str)
def test_regression_has_the_penalty_of_scaled_numbers_in_both_fits(experiment, penalty):
    frame = orders()
    result, x = goco.train(experiment(frame, "least_squares", **penalty), out="run"), scaled(frame)

    def fitted(rows):
        model = linear_model.Ridge(penalty.get("l2", 1e-12) * rows.sum())
        model = linear_model.Lasso(penalty["l1"], tol=1e-12) if "l1" in penalty else model
        return model.fit(x[rows], frame.price[rows])

    np.testing.assert_allclose(predictions(frame), fitted(np.ones(N_ROWS, bool)).predict(x), atol=1e-5)
    assert result.test_score == pytest.approx(fitted(~IS_TEST).score(x[IS_TEST], frame.price[IS_TEST]), abs=1e-6)


@pytest.mark.medium
def test_rates_with_categories_have_a_penalty_by_default(experiment):
    frame = orders()
    result, x = goco.train(experiment(frame, "poisson", {"exposure": "years"}), out="run"), scaled(frame)
    rates, years, counts = (frame["count"] / frame.years).to_numpy(), frame.years.to_numpy(), frame["count"].to_numpy()

    def expected(rows):
        model = linear_model.PoissonRegressor(alpha=1.0 / years[rows].sum(), solver="newton-cholesky", tol=1e-10)
        return years * model.fit(x[rows], rates[rows], years[rows]).predict(x)

    np.testing.assert_allclose(predictions(frame), expected(slice(None)), rtol=1e-5)
    constant = years * counts[IS_TEST].sum() / years[IS_TEST].sum()
    ours, of_constant = (
        metrics.mean_poisson_deviance(counts[IS_TEST], one[IS_TEST]) for one in (expected(~IS_TEST), constant)
    )
    assert result.test_score == pytest.approx(1.0 - ours / of_constant, abs=1e-6)


@pytest.mark.medium
def test_shard_store_is_refitted_with_its_test_rows(session, experiment):
    tables = experiment(frame := orders(), "least_squares", l2=0.1)
    of_table = goco.train(tables, out="table")
    keys = ["--shards", "7", "--target", "price", "--set", 'data.columns=["rate", "income", "shop"]']
    assert session.from_root(lambda: main(["shard", "orders.csv", "store", *keys])) == 0
    result = goco.train(tables | {"data": {"source": "store"}}, out="run")
    np.testing.assert_allclose(predictions(frame), predictions(frame, "table"), atol=1e-6)
    assert result.test_score == pytest.approx(of_table.test_score)


@pytest.mark.medium
def test_search_scores_random_folds_of_the_training_rows(experiment):
    frame = orders(200)
    result, x, y = goco.train(experiment(frame, "least_squares", search=True), out="run"), scaled(frame), frame.price

    def fitted(l2, rows):
        return linear_model.Ridge(l2 * N_ROWS).fit(x[rows], y[rows])

    def loss(l2, fold):
        trained, held = ((part > 0.0) & ~IS_TEST for part in RandomFolds(5).counts(fold, range(N_ROWS)))
        return metrics.mean_squared_error(y[held], fitted(l2, trained).predict(x[held])) / 2

    values, chosen = result.path["values"][0], result.path["chosen"]
    losses = np.array([[loss(l2, fold) for l2 in values] for fold in range(5)])
    np.testing.assert_allclose(np.squeeze(result.path["losses"]), losses, rtol=1e-3)
    assert min(values) < chosen == values[losses.mean(axis=0).argmin()] < max(values)
    np.testing.assert_allclose(predictions(frame), fitted(chosen, slice(None)).predict(x), atol=1e-5)
    assert result.test_score == pytest.approx(fitted(chosen, ~IS_TEST).score(x[IS_TEST], y[IS_TEST]), abs=1e-6)


@pytest.mark.medium
@pytest.mark.parametrize("few_held_out", [0.0, 0.5])
def test_score_of_many_rows_is_that_of_a_fit_without_the_test_rows(experiment, monkeypatch, few_held_out):
    monkeypatch.setattr("goco_mpi.linear.paths.plan.MANY_ROWS", 1000)
    monkeypatch.setattr("goco_mpi.linear.paths.short_search.FEW_ROWS", 1000)
    monkeypatch.setattr("goco_mpi.linear.refit.FEW_HELD_OUT", few_held_out)
    frame = orders(400)
    result, x, y = goco.train(experiment(frame, "least_squares", search=True), out="run"), scaled(frame), frame.price
    rows = ~IS_TEST & (RandomFolds(1).counts(0, range(N_ROWS))[0] > 0.0) if few_held_out else ~IS_TEST
    model = linear_model.Ridge(result.path["chosen"] * N_ROWS)
    assert result.test_score == pytest.approx(model.fit(x[rows], y[rows]).score(x[IS_TEST], y[IS_TEST]), abs=1e-3)
    np.testing.assert_allclose(predictions(frame), model.fit(x, y).predict(x), atol=1e-5)
    scored = read_run(Path("run")).run["result"]["refit"]["scored_model"]
    assert scored == ("search_rows" if few_held_out else "training_rows")


@pytest.fixture
def wide(monkeypatch):
    for module in "problem", "refit", "solvers.hessian_plan":
        monkeypatch.setattr(f"goco_mpi.linear.{module}.MAX_WHOLE", 100)


@pytest.mark.medium
def test_score_with_a_log_link_keeps_its_digits_on_many_wide_rows(experiment, monkeypatch, wide):
    exact = goco.train(tables := experiment(orders(400), "poisson"))
    monkeypatch.setattr("goco_mpi.linear.refit.MANY_ROWS", 1000)
    assert goco.train(tables).test_score == pytest.approx(exact.test_score, abs=1e-9)


@pytest.mark.medium
def test_score_of_many_wide_rows_takes_fewer_rounds_and_leaves_the_model(experiment, monkeypatch, wide):
    tables = experiment(frame := orders(400), "logistic")
    exact = goco.train(tables, out="exact")
    monkeypatch.setattr("goco_mpi.linear.refit.MANY_ROWS", 1000)
    assert goco.train(tables | {"rounds": 8, "checkpoint": {"every": 3}}, out="run").status == 0
    assert goco.train(tables, out="run", resume=True).nit < exact.nit

    x, y, run = scaled(frame), frame.is_dear, read_run(Path("run"))
    model = linear_model.LogisticRegression(solver="newton-cholesky", tol=1e-10)
    loss = metrics.log_loss(y[IS_TEST], model.fit(x[~IS_TEST], y[~IS_TEST]).predict_proba(x[IS_TEST]))
    assert run.run["result"]["test_log_loss"]["model"] == pytest.approx(loss, abs=5e-4)
    np.testing.assert_allclose(predictions(frame), model.fit(x, y).predict_proba(x), atol=1e-5)
    assert replay(run).agrees


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize(
    ("kind", "column", "factor"),
    [
        ("logistic", "rate", 1e-6),
        ("poisson", "income", 1e6),
        ("softmax", "rate", 1e6),
        ("least_squares", "price", 1e-6),
    ],
)
def test_unit_of_a_number_does_not_change_the_predictions(experiment, kind, column, factor):
    frame = orders()
    frame.loc[::7, "rate"] = np.nan
    other = frame.assign(**{column: factor * frame[column]})
    goco.train(experiment(other, kind, search=True), out="run")
    if MPI.COMM_WORLD.rank == 0:
        frame.to_csv("first.csv", index=False)
        tables = {"source": "first.csv", "target": TARGETS[kind], "columns": [*NUMBERS, "shop"]}
        keys = {"data": tables, "model": {"kind": kind, "search": True}}
        goco.train(keys, out="first", comm=MPI.COMM_SELF)
    MPI.COMM_WORLD.Barrier()
    found = predictions(other) / (factor if column == "price" else 1.0)
    np.testing.assert_allclose(found, predictions(frame, "first"), rtol=1e-5, atol=1e-6)


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize(("is_test", "search"), [(True, False), (False, True), (True, True)])
def test_extreme_held_out_row_does_not_spoil_the_next_fit(experiment, is_test, search):
    frame = orders()
    frame.loc[np.flatnonzero(is_test == IS_TEST)[3], "income"] = -1e9
    tables = experiment(frame, "poisson", search=search, scaled_penalty=False)
    result = goco.train(tables)
    tables["model"] |= {"l2": result.path["chosen"]} if search else {}
    direct = goco.train(tables | {"data": tables["data"] | {"test_fraction": 0.0}})
    assert result.success and result.fun == pytest.approx(direct.fun, rel=1e-9)


def test_table_of_counts_has_the_model_and_the_score_of_its_observations(experiment):
    rng, cells = np.random.default_rng(0), pd.DataFrame({"shop": [f"s{k}" for k in range(40)]})
    true, shown = rng.uniform(0.1, 0.9, 40), rng.integers(2000, 20000, 40)
    clicks = rng.binomial(shown, true)
    frame = pd.concat([cells.assign(n=clicks, is_dear=1), cells.assign(n=shown - clicks, is_dear=0)])
    result = goco.train(experiment(frame, "logistic", {"weights": "n"}, columns=["shop"]), out="run")
    np.testing.assert_allclose(predictions(cells)[:, 1], clicks / shown, atol=0.005)
    assert result.test_score == pytest.approx(np.average(np.maximum(true, 1.0 - true), weights=shown), abs=0.01)


@pytest.mark.medium
def test_class_of_only_test_rows_takes_no_more_rounds(experiment):
    frame, path = orders(), {"path": {"penalty": "l2", "count": 4, "folds": 2}}
    usual = goco.train(experiment(frame, "softmax") | path)
    frame.loc[np.flatnonzero(IS_TEST)[:2], "grade"] = 3
    result = goco.train(experiment(frame, "softmax") | path, out="run")
    assert result.success and result.nit < 2.5 * usual.nit and predictions(frame).shape[1] == 4
    without_refit = goco.train(experiment(frame, "softmax", refit=False) | path)
    assert without_refit.message.count("An intercept grows") == 1


@pytest.mark.medium
def test_folds_do_not_follow_the_period_of_a_table(experiment):
    rng, slot = np.random.default_rng(0), np.arange(144 * 20) % 144
    price = rng.standard_normal(144)[slot] + 0.5 * rng.standard_normal(len(slot))
    frame = pd.DataFrame({"shop": [f"s{k}" for k in slot], "price": price})
    tables = experiment(frame, "least_squares", {"test_fraction": 0.0}, columns=["shop"])
    result = goco.train(tables | {"path": {"penalty": "l2", "values": [1e-4, 1e-5]}})
    assert 2.0 * np.mean(result.path["losses"]) == pytest.approx(0.26, abs=0.03)


def stages(whole):
    """Return a round of the search, one of the fit that is scored, those of the scoring, and one of the last fit."""
    first = min(row["round"] for row in whole.history[1:])  # only the last fit knows its loss
    return [first // 2, first - 5, first - 3, first - 2, first + 1]


@pytest.fixture
def searched(experiment, monkeypatch):
    """An experiment with a search, and its result."""
    monkeypatch.setattr("goco_mpi.linear.paths.short_search.FEW_ROWS", 0)
    monkeypatch.setattr("goco_mpi.linear.problem.MAX_WHOLE", 100)
    monkeypatch.setattr("goco_mpi.linear.solvers.hessian_plan.MAX_WHOLE", 100)
    tables = experiment(orders(400), "logistic", search=True) | {"record": {"every": 1}}
    return tables, goco.train(tables)


def assert_same_run(result, whole):
    assert result.success and result.path["chosen"] == whole.path["chosen"]
    assert result.test_score == pytest.approx(whole.test_score) and result.fun == pytest.approx(whole.fun, rel=1e-10)
    np.testing.assert_allclose(result.x, whole.x, rtol=1e-4, atol=1e-5)


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("stage", range(5))
def test_stopped_run_has_a_model_and_resumes_to_the_same_one(searched, stage):
    tables, whole = searched
    stopped = goco.train(tables | {"rounds": stages(whole)[stage], "checkpoint": {"every": 3}}, out="run")
    assert stopped.status == 0 and stopped.test_score > stopped.test_baseline + 0.03
    assert last_recorded_score() == stopped.test_score
    refit = read_run(Path("run")).run["result"]["refit"]
    assert refit["saved_model"] == ["search_rows", "training_rows", *[refit["saved_model"]] * 2, "all_rows"][stage]
    if not stage:
        with pytest.warns(UserWarning, match="best model so far"):
            assert goco.load_model("run").coef_.any()
    assert_same_run(goco.train(tables, out="run", resume=True), whole)
    assert last_recorded_score() == pytest.approx(whole.test_score)
    assert replay(read_run(Path("run"))).agrees


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
@pytest.mark.variants(1)
@pytest.mark.parametrize(("stage", "frozen"), [(2, 0), (0, 1), (1, 0), (3, 1), (4, 0)])
def test_frozen_rank_changes_neither_the_model_nor_its_score(searched, stage, frozen):
    tables, whole = searched
    first = stages(whole)[stage]
    assert_same_run(goco.train(tables | {"inject": {"freezes": [[frozen, first, first + 6]]}}), whole)


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize(
    "keys",
    [{"stop": {"time_limit_s": 600}}, {"record": {"optimum": True}}, {"method": {"kind": "lbfgs"}}, {"rounds": 5000}],
    ids=str,
)
def test_limit_does_not_replace_the_search(searched, keys):
    tables, whole = searched
    assert_same_run(goco.train(tables | keys), whole)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("guess", "value", "kind"),
    [("logistic", 2, "softmax"), ("logistic", 0.5, "least_squares"), ("poisson", -1, "least_squares")],
)
def test_guessed_kind_gives_way_to_the_targets(experiment, guess, value, kind):
    frame = orders().astype({TARGETS[guess]: float})
    frame.loc[N_ROWS - 3, TARGETS[guess]] = value
    tables = experiment(frame, guess, guessed=True)
    result, model = goco.train(tables, out="run"), {"kind": kind, "search": False}
    assert read_run(Path("run")).run["config"]["model"]["kind"] == kind
    np.testing.assert_allclose(result.x, goco.train(tables | {"model": model}).x)
    np.testing.assert_allclose(goco.train(tables, out="run", resume=True).x, result.x)
    with pytest.raises(goco.InputError):
        goco.train(tables | {"model": {"kind": guess, "search": False}})


@pytest.mark.parametrize(("rounds", "left"), [(200, ["run"]), (2, ["run", "run.checkpoints"])])
def test_only_an_unfinished_run_leaves_a_directory_of_checkpoints(experiment, session, rounds, left):
    keys = experiment(orders(), "least_squares") | {"rounds": rounds, "checkpoint": {"every_s": 300.0}}
    goco.train(keys, out="run")
    session.barrier()
    folders = [path for path in Path().rglob("*") if path.is_dir()]
    assert sorted(path.name for path in folders if len(path.parts) == 1) == left
    assert all(any(path.iterdir()) for path in folders)


def test_a_run_that_diverges_leaves_no_directory(experiment, session):
    method = {"kind": "goco", "learning_rate": 1e9}
    keys = experiment(orders(), "least_squares") | {"method": method, "checkpoint": {"every_s": 300.0}}
    with pytest.raises(goco.RunError, match="diverged"):
        goco.train(keys, out="run")
    session.barrier()
    assert not list(Path().glob("run*"))
