"""Find the best model that has only intercepts. Preconditioned gossip begins at it, and errors are measured from it."""

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.problem import Columns, Problem, best_intercept
from goco_mpi.pieces.sums import Sum, Sums, agreed

LEAST_SHARE = 1e-12
"""Part of the weight that a class without rows is taken to have."""


def best_intercepts(problem: Problem, columns: Columns) -> Sums[Array]:
    """Return the intercept of each output, the same on all ranks; zeros for a model without intercepts."""
    objective, n_outputs = problem.objective, problem.objective.n_outputs
    if not columns.has_intercept:
        return np.zeros(n_outputs)
    if objective.is_regression:
        return (yield from agreed(np.array([best_intercept(objective, columns)])))
    if n_outputs == 1:  # the targets are -1 and 1
        negative, positive = _log_shares(np.array([1.0 - columns.mean_target, 1.0 + columns.mean_target]))
        return (yield from agreed(np.array([columns.target_shift + positive - negative])))

    def class_weights(piece: int) -> Array:
        rows = problem.read(piece)
        return np.bincount(rows.targets.astype(np.intp), rows.weights, n_outputs).astype(np.float64)

    logs = _log_shares((yield Sum("class weights", class_weights, 0.01)))
    return (yield from agreed(logs - logs.mean()))


def constant_params(intercepts: Array, n_params: int) -> Array:
    """Return the parameters of the model with only these intercepts."""
    return np.append(np.zeros(n_params - len(intercepts)), intercepts)


def _log_shares(weights: Array) -> Array:
    return np.asarray(np.log(np.maximum(weights / weights.sum(), LEAST_SHARE)))
