"""Rounds of exact GOCO with late gradients, on ten real tables that are sorted by their target. All is simulated."""

from __future__ import annotations

import math
import statistics
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import numpy as np
import scipy.sparse as sp
from scipy.linalg import orth
from sklearn.linear_model import LogisticRegression, TweedieRegressor

from benchmarks.gossip import Tables
from benchmarks.measuring import Row, Setup
from benchmarks.real_tables import rdatasets
from goco_mpi.config.reading import parse_config
from goco_mpi.errors import DivergenceError
from goco_mpi.simulate.simulated_rounds import Simulation, simulate_experiment

REPEATS = 2
TABLES = (
    ("ggplot2", "diamonds", "price", "poisson"),
    ("AER", "NMES1988", "visits", "poisson"),
    ("AER", "CPS1988", "wage", "gamma"),
    ("Ecdat", "MedExp", "med", "tweedie"),
    ("Ecdat", "Computers", "price", "least_squares"),
    ("openintro", "email", "spam", "logistic"),
    ("ISLR", "Default", "default", "logistic"),
    ("DAAG", "spam7", "yesno", "logistic"),
    ("modeldata", "credit_data", "Home", "softmax"),
    ("modeldata", "hpc_data", "class", "softmax"),
)
"""Package, table, target and model."""
RANKS = (4, 5, 8)
TOLERANCE = 1e-9
"""A run is right if it ends by its tolerance, and its loss differs from that of scikit-learn by at most this part."""
MAX_RATIO = 1.5
NEWTON = {"solver": "newton-cholesky", "tol": 1e-10}


def lowest_loss(tables: Tables) -> float:
    """Return the loss at the coefficients that scikit-learn finds for the training rows of an experiment."""
    problem = Simulation(parse_config(tables), 1).problem
    objective, rows = problem.objective, problem.pooled_rows()
    x, basis = sp.csr_array(rows.features).toarray()[:, :-1], np.eye(objective.n_features - 1)
    if objective.is_regression:  # these have no penalty, so columns that depend on each other must go
        basis = orth((x - x.mean(axis=0)).T, rcond=1e-9)
        model = TweedieRegressor(power=getattr(objective, "power", 0.0), alpha=0.0, **NEWTON)
    else:
        model = LogisticRegression(C=1.0 / (objective.strengths[0] * len(x)), **NEWTON)
    model.fit(x @ basis, rows.targets)
    params = np.vstack([basis @ np.atleast_2d(model.coef_).T, model.intercept_])
    return objective.loss(params.reshape(-1), rows)


def rounds_to(lowest: float, tables: Tables, kind: str, n_ranks: int, late: float = 0.0) -> float:
    """Return the rounds after which a method ends by itself; infinite unless it is right."""
    inject = {"inject": {"kind": "bernoulli", "probability": late}} if late else {}
    try:
        outcome = simulate_experiment(parse_config({**tables, **inject, "method": {"kind": kind}}), n_ranks)
    except DivergenceError:
        return math.inf
    last = outcome.history[-1]
    is_right = outcome.stopped_by == "tolerance" and math.isclose(last["loss"], lowest, rel_tol=TOLERANCE)
    return float(last["round"]) if is_right else math.inf


def _row(name: str, runs: list[list[float]]) -> Row:
    """Return a row from the rounds of lbfgs, and of exact GOCO with 0, 30 and 60 % late, in each run."""
    lbfgs, calm, late, later = zip(*runs, strict=True)
    ratio = statistics.median(own / other for own, other in zip(late, lbfgs, strict=True))
    columns = {"lbfgs": lbfgs, "nobody late": calm, "30 % late": late, "60 % late": later}
    return {
        "table": name,
        **{title: f"{statistics.median(rounds):g} ({max(rounds):g})" for title, rounds in columns.items()},
        f"30 % late / lbfgs, aim <= {MAX_RATIO:g}": f"{ratio:.2f}" + ", missed" * (ratio > MAX_RATIO),
        "not at the optimum": f"{np.isinf(runs).sum()} of {np.size(runs)}",
    }


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the median and the largest number of rounds over `RANKS` and seeds, for each table and for all."""
    of_all: list[list[float]] = []
    with tempfile.TemporaryDirectory() as directory:
        for package, item, target, model in TABLES:
            path, runs = Path(directory, f"{item}.csv"), []
            rdatasets().data(package, item).dropna(subset=target).drop(columns="rownames").to_csv(path, index=False)
            data = {"source": str(path), "target": target, "partition": "by_label"}
            for seed in range(setup.repeats):
                tables: Tables = {"data": data, "model": {"kind": model}, "seed": seed, "record": {"every": 1000}}
                run = partial(rounds_to, lowest_loss(tables), tables)
                runs += [[run("lbfgs", n), *(run("goco_exact", n, late) for late in (0.0, 0.3, 0.6))] for n in RANKS]
            of_all += runs
            yield _row(f"{item}, {model}", runs)
    yield _row("all", of_all)
