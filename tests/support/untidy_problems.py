"""Seeded linear models on untidy columns, and their optimum in decimal arithmetic with 150 digits.

``python tests/support/untidy_problems.py 0 2000`` judges that many cases. With ``goco`` as a third argument, exact GOCO
fits them: in the estimators on all ranks of the job, and from files on up to 20 simulated ranks with late and lost
models.
"""

import decimal
import sys
import tempfile
import warnings
from collections import Counter
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

import numpy as np
import scipy.sparse as sp

import goco_mpi
from goco_mpi.config.reading import parse_config
from goco_mpi.record.result import result_of
from goco_mpi.simulate.simulated_rounds import simulate_experiment

exact = np.frompyfunc(Decimal, 1, 1)
KINDS = ["plain", "plain", "offset", "periodic", "rare", "constant", "duplicate"]
FAINT_PENALTY = Decimal("1e-70")
"""Chooses the solution of smallest norm, and changes no other."""


@dataclass
class Case:
    features: np.ndarray
    targets: np.ndarray
    weights: np.ndarray
    logistic: bool
    penalty: float
    intercept: bool
    sparse: bool
    from_file: bool


def column(kind, n, number, rng):
    """No two columns are equal but for rounding, as the exact optimum would then fit the rounding errors."""
    if kind == "periodic":
        return np.sin(2 * np.pi * np.arange(n) / (3 + number))
    if kind == "rare":
        rare = np.isin(np.arange(n), [number, *rng.choice(n, 2)]) * rng.uniform(1, 2, n)
        return rare + 1e-17 * rng.integers(2) * rng.normal(size=n)
    return np.ones(n) if kind == "constant" else rng.normal(size=n)


def make(seed):
    rng = np.random.default_rng(seed)
    logistic, intercept, sparse, from_file, ordered, weighted = (
        rng.random(6) < [0.5, 0.75, 0.4, 0.2, 0.5, 0.5]
    ).tolist()
    n = int(rng.integers(20, 60) if logistic else rng.integers(8, 120))
    columns, signal = [], np.zeros(n)
    for kind in rng.choice(KINDS, rng.integers(1, 8)):
        if kind == "duplicate" and columns:
            columns.append(columns[rng.integers(len(columns))] * 2.0 ** rng.integers(-3, 4))
            continue
        values = column(kind, n, len(columns), rng)
        signal += rng.normal() * values
        offset = 10 ** rng.uniform(0, 9) if kind == "offset" else 0.0
        columns.append((values + offset) * 10 ** rng.uniform(-12, 12))
    features = np.column_stack(columns)
    if logistic:
        # Each row occurs with both labels, so that an optimum exists.
        features = np.tile(features, (3, 1))
        targets = np.r_[signal > rng.logistic(size=n), np.zeros(n), np.ones(n)]
    else:
        offset = 10 ** rng.uniform(0, 9) * rng.integers(2)
        targets = (signal + 10 ** rng.uniform(-4, 1) * rng.normal(size=n) + offset) * 10 ** rng.uniform(-12, 12)
    weights = np.ones(len(targets))
    if weighted and not from_file:
        weights = np.append(10 ** rng.uniform(-2, 2, len(targets)), 0.0)
        features, targets = np.vstack([features, np.full(len(columns), 1e20)]), np.append(targets, 1.0)
    order = np.argsort(targets) if ordered else slice(None)
    penalty = float(rng.choice([0.0, 1e-6, 1.0, 1e3]))
    return Case(features[order], targets[order], weights[order], logistic, penalty, intercept, sparse, from_file)


def fitted(case, folder, solver=None):
    """Return the coefficients and the intercept, and the warning if there is one."""
    if case.from_file:
        return trained(case, folder, solver)
    if case.logistic:
        model = goco_mpi.LogisticRegression(C=1 / case.penalty if case.penalty else np.inf)
    else:
        model = goco_mpi.Ridge(case.penalty) if case.penalty else goco_mpi.LinearRegression()
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        features = sp.csr_array(case.features) if case.sparse else case.features
        model.set_params(fit_intercept=case.intercept, solver=solver).fit(features, case.targets, case.weights)
    params = np.append(model.coef_, model.intercept_ if case.intercept else [])
    return params, str(caught[0].message) if caught else None


