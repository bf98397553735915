"""Runs and fits on several ranks choose the penalty that scikit-learn chooses on the same folds."""

import re

import numpy as np
import pandas as pd
import pytest
from resumed_runs import resumed_in
from sklearn import linear_model, metrics
from sklearn.model_selection import KFold

import goco_mpi as goco
from goco_mpi.cli.main import main
from goco_mpi.data import readers
from goco_mpi.linear.paths.folds import RandomFolds, SpreadFolds
from goco_mpi.mpi.process.start import MPI
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.replay_run import replay

pytestmark = [pytest.mark.mpi(min_size=1), pytest.mark.filterwarnings("ignore::FutureWarning", "ignore:The best")]
RNG, N_ROWS = np.random.default_rng(0), 240
X = RNG.standard_normal((N_ROWS, 12)) + 1.0
Y = X[:, :3].sum(axis=1) + 2.0 * RNG.standard_normal(N_ROWS)
X, Y, WEIGHTS = X[np.argsort(Y)], np.sort(Y), RNG.uniform(0.5, 3.0, N_ROWS)


def spread(n_folds, held_out=0.2, kind=SpreadFolds):
    folds = kind(n_folds, held_out)
    return [tuple(map(np.flatnonzero, folds.counts(fold, range(N_ROWS)))) for fold in range(n_folds)]


@pytest.fixture
def table(session, tmp_path, monkeypatch):
    """The sorted rows as a file, of which each rank reads its part."""
    path = session.comm.bcast(tmp_path) / "sorted.csv"
    frame = pd.DataFrame(X).add_prefix("x").assign(price=Y, is_dear=np.where(Y > 3.0, "yes", "no"), weight=WEIGHTS)
    session.from_root(lambda: frame.to_csv(path, index=False))
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    return path


def experiment(table, kind, **path):
    target, other = ("is_dear", "price") if kind == "logistic" else ("price", "is_dear")
    data = {"source": str(table), "target": target, "ignore": [other], "weights": "weight", "test_fraction": 0.0}
    return {"data": data, "model": {"kind": kind, "scaled_penalty": False}, "path": {"tolerance": 1e-8, **path}}


@pytest.mark.medium
@pytest.mark.parametrize(("cv", "splits"), [(3, spread(3)), (0.3, spread(1, 0.3))], ids=["folds", "held out"])
def test_file_and_uneven_parts_have_the_same_folds(session, table, cv, splits):
    theirs = linear_model.LassoCV(alphas=5, cv=splits, tol=1e-12, max_iter=10_000).fit(X, Y)
    own = np.split(np.arange(N_ROWS), [30, 30, *[200] * session.size][: session.size - 1])[session.rank]
    source = {"source": table, "ignore": ["is_dear", "weight"]}
    of_file = goco.LassoCV(alphas=5, cv=cv, tol=1e-9).fit(source, "price")
    of_parts = goco.LassoCV(alphas=5, cv=cv, tol=1e-9, distributed=True).fit(X[own], Y[own])
    for ours in (of_file, of_parts):
        np.testing.assert_allclose(ours.mse_path_.ravel(), theirs.mse_path_.ravel(), rtol=1e-7)
        np.testing.assert_allclose(ours.coef_, theirs.coef_, atol=1e-7)


@pytest.mark.medium
def test_all_ranks_take_the_random_folds_of_one(session):
    model = goco.RidgeCV(cv=KFold(3, shuffle=True, random_state=session.rank)).fit(X, Y)
    theirs = linear_model.RidgeCV(cv=KFold(3, shuffle=True, random_state=0)).fit(X, Y)
    assert model.best_score_ == pytest.approx(theirs.best_score_, rel=1e-9)


