"""What runs say about their results, beside the truth from scikit-learn, with frozen ranks and wrong learning rates.

All methods run on four ranks in simulated time, and a sample on real ones.
The numeric columns of six tables of R are used as they are.
"""

from __future__ import annotations

import contextlib
import itertools
import math
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from scipy.special import logsumexp
from sklearn.linear_model import LogisticRegression, TweedieRegressor
from sklearn.metrics import mean_tweedie_deviance
from sklearn.preprocessing import scale

from benchmarks.measuring import Row, Setup
from benchmarks.real_tables import rdatasets
from benchmarks.stalls import stalling
from goco_mpi import train
from goco_mpi.compute.vectors import Array
from goco_mpi.config.reading import parse_config
from goco_mpi.core.methods import method_class
from goco_mpi.errors import RunError
from goco_mpi.linear.remaining_error import DEFAULT_TOLERANCE
from goco_mpi.record.result import Result, read_result, result_of
from goco_mpi.record.run_directory import read_params
from goco_mpi.simulate.simulated_rounds import simulate_experiment
from goco_mpi.simulate.simulated_seconds import simulate_in_time

TABLES = {
    ("modeldata", "hpc_data"): ("class", "softmax", "by_label"),
    ("modeldata", "ames"): ("Sale_Price", "gamma", "iid"),
    ("modeldata", "attrition"): ("Attrition", "logistic", "by_label"),
    ("modeldata", "credit_data"): ("Status", "logistic", "iid"),
    ("AER", "NMES1988"): ("visits", "poisson", "by_label"),
    ("AER", "HousePrices"): ("price", "least_squares", "iid"),
}
POWERS = {"least_squares": 0, "poisson": 1, "gamma": 2}
N_RANKS, ROUNDS, GRADIENT_S = 4, 200, 0.01
GOSSIP = {"preconditioned": True, "average": True, "tolerance": DEFAULT_TOLERANCE}
METHODS: dict[str, dict[str, Any]] = {
    **{kind: {"kind": kind, **GOSSIP} for kind in ("goco", "dgd", "push_sum", "choco", "qg_momentum")},
    **{kind: {"kind": kind, "preconditioned": True} for kind in ("push_pull", "exact_diffusion", "chebyshev")},
    "goco with momentum": {"kind": "goco", "momentum": 0.7, **GOSSIP},
    "goco without a preconditioner": {"kind": "goco", "tolerance": DEFAULT_TOLERANCE},
    **{kind: {"kind": kind} for kind in ("goco_exact", "lbfgs", "allreduce", "gradient_coding", "sgc")},
}
SITUATIONS = {
    "calm": None,
    "slow": None,
    "frozen": (2, 2, 10 * ROUNDS),
    "frozen and back": (2, 2, 0.8 * ROUNDS),
    "rank 0 frozen": (0, 2, 10 * ROUNDS),
}
"""The rank that stands still, from when and until when, in the times of a round."""
SLOW = {"kind": "slow", "ranks": [2], "work_s": GRADIENT_S}
SCALES = (0.1, 0.3, 1.0, 3.0, 10.0)
ROUNDING = 1e-11


@dataclass(frozen=True, eq=False)
class Truth:
    """A table, and its losses by formulas and solvers of scikit-learn."""

    features: Array
    targets: Array
    kind: str

    def loss(self, params: Array) -> float:
        """Return the mean loss of the parameters of a run."""
        table = params.reshape(self.features.shape[1] + 1, -1)
        outputs = self.features @ table[:-1] + table[-1]
        if self.kind in POWERS:
            means = np.exp(np.clip(outputs[:, 0], -200, 200)) if POWERS[self.kind] else outputs[:, 0]
            return float(mean_tweedie_deviance(self.targets, means, power=POWERS[self.kind]) / 2)
        outputs = outputs if self.kind == "softmax" else np.column_stack([np.zeros(len(outputs)), outputs])
        return float(np.mean(logsumexp(outputs, axis=1) - outputs[np.arange(len(outputs)), self.targets.astype(int)]))

    def bounds(self) -> tuple[float, float]:
        """Return the lowest loss, and that at which the remaining error is 1."""
        scaled, y = scale(self.features), self.targets
        if self.kind not in POWERS:
            model = LogisticRegression(C=np.inf, solver="newton-cg", tol=1e-12, max_iter=1000).fit(scaled, y)
            chances = model.predict_proba(scaled)
            return -float(np.log(chances[np.arange(len(y)), y.astype(int)]).mean()), math.log(chances.shape[1])
        power = POWERS[self.kind]
        model = TweedieRegressor(power=power, alpha=1e-13, solver="newton-cholesky", tol=1e-12).fit(scaled, y)
        best, constant = model.predict(scaled), np.full(len(y), y.mean())
        return mean_tweedie_deviance(y, best, power=power) / 2, mean_tweedie_deviance(y, constant, power=power) / 2


