"""Minimise the loss of a linear model over the rows of all ranks."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core import objectives
from goco_mpi.core.methods.lbfgs import ALL, MAX_HESSIAN_SIZE, Lbfgs
from goco_mpi.core.objectives import WeightedRows
from goco_mpi.core.solvers.shard_terms import RowTerms, Terms
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.training_rows import Rows, column_scaling
from goco_mpi.mpi.standby.job_sums import JobSums

Array = NDArray[np.float64]

FEW_ROWS = 8
"""Rows per feature up to which a linear regression is solved directly."""


@dataclass(frozen=True)
class Task:
    """A model, and how exactly it is fitted.

    Attributes
    ----------
    kind : {'least_squares', 'logistic', 'softmax'}
    n_classes : int or None
    penalty : float
        Strength of the penalty (penalty / 2) ||coefficients||^2 on the sum of the weighted losses.
    intercept : bool
    tolerance : float
        Norm of the gradient at the end, relative to the first one.
    max_rounds : int
        Largest number of gradients on all rows.
    seed : int
    """

    kind: str
    n_classes: int | None
    penalty: float
    intercept: bool
    tolerance: float
    max_rounds: int
    seed: int


@dataclass(frozen=True, eq=False)
class Solution:
    """The fitted model.

    Attributes
    ----------
    coefficients : ndarray of shape (n_outputs, n_features)
    intercepts : ndarray of shape (n_outputs,)
    n_rounds : int
        Number of gradients on all rows.
    converged : bool
    """

    coefficients: Array
    intercepts: Array
    n_rounds: int
    converged: bool


@dataclass(frozen=True, eq=False)
class _Sum:
    """See `goco_mpi.core.solvers.shard_terms.SumOverShards`."""

    terms: Terms
    n_samples: int
    n_shards: int
    n_workers: int


def solve(sums: JobSums, pieces: Mapping[int, Rows], task: Task) -> Solution:
    """Fit a linear model to the rows of all ranks.

    Dense features are centred and scaled meanwhile, which changes the numerical error but not the solution.

    Parameters
    ----------
    sums : JobSums
    pieces : mapping of int to Rows
        The pieces that this rank holds.
    task : Task
    """
    n_features = next(iter(pieces.values())).features.shape[1]
    n_rows, total_weight = sums(lambda piece: np.array([pieces[piece].n_rows, pieces[piece].weights.sum()])).tolist()
    if not total_weight > 0.0:
        raise ArgumentError("sample_weight must have a value above 0. Got only zeros.")
    is_plain = task.kind == objectives.LeastSquares.name and task.penalty == 0.0
    if is_plain and n_rows <= FEW_ROWS * n_features and n_features <= MAX_HESSIAN_SIZE:
        return _smallest(sums, pieces, task, n_features)
    shift, scale = np.zeros(n_features), np.ones(n_features)
    if task.intercept and isinstance(next(iter(pieces.values())).features, np.ndarray):
        shift, scale = column_scaling(sums, pieces, n_features)
    penalties = np.append(task.penalty / total_weight / scale**2, np.zeros(int(task.intercept)))
    objective = objectives.build(task.kind, len(penalties), penalties, task.n_classes)
    n_pieces = sums.holders.n_pieces
    rows = {
        piece: WeightedRows(
            _scaled(part.features, shift, scale, task.intercept),
            part.targets,
            part.weights / total_weight,
            1.0 / n_pieces,
        )
        for piece, part in pieces.items()
    }
    problem = _Sum(RowTerms(objective, rows.__getitem__, task.seed), int(n_rows), n_pieces, sums.holders.n_ranks)
    params, n_rounds, converged = _minimize(sums, problem, task)
    table = params.reshape(len(penalties), -1)
    coefficients = table[:n_features] / scale[:, None]
    intercepts = table[n_features:].sum(axis=0) - shift @ coefficients
    if task.kind == objectives.Softmax.name:
        intercepts = intercepts - intercepts.mean()  # the same number in all classes changes nothing
    return Solution(coefficients.T.copy(), intercepts, n_rounds, converged)


def _smallest(sums: JobSums, pieces: Mapping[int, Rows], task: Task, n_features: int) -> Solution:
    """Return the smallest coefficients of all with the least squares, as there may be many with so few rows."""

    def dense(piece: int) -> tuple[Array, Array]:
        rows = pieces[piece]
        features = rows.features if isinstance(rows.features, np.ndarray) else rows.features.toarray()
        return np.column_stack([features, rows.targets]).astype(np.float64), rows.weights[:, None]

    def weighted(piece: int) -> Array:
        table, weights = dense(piece)
        return np.append((weights * table).sum(axis=0), weights.sum())

    def products(piece: int) -> Array:
        table, weights = dense(piece)
        return np.asarray((table - means).T @ (weights * (table - means)))

    means = np.zeros(n_features + 1)
    if task.intercept:
        total = sums(weighted)
        means = total[:-1] / total[-1]
    covariance = sums(products)
    values, vectors = np.linalg.eigh(covariance[:-1, :-1])
    kept = values > n_features * np.finfo(np.float64).eps * values.max(initial=0.0)
    vectors = vectors[:, kept]
    coefficients = vectors @ ((vectors.T @ covariance[:-1, -1]) / values[kept])
    return Solution(coefficients[None, :], means[-1:] - means[:-1] @ coefficients, 1, converged=True)


def _minimize(sums: JobSums, problem: _Sum, task: Task) -> tuple[Array, int, bool]:
    """Return the parameters, the number of gradients on all rows, and whether the tolerance was reached."""
    method = Lbfgs(task.tolerance)
    state = method.start(np.zeros(problem.terms.n_params), problem)
    n_rounds = 0
    while n_rounds < task.max_rounds:
        total = sums(partial(method.term, state, problem))
        if method.ends(state, total):  # all ranks find that in the same sum, also if they rounded differently
            break
        n_rounds += state.stage == ALL
        if state.end_reason is None:
            method.take_sum(state, total)
        if not np.isfinite(state.params).all():
            raise ArgumentError("X must have smaller values: the loss is infinite or NaN. Scale the features.")
    return state.params, n_rounds, state.end_reason == "tolerance"


def _scaled(features: Any, shift: Array, scale: Array, intercept: bool) -> Any:
    """Return a scaled copy of the features, with a column of ones for the intercept."""
    n_rows, n_features = features.shape
    if isinstance(features, np.ndarray):
        if not intercept:
            return np.ascontiguousarray(features)
        result = np.empty((n_rows, n_features + 1), features.dtype)
        np.subtract(features, shift, out=result[:, :-1], casting="same_kind")
        np.divide(result[:, :-1], scale, out=result[:, :-1], casting="same_kind")
        result[:, -1] = 1.0
        return result
    import scipy.sparse as sp

    if intercept:
        features = sp.hstack([features, np.ones((n_rows, 1), features.dtype)], format="csr")
    return sp.csr_array(features)
