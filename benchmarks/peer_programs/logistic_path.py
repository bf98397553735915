"""Cross-validate 20 penalties on ``flights`` with one tool, and print the seconds and the losses of all fits as JSON.

The arguments are tool, solver, ``l1_ratio``, tolerance, and the number of folds: 5; 1 for the first of them; or 0
for one cold fit of the weakest penalty to its training rows. Only ``fit`` is timed.
"""

from __future__ import annotations

import json
import sys
import time
import warnings
from importlib import import_module
from typing import Any

import numpy as np
from sklearn.model_selection import StratifiedKFold

from benchmarks.peer_programs.logistic_fit import MAX_ITERATIONS, N_CORES
from benchmarks.workload_data import load

CS = np.logspace(-4, 4, 20)
INTERCEPT_SCALING = {0.0: 4.0, 1.0: 100.0}
"""By ratio. liblinear penalises the intercept, and a strong L1 penalty would move it far."""


def estimator(tool: str, solver: str, ratio: float, tolerance: float, splits: list[Any]) -> Any:
    """Return the model of a tool for these folds; without any, that of goco for the weakest penalty."""
    if not splits:
        return import_module("goco_mpi").LogisticRegression(C=CS[-1], l1_ratio=ratio, tol=tolerance)
    common = {"cv": splits, "n_jobs": N_CORES, "max_iter": MAX_ITERATIONS, "solver": solver}
    if tool == "glum":
        options = {"alphas": 1.0 / (CS * len(splits[0][0])), "l1_ratio": ratio, "gradient_tol": tolerance}
        return import_module("glum").GeneralizedLinearRegressorCV(family="binomial", **options, **common)
    options = {"Cs": CS, "l1_ratios": [ratio], "tol": tolerance, "intercept_scaling": INTERCEPT_SCALING[ratio]}
    module = import_module("goco_mpi" if tool == "goco" else "sklearn.linear_model")
    return module.LogisticRegressionCV(scoring="neg_log_loss", use_legacy_attributes=False, **options, **common)


def parameters(model: Any) -> Any:
    """Return the coefficients and the intercept of each fold and penalty."""
    if hasattr(model, "coef_path_"):
        shape = len(model.coef_path_), len(CS), -1
        return np.concatenate([model.coef_path_.reshape(shape), model.intercept_path_.reshape(shape)], axis=2)
    return model.coefs_paths_[:, 0, :, 0] if hasattr(model, "coefs_paths_") else []


def main(tool: str, solver: str, ratio: float, tolerance: float, n_folds: int) -> None:
    """Print the seconds, and the mean training loss with its penalty for each fold and penalty."""
    warnings.simplefilter("ignore")
    x, y = load("flights")
    splits = list(StratifiedKFold(max(n_folds, 5), shuffle=True, random_state=0).split(x, y))
    if not n_folds:
        x, y = x[splits[0][0]], y[splits[0][0]]
    splits = splits[:n_folds]
    model = estimator(tool, solver, ratio, tolerance, splits)
    if tool == "goco":
        import_module("goco_mpi").LogisticRegression(l1_ratio=ratio).fit(x[::300], y[::300])  # loads its code
    began = time.perf_counter()
    model.fit(x, y)
    seconds, losses = time.perf_counter() - began, []
    for (train, _), table in zip(splits, parameters(model), strict=True):
        w, outputs = table[:, :-1], x[train] @ table[:, :-1].T + table[:, -1]
        penalties = (ratio * np.abs(w) + 0.5 * (1.0 - ratio) * w**2).sum(axis=1) / CS
        losses.append(((np.logaddexp(0.0, outputs) - y[train, None] * outputs).sum(axis=0) + penalties) / len(train))
    print(json.dumps({"seconds": seconds, "losses": np.array(losses).tolist()}))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], float(sys.argv[3]), float(sys.argv[4]), int(sys.argv[5]))