@pytest.mark.medium
def test_l1_path_of_a_run_is_that_of_lasso(session, table):
    tables = experiment(table, "least_squares", penalty="l1", count=6, folds=3) | {"record": {"optimum": True}}
    result = goco.train(tables, out=table.with_name("run"))
    first = linear_model.LassoCV(alphas=2).fit(X, Y, WEIGHTS).alphas_[0]
    splits = spread(3, kind=RandomFolds)
    theirs = linear_model.LassoCV(alphas=result.path["values"][0], cv=splits, tol=1e-12).fit(X, Y, WEIGHTS)
    assert result.success and result.path["values"][0][0] == pytest.approx(first)
    assert result.path["chosen"] == theirs.alpha_
    np.testing.assert_allclose(2.0 * np.squeeze(result.path["losses"]).T, theirs.mse_path_, rtol=1e-7)
    np.testing.assert_allclose(result.x, [*theirs.coef_, theirs.intercept_], atol=1e-6)
    error = metrics.mean_squared_error(Y, theirs.predict(X), sample_weight=WEIGHTS)
    assert result.fun == pytest.approx(0.5 * error + theirs.alpha_ * np.abs(theirs.coef_).sum())
    if session.root:
        assert result.record["loss_optimum"] == pytest.approx(result.fun)
        assert replay(read_run(table.with_name("run"))).agrees


@pytest.mark.medium
def test_stopped_path_has_no_model_and_resumes(session, table, capsys):
    values, out = [0.001, 1.0, 0.03], table.with_name("run")
    tables = experiment(table, "logistic", penalty="l2", values=values, folds=1, held_out=0.3)
    stopped = goco.train(tables | {"rounds": 20}, out=out)
    assert stopped.status == 0 and stopped.path["chosen"] is None and 0 < stopped.path["scored"] < 3
    with pytest.raises(goco.InputError, match="no model yet"):
        goco.load_model(out)
    if session.root:
        assert main(["report", str(out)]) == 0
        assert "model.l2 is not chosen yet" in capsys.readouterr().out
    session.barrier()
    result, ((train, test),) = goco.train(tables, out=out, resume=True), spread(1, 0.3, RandomFolds)
    assert resumed_in(out) > 10 and result.path["losses"][0][0][0] == stopped.path["losses"][0][0][0]

    def fitted(l2, rows):
        model = linear_model.LogisticRegression(C=1.0 / (l2 * WEIGHTS[rows].sum()), solver="newton-cg", tol=1e-12)
        return model.fit(X[rows], Y[rows] > 3.0, WEIGHTS[rows])

    losses = {
        l2: metrics.log_loss(Y[test] > 3.0, fitted(l2, train).predict_proba(X[test]), sample_weight=WEIGHTS[test])
        for l2 in sorted(values, reverse=True)
    }
    np.testing.assert_allclose(result.path["losses"][0][0], list(losses.values()), rtol=1e-6)
    np.testing.assert_allclose(
        goco.load_model(out).coef_, fitted(min(losses, key=losses.get), slice(None)).coef_, atol=1e-6
    )


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
def test_others_score_the_rows_of_a_slow_rank(session, table):
    tables = experiment(table, "least_squares", penalty="l2", values=[1.0, 0.01], folds=2)
    slow = goco.train(tables | {"inject": {"kind": "slow", "ranks": [0], "work_s": 0.002, "factor": 500.0}})
    np.testing.assert_allclose(slow.path["losses"], goco.train(tables).path["losses"], rtol=1e-12)
    assert slow.ranks[0]["shard_gradients"] < slow.ranks[1]["shard_gradients"]


