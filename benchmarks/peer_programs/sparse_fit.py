"""Fit an L1 logistic or a Poisson regression with one tool, and print a line of JSON for each fit.

The arguments are workload, tool, the loss to reach, and the seconds after which a fit ends this process. goco has its
defaults, and a peer ever smaller tolerances. A fit of a few rows has loaded and compiled the tool's code before.
"""

from __future__ import annotations

import json
import resource
import signal
import sys
import time
import warnings
from importlib import import_module
from typing import Any

import numpy as np
from scipy.special import kl_div

from benchmarks.peer_programs.logistic_fit import counted_sums
from benchmarks.workload_data import load

MAX_BYTES = 12 << 30
MAX_ITERATIONS = 10_000


def estimator(tool: str, is_poisson: bool, alpha: float, tolerance: float) -> Any:
    """Return the model with a penalty of 1 on the sum of the losses: L2 for Poisson regression, otherwise L1."""
    ratio = float(not is_poisson)
    if tool == "goco":
        goco = import_module("goco_mpi")
        return goco.PoissonRegressor(alpha=alpha) if is_poisson else goco.LogisticRegression(l1_ratio=1.0)
    if tool == "liblinear":  # the scaling makes its penalty on the intercept negligible
        return import_module("sklearn.linear_model").LogisticRegression(
            l1_ratio=1.0, solver=tool, tol=tolerance, intercept_scaling=30.0, max_iter=MAX_ITERATIONS, random_state=0
        )
    if tool == "skglm":
        skglm = import_module(tool)
        loss = skglm.datafits.Poisson() if is_poisson else skglm.datafits.Logistic()
        solver = skglm.solvers.ProxNewton(tol=tolerance, max_iter=MAX_ITERATIONS, fit_intercept=True)
        return skglm.GeneralizedLinearEstimator(loss, skglm.penalties.L1_plus_L2(alpha, ratio), solver)
    options = {"family": "poisson" if is_poisson else "binomial", "solver": tool.split()[1], "max_iter": MAX_ITERATIONS}
    return import_module("glum").GeneralizedLinearRegressor(
        alpha=alpha, l1_ratio=ratio, gradient_tol=tolerance, **options
    )


def main(name: str, tool: str, aim: float, limit_s: float) -> None:
    """Print the seconds and the loss of each fit, until one has reached the aim."""
    resource.setrlimit(resource.RLIMIT_AS, (MAX_BYTES, MAX_BYTES))
    warnings.simplefilter("error" if tool == "goco" else "ignore", UserWarning)
    (x, y), is_poisson = load(name), name == "flights"
    if is_poisson:
        y = np.random.default_rng(0).poisson(1.0 + 4.0 * y).astype(float)
    x = x if tool in ("goco", "liblinear") else x.tocsc()
    few = np.argsort(np.ravel(x[:2000].sum(axis=0)))[-10:-1]
    estimator(tool, is_poisson, 1e-4, 1e-4).fit(x[:, few][::100], y[::100].copy())
    for tolerance in np.logspace(-4, -12, 9):
        model = estimator(tool, is_poisson, 1.0 / len(y), tolerance)
        signal.setitimer(signal.ITIMER_REAL, limit_s)
        began = time.perf_counter()
        with counted_sums(tool) as sums:
            model.fit(x, y)
        seconds, w = time.perf_counter() - began, model.coef_.ravel()
        signal.setitimer(signal.ITIMER_REAL, 0)
        z = x @ w + model.intercept_
        loss = (
            kl_div(y, np.exp(z)).sum() + w @ w / 2 if is_poisson else np.sum(np.logaddexp(0, z) - y * z) + abs(w).sum()
        )
        print(json.dumps({"seconds": seconds, "loss": loss, "sums": len(sums)}), flush=True)
        if loss <= aim:
            return


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], float(sys.argv[3]), float(sys.argv[4]))
