"""Gossip that runs to the optimum saves a fit to all rows, and scores one without the test rows."""

import tomllib

import numpy as np
import pandas as pd
import pytest
from experiment_tables import changed
from sklearn.linear_model import Ridge
from sklearn.metrics import r2_score
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler
from whole_runs import INF

from goco_mpi import load_model, train
from goco_mpi.cli.main import main
from goco_mpi.record.run_directory import read_run

pytestmark = pytest.mark.mpi(min_size=1)
N_ROWS, N_EARLY, L2 = 500, 400, 1e-3
WAITING = {"gradient_deadline_s": INF, "message_deadline_s": INF}
METHODS = {
    "goco": {"kind": "goco", **WAITING},
    "goco_exact": {"kind": "goco_exact"},
    "without a tolerance": {"kind": "goco", "preconditioned": True, "control_variates": True, **WAITING},
    "allreduce": {"kind": "allreduce"},
    "sgc": {"kind": "sgc", "gradient_deadline_s": INF},
}
FEATURES = ["day", "x", "late"]


@pytest.fixture
def table():
    """Return rows whose last fifth, the test rows by time, alone show an effect."""
    rng = np.random.default_rng(0)
    day, x = np.arange(N_ROWS), rng.standard_normal(N_ROWS)
    late = (day >= N_EARLY) * rng.standard_normal(N_ROWS)
    return pd.DataFrame({"day": day, "x": x, "late": late, "y": x + 2.0 * late + 0.3 * rng.standard_normal(N_ROWS)})


@pytest.fixture
def run(session, tmp_path, table):
    folder = session.comm.bcast(tmp_path)
    session.from_root(lambda: table.to_csv(folder / "t.csv", index=False))

    def trained(method, model=None, **tables):
        data = {"source": str(folder / "t.csv"), "target": "y", "time": "day", "numbers": FEATURES}
        model = {"l2": L2, "scaled_penalty": False, **(model or {})}
        return train({"data": data, "model": model, "method": method, **tables}, out=folder / "run"), folder / "run"

    return trained


def ridge(rows, standardizes=False):
    steps = [StandardScaler()] * standardizes
    return make_pipeline(*steps, Ridge(alpha=L2 * len(rows))).fit(rows[FEATURES], rows.y)


@pytest.mark.variants("all")
@pytest.mark.parametrize("name", METHODS)
def test_the_saved_model_has_the_test_rows_and_the_score_has_not(run, table, name):
    result, out = run(METHODS[name])
    standardizes = name in ("allreduce", "sgc")
    expected = ridge(table, standardizes).predict(table[FEATURES])
    np.testing.assert_allclose(load_model(out).predict(table[FEATURES]), expected, atol=0.03)
    later = table[N_EARLY:]
    scored = ridge(table[:N_EARLY], standardizes)
    assert result.test_score == pytest.approx(r2_score(later.y, scored.predict(later[FEATURES])))
    assert result.test_score < 0.5


def test_one_fit_lacks_the_test_rows(run, table):
    _, out = run({"kind": "goco", **WAITING}, {"refit": False})
    expected = ridge(table[:N_EARLY]).predict(table[FEATURES])
    np.testing.assert_allclose(load_model(out).predict(table[FEATURES]), expected, atol=0.05)


@pytest.mark.variants("all")
@pytest.mark.parametrize("l2", [L2, 300.0], ids=["large gain", "gain below 1 %"])
def test_gossip_far_from_the_optimum_gets_no_score_of_the_optimum(run, l2):
    result, out = run({"kind": "goco", "learning_rate_scale": 0.01, **WAITING}, {"l2": l2}, rounds=2)
    assert result.test_score is None
    assert read_run(out).run["result"]["refit"]["saved_model"] == "all_rows"


def test_a_run_that_ends_at_its_own_time_limit_is_scored(run, monkeypatch):
    def stop_after_some_rounds(conditions, rank):
        if rank.round >= 5:
            rank.stop("time_limit_s")

    monkeypatch.setattr("goco_mpi.run.stop_conditions.StopConditions.after_round", stop_after_some_rounds)
    result, out = run({"kind": "goco", **WAITING})
    assert read_run(out).run["result"]["stopped_by"] == "time_limit_s"
    assert result.test_score is not None


@pytest.mark.variants("all")
@pytest.mark.parametrize("targets", ["two classes", "three classes", "counts"])
def test_a_weak_chosen_penalty_gives_a_new_category_no_extreme_rate(session, tmp_path, capsys, targets):
    """Most shops never have an event. Their coefficients must not pull that of a new shop towards none."""
    folder, rng = session.comm.bcast(tmp_path), np.random.default_rng(0)
    shop = (12.0 ** rng.random(300)).astype(int)
    y = {"two classes": shop < 3, "three classes": np.minimum(shop, 3) % 3, "counts": 40 * (shop < 3)}[targets]
    rows = pd.DataFrame({"x": rng.standard_normal(300), "shop": [f"shop {k}" for k in shop], "y": 1 * y})
    session.from_root(lambda: rows.to_csv(folder / "t.csv", index=False))
    kind = {"two classes": "logistic", "three classes": "softmax", "counts": "poisson"}[targets]
    by_hand = {"data": {"source": str(folder / "t.csv"), "target": "y"}, "model": {"kind": kind}}
    assert main(["init", str(folder / "t.csv"), "--target", "y", "--model", kind, "--method", "goco"]) == 0
    experiments = {
        "default": by_hand,
        "by name": changed(by_hand, method={"kind": "goco", **WAITING}),
        "of init": changed(tomllib.loads(capsys.readouterr().out), method=WAITING),
    }
    new = pd.DataFrame({"x": [0.0], "shop": "another"})
    for name, tables in experiments.items():
        train(tables, out=folder / name)
        model = load_model(folder / name)
        with pytest.warns(UserWarning, match="has not seen"):
            rate = model.predict(new)[0] / 40 if kind == "poisson" else 1.0 - model.predict_proba(new)[0, 0]
        assert rate > 0.5 * np.mean(shop < 3), name
