"""Minimise the loss of a linear model over the rows of all ranks."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache, partial

import numpy as np

from goco_mpi.core import objectives
from goco_mpi.core.objectives import WeightedRows
from goco_mpi.core.solvers.choice import solver_for
from goco_mpi.core.solvers.shard_terms import RowTerms
from goco_mpi.core.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.training_rows import Rows
from goco_mpi.mpi.standby.job_sums import JobSums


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
    warning : str or None
        The cause if the model may not be the optimum.
    """

    coefficients: Array
    intercepts: Array
    n_rounds: int
    warning: str | None


def solve(sums: JobSums, pieces: Mapping[int, Rows], task: Task) -> Solution:
    """Fit a linear model to the rows of all ranks, of which this rank holds these pieces.

    Raises
    ------
    ArgumentError
        If the rows have no weight, or values that are not finite; on all ranks.
    """
    n_features = next(iter(pieces.values())).features.shape[1]
    l2 = np.full(n_features + task.intercept, task.penalty)
    l2[n_features:] = 0.0
    objective = objectives.build(task.kind, len(l2), l2, task.n_classes)

    @cache
    def rows(piece: int) -> WeightedRows:
        own = pieces[piece]
        return WeightedRows(
            own.features, own.targets, np.ascontiguousarray(own.weights), intercept=bool(task.intercept)
        )

    terms = RowTerms(objective, rows, sums.holders.n_pieces, task.seed)
    solver = solver_for(terms, np.zeros(objective.n_params), task.tolerance)
    while solver.end_reason is None and solver.n_passes <= task.max_rounds:
        solver.take_sum(terms, sums(partial(solver.term, terms), copy=False))
    if solver.error is not None:
        raise ArgumentError(solver.error)
    warning = solver.warning
    if solver.end_reason is None:
        warning = f"fit did not converge in {task.max_rounds} iterations. Raise max_iter or tol."
    table = solver.params().reshape(len(l2), -1)
    n_rounds = min(max(solver.n_passes, 1), task.max_rounds)
    return Solution(np.ascontiguousarray(table[:n_features].T), table[n_features:].sum(axis=0), n_rounds, warning)