class Verdict(NamedTuple):
    """One run: its error over the tolerated one if it is called converged, and over that of the median working rank."""

    is_converged: bool
    over_tolerated: float
    over_median: float
    is_risen_success: bool


def verdict(result: Result, stacked_params: Array, truth: Truth, bounds: tuple[float, float], idle: int) -> Verdict:
    """Compare a result with the truth. The rank ``idle`` does not count as working."""
    (lowest, reference), loss = bounds, truth.loss(result.x)
    error, floor = loss - lowest, ROUNDING * reference
    errors = [truth.loss(params) - lowest for rank, params in enumerate(stacked_params) if rank != idle]
    is_converged = bool(result.converged or (result.success and result.status == 10))
    tolerated = DEFAULT_TOLERANCE**2 * min(loss, max(reference - loss, 0.0)) + floor
    return Verdict(
        is_converged,
        error / tolerated if is_converged else 0.0,
        error / max(float(np.median(errors)), floor) if result.success or loss < reference else 0.0,
        result.success and loss > result.history[0]["loss"] * (1.0 + ROUNDING),
    )


def experiments(directory: Path) -> Iterator[tuple[Truth, dict[str, Any]]]:
    """Yield each table, and the keys of an experiment for its file."""
    for (package, name), (target, kind, partition) in TABLES.items():
        frame = rdatasets().data(package, name).drop(columns="rownames").dropna(axis="columns")
        column = frame.pop(target)
        targets = column.to_numpy(float) if kind in POWERS else np.unique(column, return_inverse=True)[1].astype(float)
        truth = Truth(frame.select_dtypes("number").to_numpy(float), targets, kind)
        np.savez(directory / f"{name}.npz", features=truth.features, targets=targets)
        data = {"source": str(directory / f"{name}.npz"), "test_fraction": 0.0, "partition": partition, "shards": 8}
        yield truth, {"rounds": ROUNDS, "data": data, "model": {"kind": kind, "l2": 0.0}, "record": {"every": 5}}


def experiment(tables: dict[str, Any], method: dict[str, Any], factor: float) -> dict[str, Any]:
    """Return the experiment of a method on a table, with a factor on its learning rate if it has one."""
    tables = {**tables, "method": {**method, "learning_rate_scale": factor} if has_rate(method) else method}
    return {**tables, "placement": {"kind": "cyclic"}} if method_class(method["kind"]).exact else tables


def has_rate(method: dict[str, Any]) -> bool:
    """Return whether a method has a learning rate."""
    return "learning_rate_scale" in method_class(method["kind"]).options.__struct_fields__


def simulated(tables: dict[str, Any], situation: str) -> tuple[Result, Array] | None:
    """Return the result of a run and the parameters of its ranks; None if it has ended with an error."""
    if situation == "slow":
        tables = {**tables, "inject": SLOW}
    config = parse_config({**tables, "simulate": {"gradient_s": GRADIENT_S}})
    idle, begin, end = SITUATIONS[situation] or (-1, 0, 0)
    kind = method_class(config.method.kind)
    round_s = GRADIENT_S * (2 if kind.coded else 1)
    network = stalling(lambda rank: [(begin * round_s, end * round_s)] if rank == idle else [])
    try:
        if kind.exchange == "central":  # it has no simulation in time
            outcome = simulate_experiment(config, N_RANKS)
        else:
            outcome = simulate_in_time(config, N_RANKS, network=network).outcome
    except RunError:
        return None
    return result_of(config, outcome), outcome.stacked_params


