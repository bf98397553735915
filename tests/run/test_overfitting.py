"""A run whose test rows show heavy overfitting names the remedy, and no other run does."""

import json
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from sklearn import metrics

import goco_mpi as goco
from goco_mpi.cli.experiment_commands import print_result
from goco_mpi.cli.main import main

pytestmark = pytest.mark.mpi(min_size=1)
RNG, N_ROWS, N_TEST = np.random.default_rng(0), 3000, 1000
CODES = RNG.integers(300, size=(3, N_ROWS))
SCORE = 0.3 * RNG.standard_normal((3, 300))[[[0], [1], [2]], CODES].sum(axis=0)
NOISY = SCORE + RNG.standard_normal(N_ROWS)
TARGETS = {
    "logistic": 1 * (NOISY > 0.5),
    "softmax": np.digitize(NOISY, [-0.5, 0.5]),
    "least_squares": NOISY,
    "poisson": RNG.poisson(np.exp(SCORE)),
}
FEATURES = pd.DataFrame(CODES.T).map("v{}".format).add_prefix("c").assign(day=np.arange(N_ROWS) // N_TEST)


@pytest.fixture
def run(session, tmp_path, monkeypatch):
    """A function that trains on the first two days, and returns the record."""
    monkeypatch.chdir(session.comm.bcast(tmp_path))

    def result(kind, model, **tables):
        session.from_root(lambda: FEATURES.assign(y=TARGETS[kind]).to_csv("rows.csv", index=False))
        data = {"source": "rows.csv", "target": "y", "time": "day", "ignore": ["day"], "test_fraction": 1 / 3}
        goco.train({"data": data, "model": {"kind": kind, "refit": False, **model}, **tables}, out="run", force=True)
        return session.from_root(lambda: json.loads(Path("run/run.json").read_text())["result"])

    return result


@pytest.mark.medium
@pytest.mark.parametrize("kind", TARGETS)
def test_weak_penalty_is_named_and_a_good_one_is_not(session, run, kind, capsys):
    found, y = run(kind, {"l2": 1e-5})["overfitting"], TARGETS[kind][-N_TEST:]
    model, new = goco.load_model("run"), FEATURES[-N_TEST:]
    if kind in ("logistic", "softmax"):
        constant = np.tile(np.bincount(y) / N_TEST, (N_TEST, 1))
        expected = [metrics.log_loss(y, one) for one in (model.predict_proba(new), constant)]
    else:
        means, power = (model.predict(new), np.full(N_TEST, y.mean())), int(kind == "poisson")
        expected = [metrics.mean_tweedie_deviance(y, one, power=power) / 2 for one in means]
    np.testing.assert_allclose([found["test_loss"], found["constant_loss"]], expected, rtol=1e-6)
    if session.root:
        print_result(Path("run"))
        assert main(["report", "run", "--html", "page.html"]) == 0
        assert capsys.readouterr().out.count("a larger model.l2, or choose it with --set model.search=true") == 2
        assert "The model overfits" in Path("page.html").read_text()
    session.barrier()
    chosen = run(kind, {"search": True})["path"]["chosen"]
    assert "overfitting" not in run(kind, {"l2": chosen})


@pytest.mark.medium
def test_remedy_fits_the_penalty_and_the_method(session, run, capsys):
    cases = {
        "a larger model.l1, or choose it with --set path.penalty=l1.": ({"l1": 1e-4}, {}),
        "a larger model.l2.": ({"l2": 0.0}, {"method": {"kind": "allreduce", "solver": "lbfgs"}, "rounds": 50}),
    }
    for remedy, (model, tables) in cases.items():
        assert "overfitting" in run("least_squares", model, **tables)
        if session.root:
            print_result(Path("run"))
            assert f"Try {remedy}\n" in capsys.readouterr().out
        session.barrier()


def test_remedy_replaces_the_penalty_of_the_file(tmp_path):
    (path := tmp_path / "weak.toml").write_text("[model]\nl2 = 1e-9\n")
    assert goco.read_config(path, ["model.search=true"]).searches


@pytest.mark.medium
@pytest.mark.parametrize(
    ("source", "kind", "test_fraction"),
    [
        ("digits", "softmax", 0.01),
        ("digits", "softmax", 0.2),
        ("breast_cancer", "logistic", 0.2),
        ("diabetes", "least_squares", 0.2),
    ],
)
def test_ordinary_runs_raise_no_alarm(session, tmp_path, source, kind, test_fraction):
    tables = {"data": {"source": source, "test_fraction": test_fraction}, "model": {"kind": kind}}
    record = goco.train(tables, out=session.comm.bcast(tmp_path) / "run").record
    assert not session.root or (record["test_score"] is not None and "overfitting" not in record)


def test_a_new_category_in_the_latest_rows_is_no_overfitting(session, tmp_path, monkeypatch):
    monkeypatch.chdir(session.comm.bcast(tmp_path))
    shops = np.where(np.arange(N_ROWS) < 2600, np.resize([*"abc"], N_ROWS), "d")
    rows = pd.DataFrame({"day": FEATURES.index, "shop": shops, "x": NOISY, "y": NOISY + SCORE + 5 * (shops == "d")})
    session.from_root(lambda: rows.to_csv("rows.csv", index=False))
    data = {"source": "rows.csv", "target": "y", "time": "day", "ignore": ["day"]}
    record = goco.train({"data": data, "model": {"kind": "least_squares", "l2": 0.0}}, out="run").record
    assert not session.root or (record["test_score"] < 0.5 and "overfitting" not in record)
