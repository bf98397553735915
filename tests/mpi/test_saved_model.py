"""The saved model, applied to the raw training file, has the loss that its run or its fit reports.

The reported loss includes the penalty. The oracle finds that from the predictions too: at the optimum, stretching all
coefficients raises the penalty as much as it lowers the loss of the rows.
"""

import json
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pandas as pd
import pytest
from sklearn.metrics import mean_tweedie_deviance

import goco_mpi as goco
from goco_mpi.cli.main import main
from goco_mpi.data import readers

pytestmark = [pytest.mark.mpi(min_size=1), pytest.mark.filterwarnings("ignore::sklearn.exceptions.ConvergenceWarning")]
N_ROWS = 500
POWERS = {"least_squares": 0.0, "poisson": 1.0, "tweedie": 1.5, "gamma": 2.0}


class Case(NamedTuple):
    kind: str
    penalty: str
    entry: str
    data: dict
    table: pd.DataFrame


def drawn(seed):
    rng = np.random.default_rng(seed)

    def one_of(*options):
        return options[rng.integers(len(options))]

    kind = one_of("logistic", "logistic", "softmax", "poisson", *POWERS)
    entry = one_of("run", "run", "scaled run", "fit to a file", "fit to a frame")
    penalty = one_of("none", "none", "none", "weak", "l2", "l1", "search" if entry == "run" else "l2")
    town = one_of(rng.integers(8, size=N_ROWS), rng.geometric(0.2, N_ROWS))  # rare towns lack an outcome
    plan = rng.choice(3, N_ROWS, p=[0.7, 0.25, 0.05])
    table = pd.DataFrame({"town": [f"t{k}" for k in town], "plan": np.array(["basic", "plus", "top"])[plan]})
    table = table.assign(size=rng.normal(3, 1, N_ROWS).round(1), year=rng.integers(2020, 2024, N_ROWS))
    table = table.assign(flag=rng.random(N_ROWS) < one_of(0.5, 0.01))
    table = one_of(table, table.assign(region=[f"r{k % 4}" for k in town]))
    outputs = 0.5 * np.sin(town) + 0.3 * plan + 0.4 * table["size"].to_numpy() - 2.5
    for name in one_of([], ["size", "town"], ["year", "plan"]):
        table[name] = table[name].mask(rng.random(N_ROWS) < 0.03)

    data = {"source": one_of("t.csv", "t.tsv", "t.csv.gz", "t.parquet", "single.parquet"), "target": "y"}
    data["bins"] = one_of({}, {}, {"size": 5}, {"size": [2.3, 3.1, 3.15, 40.0]})
    data["pairs"] = one_of([], [["town", "plan"]], [["size", "plan"]], [["town", "plan"], ["year", "plan"]])
    data |= {} if entry == "fit to a frame" else one_of({}, {}, {"max_categories": 16})
    data |= one_of({}, {"weights": "w"})
    data |= {} if kind == "softmax" else one_of({}, {"offset": "o"})
    data |= one_of({}, {"exposure": "e"}) if kind == "poisson" else {}
    further = {
        "w": rng.choice([0.0, 0.5, 1.0, 7.0], N_ROWS),
        "o": rng.normal(0, 0.3, N_ROWS),
        "e": 0.2 + rng.random(N_ROWS),
    }
    table = table.assign(**{name: values for name, values in further.items() if name in data.values()})

    counts, sizes = rng.poisson(np.exp(outputs)), rng.gamma(2.0, 50.0, N_ROWS)
    targets = {
        "logistic": counts.clip(max=1),
        "softmax": counts.clip(max=2),
        "poisson": counts,
        "tweedie": counts * sizes,
    }
    table = table.assign(y=targets.get(kind, np.exp(outputs) * sizes))
    return Case(kind, penalty, entry, data, one_of(table, table.sort_values(["y", "town"])))


def write(table, name):
    if name.endswith(".parquet"):
        table.astype({"size": "float32" if name == "single.parquet" else "float64"}).to_parquet(name, index=False)
    else:
        table.to_csv(name, sep="\t" if name.endswith(".tsv") else ",", index=False)


def reported_loss(case):
    """Train into the directory ``out``, and return the loss per weight."""
    strength = {"weak": 1e-7, "l2": 1e-2, "l1": 1e-3}.get(case.penalty, 0.0)
    if case.entry.endswith("run"):
        model = {"l1": {"l2": 0.0, "l1": strength}, "search": {"search": True}}.get(case.penalty, {"l2": strength})
        model |= {"kind": case.kind} | ({"power": 1.5} if case.kind == "tweedie" else {})
        data = case.data | {"standardize": case.entry == "scaled run"}
        return goco.train({"edition": 3, "data": data, "model": model}, out="out").fun

    weight = case.table.w.sum() if "w" in case.table else N_ROWS
    options = {"out": "out", "l1_ratio": 1.0 if case.penalty == "l1" else 0.0}
    if case.kind in POWERS:
        model = goco.TweedieRegressor(power=POWERS[case.kind], alpha=strength, **options)
    else:
        model = goco.LogisticRegression(C=1 / (strength * weight) if strength else np.inf, **options)
    if case.entry == "fit to a file":
        model.fit(case.data)
    else:
        rows = case.table.drop(columns=["y", "w"], errors="ignore")
        offsets = {role: case.data.get(role) for role in ("offset", "exposure")}
        model.set_params(bins=case.data["bins"], pairs=case.data["pairs"])
        model.fit(rows, case.table.y, case.table.get("w"), **offsets)
    return json.loads(Path("out/fit.json").read_text())["history"][-1][-1] / weight


def loss_of_predictions(case, predictions):
    """Return the loss per weight, with the penalty."""
    table = case.table.assign(
        **{name: case.table.get(name, usual) for name, usual in {"w": 1.0, "o": 0.0, "e": 1.0}.items()}
    )
    predictions, table = (
        np.maximum(predictions, -np.inf if case.kind == "least_squares" else 1e-300)[table.w > 0],
        table[table.w > 0],
    )
    y, offsets = table.y.to_numpy(), (table.o + np.log(table.e)).to_numpy()
    if case.kind in POWERS:
        power, means = POWERS[case.kind], predictions[:, -1]
        loss = mean_tweedie_deviance(y, means, sample_weight=table.w, power=power) / 2
        slopes = (means - y) * (means ** (1 - power) * (np.log(means) - offsets) if power else means - offsets)
    else:
        chances = predictions[:, -(y.max() + 1) :]
        outputs, is_right = np.log(chances), np.eye(y.max() + 1)[y]
        loss = -np.average((outputs * is_right).sum(axis=1), weights=table.w)
        outputs[:, 1] -= offsets
        slopes = ((chances - is_right) * outputs).sum(axis=1)
    degree = {"none": np.inf, "l1": 1}.get(case.penalty, 2)
    return loss - np.average(slopes, weights=table.w) / degree


@pytest.mark.medium
@pytest.mark.variants(12)
@pytest.mark.parametrize("seed", range(300))
def test_the_saved_model_has_the_reported_loss(session, tmp_path, monkeypatch, seed):
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    monkeypatch.chdir(session.comm.bcast(tmp_path))
    case = drawn(seed)
    session.from_root(lambda: write(case.table, case.data["source"]))
    reported = reported_loss(case)
    flags = [] if case.kind in POWERS else ["--probabilities"]
    assert main(["predict", "out", case.data["source"], "--out", "p.parquet", *flags]) == 0
    session.barrier()
    predictions = pd.read_parquet("p.parquet").to_numpy(float)
    assert loss_of_predictions(case, predictions) == pytest.approx(reported, rel=1e-6), case[:4]