@pytest.mark.medium
@pytest.mark.parametrize("by", ["groups", "time"])
@pytest.mark.parametrize("form", ["csv", "parquet", "store"])
def test_folds_and_test_rows_follow_a_column(session, table, by, form):
    number = np.random.default_rng(1).permutation(N_ROWS) % 5
    key = np.array(["31.12.1969", "15.01.2023", "02.02.2023", "28.02.2023", "01.01.2024"])[number]
    frame, source = pd.DataFrame(X).add_prefix("x").assign(key=key, y=Y), table.with_name(f"keyed.{form}")
    data = {"source": str(source), "target": "y", by: "key", "ignore": ["key"] * (by == "time")}
    session.from_root(lambda: (frame.to_parquet if form == "parquet" else frame.to_csv)(source, index=False))
    if form == "store":
        data, keys = {"source": f"{source}s"}, ["--set", f"data.{by}=key", "--set", "data.ignore=['key']"]
        assert (
            session.from_root(
                lambda: main(["shard", str(source), data["source"], "--shards", "9", "--target", "y", *keys])
            )
            == 0
        )
    path = {"penalty": "l1", "values": [0.1], "folds": 4 if by == "groups" else 3, "tolerance": 1e-9}
    model = {"kind": "least_squares", "scaled_penalty": False, "refit": False}
    result = goco.train({"data": data, "model": model, "path": path})

    def fitted(rows):
        return linear_model.Lasso(0.1, tol=1e-12).fit(X[rows], Y[rows])

    (tested,) = [k for k in range(5) if np.allclose(fitted(number != k).coef_, result.x[:-1], atol=1e-5)]
    folds = {k: (number != k) & (number != tested) for k in range(5) if k != tested}
    if by == "time":
        assert tested == 4
        folds = {k: number < k for k in (1, 2, 3)}
    errors = [np.mean((fitted(rows).predict(X) - Y)[number == k] ** 2) for k, rows in folds.items()]
    np.testing.assert_allclose(np.sort(2.0 * np.ravel(result.path["losses"])), sorted(errors), rtol=1e-6)


@pytest.mark.medium
@pytest.mark.filterwarnings("ignore:The weights are taken", "ignore:A fold has no")
@pytest.mark.parametrize("by", ["classes", "groups", "time", "counts"])
def test_folds_of_uneven_parts_are_those_of_one_rank(session, by):
    x, y, others = X[:, :3], np.digitize(np.arange(N_ROWS), [1, 8, 100]), {by: np.arange(N_ROWS) % 31}
    if by == "counts":
        x, y, others = np.tile(x[:120], (2, 1)), np.arange(N_ROWS) // 120, {"sample_weight": others[by]}
    others.pop("classes", None)
    own = np.split(np.arange(N_ROWS), [3, 3, *[200] * session.size][: session.size - 1])[session.rank]
    options = {"Cs": [0.1], "cv": 3, "tol": 1e-9, "distributed": True}
    alone = goco.LogisticRegressionCV(comm=MPI.COMM_SELF, **options).fit(x, y, **others)
    parts = goco.LogisticRegressionCV(**options).fit(x[own], y[own], **{name: one[own] for name, one in others.items()})
    np.testing.assert_allclose(parts.scores_[1], alone.scores_[1], rtol=1e-6)


@pytest.mark.parametrize("cv", [None, 3])
def test_own_scorer_chooses_alike_on_all_ranks(session, cv):
    options = {"cv": cv, "scoring": lambda model, x, y: -np.abs(model.predict(x) - y).max()}
    ours, theirs = (one.RidgeCV([1.0, 100.0], **options).fit(X, Y) for one in (goco, linear_model))
    assert (ours.alpha_, ours.best_score_) == (theirs.alpha_, pytest.approx(theirs.best_score_))


@pytest.mark.medium
@pytest.mark.parametrize("entry", ["run", "fit"])
def test_report_begins_with_the_largest_effects(session, table, entry, capsys):
    frame = pd.DataFrame({"area": 1e9 + 1e4 * Y, "rate": 1e-6 * X[:, 11], "rooms": X[:, 10]})
    frame = frame.assign(street=[f"s{k % 40}" for k in range(N_ROWS)], y=10.0 * Y + 3.0 * X[:, 10] + X[:, 9])
    session.from_root(lambda: frame.to_csv(table, index=False))
    out = table.with_name("out")
    if entry == "run":
        goco.train({"data": {"source": str(table), "target": "y"}, "model": {"kind": "least_squares"}}, out=out)
    else:
        goco.Ridge(out=out).fit(table, "y")
    if session.root:
        assert main(["report", str(out)]) == 0
        assert re.findall(r"\b(area|rooms|rate|street=\w+) +\W +[-\d]", capsys.readouterr().out)[:2] == [
            "area",
            "rooms",
        ]
