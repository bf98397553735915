"""``model.search`` on any number of ranks: its fits are those of scikit-learn, and it takes few passes."""

from collections import Counter
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from sklearn import linear_model, metrics

import goco_mpi as goco
from goco_mpi.cli.main import main
from goco_mpi.data import readers
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.paths.folds import RandomFolds
from goco_mpi.mpi.process.start import MPI
from goco_mpi.pieces.sums import Computation, Sum
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.replay_run import replay

pytestmark = pytest.mark.mpi(min_size=1)


def orders(n_rows, n_values, effect=0.6):
    """Return a table with two categories that is sorted by its target."""
    rng = np.random.default_rng(0)
    codes, offset = rng.integers(n_values, size=(2, n_rows)), 0.5 * rng.standard_normal(n_rows)
    score = effect * rng.standard_normal((2, n_values))[[[0], [1]], codes].sum(axis=0)
    frame = pd.DataFrame({"shop": codes[0], "item": codes[1]}).map("v{}".format)
    frame = frame.assign(price=score + rng.standard_normal(n_rows), weight=rng.uniform(0.5, 2.0, n_rows), offset=offset)
    frame = frame.assign(is_dear=1 * (frame.price > 0.5), count=rng.poisson(np.exp(score + offset)))
    frame = frame.assign(grade=np.digitize(frame.price, [-0.5, 0.5]), key=rng.integers(40, size=n_rows))
    return frame.sort_values("price", ignore_index=True)


@pytest.fixture
def experiment(session, tmp_path, monkeypatch):
    """A function that writes a table, of which each rank reads its part, and returns the experiment with a search."""
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    monkeypatch.setattr("goco_mpi.pieces.slices.MIN_SLICED", 1000)
    monkeypatch.chdir(session.comm.bcast(tmp_path))

    def written(frame, kind, target, **keys):
        session.from_root(lambda: frame[["shop", "item", target, *keys.values()]].to_csv("orders.csv", index=False))
        data = {"source": "orders.csv", "target": target, "test_fraction": 0.0, **keys}
        return {"data": data, "model": {"kind": kind, "search": True}}

    return written


def curve(result):
    return result.path["values"][0], result.path["losses"][0][0]


@pytest.mark.medium
@pytest.mark.parametrize("effect", [0.0, 0.6, 5.0], ids=["noise", "weak", "strong"])
def test_search_ends_beside_the_best_ridge(experiment, monkeypatch, effect):
    monkeypatch.setattr("goco_mpi.linear.paths.short_search.FEW_ROWS", 0)
    frame = orders(1000, 60, effect)
    result = goco.train(experiment(frame, "least_squares", "price", weights="weight"))
    x, y, weights = pd.get_dummies(frame[["shop", "item"]]).to_numpy(float), frame.price.to_numpy(), frame.weight.values
    train, held = (part > 0.0 for part in RandomFolds(1).counts(0, range(len(y))))

    def fitted(l2, rows):
        return linear_model.Ridge(l2 * weights.sum()).fit(x[rows], y[rows], weights[rows])

    def loss(l2):
        return metrics.mean_squared_error(y[held], fitted(l2, train).predict(x[held]), sample_weight=weights[held]) / 2

    values, losses = curve(result)
    assert result.success and values == sorted(values, reverse=True) and len(values) < 10
    np.testing.assert_allclose(losses, list(map(loss, values)), rtol=1e-4)
    assert loss(result.path["chosen"]) < 1.005 * min(map(loss, np.logspace(-7, 2, 28)))
    model = fitted(result.path["chosen"], slice(None))
    error = metrics.mean_squared_error(y, model.predict(x), sample_weight=weights)
    assert result.fun == pytest.approx(0.5 * (error + result.path["chosen"] * model.coef_ @ model.coef_))


@pytest.mark.medium
def test_search_passes_its_limit_while_the_gains_are_large(experiment, monkeypatch):
    monkeypatch.setattr("goco_mpi.config.solver_plans.FITS_OF_SEARCH", 3)
    result = goco.train(experiment(orders(1000, 60, 5.0), "least_squares", "price"))
    values, losses = curve(result)
    of_least_squares = 0.5 * (1.0 + 120 / 800)  # noise of variance 1, and 120 coefficients from 800 rows
    assert len(values) > 3 and min(losses) < of_least_squares + 0.01 * losses[0]
    assert "model.search" not in result.message


