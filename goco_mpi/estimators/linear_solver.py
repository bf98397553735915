"""Minimise the loss of a linear model over the rows of all ranks, for one target after the other."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import cache, partial
from typing import Any

import numpy as np

from goco_mpi.core import objectives, threads
from goco_mpi.core.objectives import Objective, WeightedRows
from goco_mpi.core.solvers.choice import solver_for
from goco_mpi.core.solvers.preconditioned_lbfgs import PreconditionedLbfgs
from goco_mpi.core.solvers.shard_terms import RowTerms
from goco_mpi.core.solvers.solver import Solver
from goco_mpi.core.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.checks import as_floats
from goco_mpi.estimators.fit_input import FitInput
from goco_mpi.estimators.fit_progress import FitProgress


@dataclass(frozen=True)
class Task:
    """The function that is minimised for one target.

    Attributes
    ----------
    kind, n_classes, options, positive
        See `goco_mpi.core.objectives.build`.
    l2, l1 : float
        Strengths of the penalties (l2 / 2) ||coefficients||^2 + l1 |coefficients| on the sum of the weighted losses.
    intercept_scaling : float
        The intercept, divided by this number, has the penalties of a coefficient.
    with_singular_values : bool
        Whether the solution should have those of the features.
    """

    kind: str
    l2: float = 0.0
    l1: float = 0.0
    positive: bool = False
    n_classes: int | None = None
    options: dict[str, Any] = field(default_factory=dict)
    intercept_scaling: float = np.inf
    with_singular_values: bool = False

    def objective(self, n_features: int, intercept: bool) -> Objective:
        """Return the loss with its penalties."""
        factors = np.ones(n_features + intercept)
        factors[n_features:] = 1.0 / self.intercept_scaling
        l2, l1 = self.l2 * factors**2, self.l1 * factors if self.l1 else 0.0
        positive = self.positive and np.arange(len(l2)) < n_features
        return objectives.build(self.kind, len(l2), l2, self.n_classes, l1=l1, positive=positive, **self.options)


@dataclass(frozen=True, eq=False)
class Solution:
    """The model of one target.

    Attributes
    ----------
    table : ndarray of shape (n_features + intercept, n_outputs)
    n_rounds : int
        Number of gradients on all rows.
    gap : float
        Estimate of the remaining error.
    warning : str or None
        The cause if the model may not be the optimum.
    singular_values : ndarray or None
        Those of the weighted features, centred if there is an intercept. None if the solver has no exact Hessian.
    """

    table: Array
    n_rounds: int
    gap: float
    warning: str | None
    singular_values: Array | None


def solve(
    data: FitInput,
    tasks: Sequence[Task],
    start: Array | None,
    progress: FitProgress,
    *,
    intercept: bool,
    tolerance: float,
    max_rounds: int,
) -> list[Solution]:
    """Fit a linear model for each target. ``start`` has the tables of earlier solutions side by side.

    Raises
    ------
    ArgumentError
        If the rows have no weight, or values that are not finite; on all ranks.
    """
    n_features, states = data.first.features.shape[1], progress.states

    @cache
    def shared(piece: int) -> WeightedRows:
        own = data.piece(piece)
        return WeightedRows(own.features, own.targets, own.weights, intercept=intercept)

    def rows(target: int, piece: int) -> WeightedRows:
        own = shared(piece)
        return own if own.targets.ndim == 1 else own.changed(targets=as_floats(own.targets[:, target]))

    solutions, hessian = [], None
    for target, task in enumerate(tasks):
        if isinstance(states.get(target), dict):
            solutions.append(Solution(**states[target]))
            continue
        objective = task.objective(n_features, intercept)
        terms = RowTerms(objective, cache(partial(rows, target)), data.sums.holders.n_pieces, seed=0)
        terms.may_have_intercept = intercept or not objective.quadratic
        if target not in states:
            params = np.zeros(objective.n_params) if start is None else np.hsplit(start, len(tasks))[target].flatten()
            states[target] = solver_for(terms, params, tolerance)
        solver: Solver = states[target]
        if isinstance(solver, PreconditionedLbfgs):
            is_alike = len(tasks) > 1 and task.l2 == tasks[target - 1].l2
            solver.needs_exact_hessian = is_alike or task.with_singular_values
            solver.known_hessian = hessian if is_alike else None
        while solver.end_reason is None and solver.n_passes <= max_rounds:
            solver.take_sum(terms, progress.total(partial(solver.term, terms)))
            if solver.error is not None:
                raise ArgumentError(solver.error)
            progress.observe(target, solver)
        hessian = solver.exact_hessian() if isinstance(solver, PreconditionedLbfgs) else None
        unfinished = f"fit did not converge in {max_rounds} iterations. Raise max_iter or tol."
        solution = Solution(
            table=solver.params().reshape(n_features + intercept, -1),
            n_rounds=min(max(solver.n_passes, 1), max_rounds),
            gap=_gap(solver),
            warning=unfinished if solver.end_reason is None else solver.warning,
            singular_values=_singular_values(solver, n_features) if task.with_singular_values else None,
        )
        solutions.append(solution)
        if solver.end_reason is not None:  # otherwise a larger max_iter continues it
            states[target] = asdict(solution)
    return solutions


def _gap(solver: Solver) -> float:
    if isinstance(solver, PreconditionedLbfgs):
        return 0.0 if solver.loss() is None else 0.5 * abs(solver.search.slope)
    return float(getattr(solver, "gap", np.nan))


def _singular_values(solver: Solver, n_features: int) -> Array | None:
    """Return them from the inverse Hessian, whose block of the features is the inverse of their covariance."""
    if not isinstance(solver, PreconditionedLbfgs) or (hessian := solver.exact_hessian()) is None:
        return None
    columns, factor = replace(solver.columns, target_shift=0.0), hessian.factors[0]
    table = columns.params(factor.T.flatten(), len(factor)).reshape(columns.n_all, -1)[:n_features]
    values = np.zeros(min(n_features, columns.n_rows))
    rank = min(len(factor) - (columns.n_all - n_features), len(values))
    with threads.single_blas(), np.errstate(divide="ignore"):
        graded = table[np.argsort(-np.abs(table).max(axis=1))]  # small values keep their digits in this order
        values[:rank] = 1.0 / np.linalg.svd(graded.T, compute_uv=False)[:rank][::-1]
    return values
