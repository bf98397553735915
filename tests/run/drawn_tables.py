"""Seeded tables with combinations of options, and their training by a run or a fit."""

from typing import NamedTuple

import numpy as np
import pandas as pd

import goco_mpi as goco

N_ROWS = 500
POWERS = {"least_squares": 0.0, "poisson": 1.0, "tweedie": 1.5, "gamma": 2.0}
STRENGTHS = {"weak": 1e-7, "l2": 1e-2, "l1": 1e-3, "both": 1e-3}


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


def model_keys(case):
    """Return the table ``[model]`` of a run."""
    strength = STRENGTHS.get(case.penalty, 0.0)
    model = {"l1": {"l2": 0.0, "l1": strength}, "both": {"l2": strength, "l1": strength}, "search": {"search": True}}
    model = model.get(case.penalty, {"l2": strength})
    return model | {"kind": case.kind} | ({"power": 1.5} if case.kind == "tweedie" else {})


def total_weight(case):
    return case.table.w.sum() if "w" in case.table else len(case.table)


def fitted(model, case, **arguments):
    """Fit an estimator to the file or to the frame."""
    if case.entry == "fit to a file":
        return model.fit(case.data | arguments)
    rows = case.table.drop(columns=["y", "w", "key"], errors="ignore")
    offsets = {role: case.data.get(role) for role in ("offset", "exposure")}
    model.set_params(bins=case.data["bins"], pairs=case.data["pairs"])
    keys = {name: case.table.key for name in ("groups", "time") if name in arguments}
    return model.fit(rows, case.table.y, case.table.get("w"), **offsets, **keys)


def train(case, out="out"):
    """Train into a directory; return the result of a run, or the estimator."""
    if case.entry.endswith("run"):
        data = case.data | {"standardize": case.entry == "scaled run"}
        return goco.train({"data": data, "model": model_keys(case)}, out=out)
    strength, options = STRENGTHS.get(case.penalty, 0.0), {"out": out, "l1_ratio": 1.0 if case.penalty == "l1" else 0.0}
    if case.kind in POWERS:
        return fitted(goco.TweedieRegressor(power=POWERS[case.kind], alpha=strength, **options), case)
    return fitted(
        goco.LogisticRegression(C=1 / (strength * total_weight(case)) if strength else np.inf, **options), case
    )
