"""Minimise the loss of a linear model over the rows of all ranks, for one target after the other."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.estimators.checks import as_floats
from goco_mpi.estimators.fit_input import FitInput
from goco_mpi.estimators.fit_progress import FitProgress, FitState
from goco_mpi.linear.objectives import LinearLoss, WeightedRows
from goco_mpi.linear.paths.plan import PathScores
from goco_mpi.linear.paths.search import PathState, choose_penalty
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.solvers.solver import minimize
from goco_mpi.linear.solvers.start import Start
from goco_mpi.linear.solvers.state import Solution
from goco_mpi.pieces.sums import Computation, Sums, computed_alone

UNFINISHED = "fit did not converge in {} iterations. Raise max_iter or tol."


@dataclass(frozen=True, eq=False)
class TargetFit:
    """The model of one target, as an estimator needs it. The directory of a fit stores these fields.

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
    path : PathScores or None
        The scores by which the penalty was chosen.
    """

    table: Array
    n_rounds: int
    gap: float
    warning: str | None
    singular_values: Array | None
    path: PathScores | None = None


def solve(
    data: FitInput,
    losses: Sequence[LinearLoss],
    start: Array | None,
    progress: FitProgress,
    *,
    intercept: bool,
    tolerance: float,
    max_rounds: int,
    with_singular_values: bool = False,
    by_gossip: bool = False,
) -> list[TargetFit]:
    """Fit a linear model for each target, the same on all ranks. ``start`` has earlier tables side by side.

    If ``progress`` follows a path, that chooses the penalty.

    Raises
    ------
    ArgumentError
        If the rows have no weight, or values that are not finite; on all ranks.
    """
    n_features, holders = data.n_features, data.ranks.holders
    unfinished = UNFINISHED.format(max_rounds)
    problem_of = problems_of(data, intercept)

    def save_first(fits: list[TargetFit], params: Array) -> None:
        if len(fits) == len(losses) - 1:
            progress.save_first(np.hstack([*(fit.table for fit in fits), params.reshape(n_features + intercept, -1)]))

    def fit_targets(state: FitState) -> Sums[tuple[list[TargetFit], FitState]]:
        progress.continue_from(state)
        fits, hessian = [], None
        for target, loss in enumerate(losses):
            solver: Any = progress.states.get(target)
            if isinstance(solver, dict):
                fits.append(TargetFit(**solver))
                continue
            problem = problem_of(target, loss)
            if solver is None:
                params = np.zeros(problem.objective.n_params) if start is None else _part(start, len(losses), target)
                solver = Start(params) if progress.path is None else PathState.first(params)
            is_alike = len(losses) > 1 and loss.l2 == losses[target - 1].l2
            is_measured = with_singular_values and target == 0
            if isinstance(solver, Start):
                solver = replace(
                    solver, needs_hessian=is_alike or is_measured, known_hessian=hessian if is_alike else None
                )
            scores, watch = None, progress.watch(target)
            if isinstance(solver, PathState):
                assert progress.path is not None
                solution, scores = yield from choose_penalty(
                    problem, progress.path, solver, tolerance, max_rounds, watch
                )
            elif by_gossip:
                from goco_mpi.estimators.goco_solver import minimize_by_gossip

                first = Start(solver.params(), n_passes=solver.n_passes)
                save = partial(save_first, fits)
                solution = minimize_by_gossip(data.ranks, problem, first, tolerance, max_rounds, progress, target, save)
            else:
                solution = yield from minimize(problem, solver, tolerance, max_rounds, watch)
            hessian = solution.hessian
            fits.append(
                TargetFit(
                    table=solution.params.reshape(n_features + intercept, -1),
                    n_rounds=min(max(solution.n_passes, 1), max_rounds),
                    gap=solution.gap,
                    warning=unfinished if solution.ending is None else solution.ending.warning,
                    singular_values=_singular_values(solution, n_features) if is_measured else None,
                    path=scores,
                )
            )
            if solution.ending is not None:  # otherwise a larger max_iter continues it
                progress.states[target] = vars(fits[-1])
        return fits, progress.final_state()

    if by_gossip:  # which asks for no sum
        alone = Computation("fit", fit_targets, (progress.states, progress.history))
        return computed_alone(alone, holders.total)[0]
    fits, state = progress.run(fit_targets)
    progress.continue_from(state, is_final=True)
    return fits


def problems_of(data: FitInput, intercept: bool) -> Callable[[int, LinearLoss], Problem]:
    """Return a function that gives the problem of a target with its loss. All share their features."""
    shared, holders = data.changed(lambda rows: replace(rows, intercept=intercept)), data.ranks.holders

    def rows(target: int, piece: int) -> WeightedRows:
        own = shared.piece(piece)
        return own if own.targets.ndim == 1 else own.changed(targets=as_floats(own.targets[:, target]))

    def problem(target: int, loss: LinearLoss) -> Problem:
        objective, pieces = loss.objective(data.n_features, intercept), cache(partial(rows, target))
        n_ranks = holders.n_ranks
        options: dict[str, Any] = {"copies_may_differ": n_ranks > 1, "preparation": data.preparation}
        return Problem(objective, pieces, holders.n_pieces, intercept, n_ranks=n_ranks, **options)

    return problem


def _part(tables: Array, n_targets: int, target: int) -> Array:
    return np.hsplit(tables, n_targets)[target].flatten()


def _singular_values(solution: Solution, n_features: int) -> Array | None:
    """Return them from the inverse Hessian, whose block of the features is the inverse of their covariance."""
    if solution.hessian is None or solution.columns is None:
        return None
    columns, factor = replace(solution.columns, target_shift=0.0), solution.hessian.factors[0]
    table = columns.params(factor.T.flatten(), len(factor)).reshape(columns.n_all, -1)[:n_features]
    values = np.zeros(min(n_features, columns.n_rows))
    rank = min(len(factor) - (columns.n_all - n_features), len(values))
    graded = table[np.argsort(-np.abs(table).max(axis=1))]  # small values keep their digits in this order
    values[:rank] = 1.0 / np.linalg.svd(graded.T, compute_uv=False)[:rank][::-1]
    return values