def verdicts(method: dict[str, Any], truth: Truth, tables: dict[str, Any]) -> Iterator[Verdict | None]:
    """Yield the verdict of a method on a table, in each situation and with each learning rate."""
    kind, bounds = method_class(method["kind"]), truth.bounds()
    situations = list(SITUATIONS)[: 2 if kind.exchange == "central" else None]
    for situation, factor in itertools.product(situations, SCALES if has_rate(method) else [1.0]):
        found = simulated(experiment(tables, method, factor), situation)
        yield found and verdict(*found, truth, bounds, (SITUATIONS[situation] or [-1])[0])


def real_runs(session: Any, directory: str, runs: list[tuple[dict[str, Any], str]]) -> None:
    """Make some runs on real ranks. A rank stands still by sleeping, and gradients are padded by sleep."""
    for number, (tables, situation) in enumerate(runs):
        idle, begin, end = SITUATIONS[situation] or (-1, 0, 0)
        pauses = [min(end, 1.5 * ROUNDS) * GRADIENT_S] if session.rank == idle else []

        def pause(round_: int, x: Array, pauses: list[float] = pauses, begin: float = begin) -> None:
            if pauses and round_ >= begin:
                time.sleep(pauses.pop())

        inject = SLOW if situation == "slow" else {"kind": "delays", "work_s": GRADIENT_S}
        with contextlib.suppress(RunError):
            train({**tables, "inject": inject}, out=Path(directory, str(number)), callback=pause)


def real_verdicts(setup: Setup, tables: list[tuple[Truth, dict[str, Any]]], directory: str) -> Iterator[Verdict | None]:
    """Yield the verdicts of each method with a frozen rank and in one more situation, on tables drawn at random."""
    rng, truths, runs = np.random.default_rng(0), [], []
    for method in METHODS.values():
        for situation in ("frozen", str(rng.choice([name for name in SITUATIONS if name != "frozen"]))):
            truth, own = tables[rng.integers(len(tables))]
            factor = 1.0 if situation == "frozen" else float(rng.choice(SCALES))
            truths.append(truth)
            runs.append((experiment(own, method, factor), situation))
    replace(setup, n_ranks=N_RANKS).call(real_runs, directory=directory, runs=runs)
    for number, (truth, (_, situation)) in enumerate(zip(truths, runs, strict=True)):
        out, idle = Path(directory, str(number)), (SITUATIONS[situation] or [-1])[0]
        yield verdict(read_result(out), read_params(out), truth, truth.bounds(), int(idle)) if out.exists() else None


def row(name: str, runs: list[Verdict | None]) -> Row:
    """Return the summary of some runs."""
    ended = [one for one in runs if one is not None]
    ratios = [one.over_median for one in ended]
    return {
        "method": name,
        "runs": str(len(runs)),
        "ended with an error": str(len(runs) - len(ended)),
        "converged": str(sum(one.is_converged for one in ended)),
        "their largest error / tolerated": f"{max(one.over_tolerated for one in ended):.2f}",
        "error / median rank's: above 1.5": str(sum(ratio > 1.5 for ratio in ratios)),
        "largest": f"{max(ratios):.2f}",
        "successes above the first loss": str(sum(one.is_risen_success for one in ended)),
    }


def measure(setup: Setup) -> Iterator[Row]:
    """Yield a row for a sample on real ranks, and one for each simulated method."""
    with tempfile.TemporaryDirectory() as directory, np.errstate(all="ignore"):
        tables = list(experiments(Path(directory)))
        yield row("all, on real ranks", list(real_verdicts(setup, tables, directory)))
        for name, method in METHODS.items():
            yield row(name, [one for truth, own in tables for one in verdicts(method, truth, own)])