def trained(case, folder, solver=None):
    """The same from an experiment on three shards."""
    path = Path(folder) / ("rows.svm" if case.sparse else "rows.npz")
    if case.sparse:
        lines = [
            " ".join([repr(target), *(f"{j}:{x!r}" for j, x in enumerate(row, 1) if x)])
            for target, row in zip(case.targets.tolist(), case.features.tolist(), strict=True)
        ]
        path.write_text("\n".join(lines) + "\n")
    else:
        np.savez(path, features=case.features, targets=case.targets)
    data = {"source": str(path), "intercept": case.intercept, "test_fraction": 0.0, "shards": 3}
    kind = "logistic" if case.logistic else "least_squares"
    model = {"kind": kind, "l2": case.penalty / len(case.targets), "scaled_penalty": False}
    if solver == "goco":
        n_ranks = min(len(case.targets), 2 + len(case.targets) % 19)
        inject = {"kind": "bernoulli", "probability": 0.3, "message_loss": 0.2}
        tables = {"data": data | {"shards": n_ranks}, "model": model, "inject": inject}
        config = parse_config(tables | {"method": {"kind": "goco_exact"}})
        result = result_of(config, simulate_experiment(config, n_ranks))
    else:
        result = goco_mpi.train({"data": data, "model": model})
    return result.x, None if result.success else result.message


def solved(matrix, vector):
    table = np.column_stack([matrix, vector])
    for k in range(len(table)):
        row = table[k] / table[k, k]
        table -= np.outer(table[:, k], row)
        table[k] = row
    return table[:, -1]


def optimum(case):
    """Return the parameters at which Newton's method ends, and the function that gives the loss."""
    x = exact(np.column_stack([case.features, np.ones((len(case.targets), int(case.intercept)))]))[case.weights > 0]
    y, weights = exact(case.targets)[case.weights > 0], exact(case.weights)[case.weights > 0]
    l2 = np.array([Decimal(case.penalty) + FAINT_PENALTY] * case.features.shape[1] + [Decimal(0)] * case.intercept)

    def loss(params):
        z = x @ params
        with decimal.localcontext(prec=30):
            losses = np.array([(1 + one.exp()).ln() for one in z]) - y * z if case.logistic else (z - y) ** 2 / 2
            return weights @ losses + l2 @ params**2 / 2

    params = exact(np.zeros(len(l2)))
    for _ in range(40):
        z = x @ params
        with decimal.localcontext(prec=30):
            means = 1 / (1 + np.exp(-z)) if case.logistic else z
        curvatures = weights * means * (1 - means) if case.logistic else weights
        gradient = x.T @ (weights * (means - y)) + l2 * params
        step = solved(x.T @ (x * curvatures[:, None]) + np.diag(l2), gradient)
        params = params - step / max(1, np.abs(x @ step).max() / 2 * case.logistic)
        if not case.logistic or gradient @ step < 1e-20:
            return params, loss
    raise AssertionError("Newton's method has not converged")


def judge(seed, folder, solver=None):
    """Return "right", or a text that begins with "warning" or "wrong"."""
    case = make(seed)
    found, warning = fitted(case, folder, solver)
    if warning:
        return f"warning: {warning}"
    with decimal.localcontext(prec=150):
        best, loss = optimum(case)
        lowest, gap = float(loss(best)), float(loss(exact(found)) - loss(best))
    best, roots = best.astype(float), np.sqrt(case.weights)
    x, n = case.features, case.features.shape[1]
    # Parameters in float64 cannot give outputs that are more exact than this.
    rounding = 1e-14 * np.linalg.norm(roots * (np.abs(x) @ np.abs(best[:n]) + np.abs(best[n:]).sum()))
    if not gap <= 1e-10 * lowest + rounding**2:
        return f"wrong: the loss {lowest:.3g} is exceeded by {gap:.3g}"
    centred = x - np.average(x, axis=0, weights=case.weights) * case.intercept
    sizes = np.linalg.norm(roots[:, None] * centred, axis=0)
    error = np.abs((found - best)[:n] * sizes).max()
    if not error <= 1e-5 * max(np.abs(best[:n] * sizes).max(), np.sqrt(lowest)):
        return f"wrong: got {found}, the optimum is {best}"
    return "right"


if __name__ == "__main__":
    counts = Counter()
    with tempfile.TemporaryDirectory() as directory:
        for number in range(int(sys.argv[1]), int(sys.argv[2])):
            verdict = judge(number, directory, *sys.argv[3:])
            counts[verdict.partition(":")[0]] += 1
            if verdict != "right":
                print(number, verdict)
    print(dict(counts))
    sys.exit(counts["wrong"] > 0)