@pytest.mark.medium
@pytest.mark.parametrize(
    ("kind", "target", "keys"),
    [
        ("logistic", "is_dear", {"weights": "weight"}),
        ("logistic", "is_dear", {"time": "key"}),
        ("softmax", "grade", {}),
        ("poisson", "count", {"offset": "offset"}),
        ("least_squares", "price", {"groups": "key"}),
    ],
)
def test_ranks_choose_as_one_and_fit_all_rows(session, experiment, kind, target, keys):
    tables = experiment(orders(4000, 1500), kind, target, **keys)
    result, alone = goco.train(tables), goco.train(tables, comm=MPI.COMM_SELF)
    assert result.success and curve(result)[0] == curve(alone)[0] and result.path["chosen"] == alone.path["chosen"]
    np.testing.assert_allclose(curve(result)[1], curve(alone)[1], rtol=1e-3)
    tables["model"]["l2"] = result.path["chosen"]
    fixed = goco.train(tables)
    assert fixed.path is None and result.fun == pytest.approx(fixed.fun, rel=1e-9)
    np.testing.assert_allclose(result.x, fixed.x, atol=1e-4)


@pytest.mark.medium
def test_search_of_many_rows_repeats_no_work(session, experiment, monkeypatch):
    monkeypatch.setattr("goco_mpi.linear.paths.plan.MANY_ROWS", 1000)
    monkeypatch.setattr("goco_mpi.linear.paths.short_search.FEW_ROWS", 1000)
    tables = experiment(orders(8000, 1500, 0.3), "logistic", "is_dear") | {"method": {"tolerance": 1e-4}}
    sums, answer = Counter(), Computation.answer

    def counted(computation, value):
        sums.update([computation.request.name] if isinstance(computation.request, Sum) else [])
        answer(computation, value)

    monkeypatch.setattr(Computation, "answer", counted)
    monkeypatch.setattr(WeightedRows, "chosen", lambda *_: pytest.fail("Rows are copied."))
    result = goco.train(tables, comm=MPI.COMM_SELF)
    assert result.success and sums["held-out loss"] == result.path["fits"] == 3
    assert sums["counts"] == sums["moments"] == 1 and sums["hessian"] <= 2 and sums["gradient"] <= 25


@pytest.mark.medium
@pytest.mark.parametrize("rounds", [8, 17, 26])
def test_stopped_search_resumes_whatever_the_limits(session, experiment, rounds):
    tables = experiment(orders(4000, 1500), "logistic", "is_dear") | {"checkpoint": {"every": 3}}
    whole = goco.train(tables, out="whole")
    stopped = goco.train(tables | {"rounds": rounds}, out="run")
    assert stopped.status == 0 and stopped.path["scored"] <= whole.path["scored"]
    result = goco.train(tables | {"rounds": 500}, out="run", resume=True)
    assert result.success and result.path["chosen"] == whole.path["chosen"]
    assert result.fun == pytest.approx(whole.fun, rel=1e-9)


@pytest.mark.medium
def test_run_without_search_resumes_without_it(experiment):
    tables = experiment(orders(1000, 60), "logistic", "is_dear") | {"checkpoint": {"every": 1}}
    del tables["model"]["search"]
    assert goco.train(tables | {"rounds": 3}, out="run").path is None
    result = goco.train(tables, out="run", resume=True)
    assert result.success and result.path is None


@pytest.mark.medium
def test_search_is_reported_replayed_and_started_warm(session, experiment, tmp_path, capsys):
    tables = experiment(orders(1000, 60), "logistic", "is_dear")
    cold = goco.train(tables, out="cold")
    warm = goco.train(tables, warm_start="cold")
    assert warm.path["chosen"] == cold.path["chosen"] and warm.fun == pytest.approx(cold.fun)
    if session.root:
        assert main(["report", "cold", "--html", str(tmp_path / "page.html")]) == 0
        assert f"chose model.l2 = {cold.path['chosen']:g} among" in capsys.readouterr().out
        assert replay(read_run(tmp_path / "cold")).agrees
    session.barrier()


@pytest.mark.medium
def test_rows_that_cannot_be_held_out_get_a_guess(experiment):
    result = goco.train(experiment(orders(1000, 60).assign(key=1), "logistic", "is_dear", groups="key"), out="run")
    assert result.path["chosen"] > 0.0 and "has guessed the penalty" in read_run(Path("run")).run["result"]["warning"]
    assert goco.load_model("run").coef_.any()
