"""A penalty that keeps the coefficients of values without events finite, and is too weak to change the others.

Without it, a solver follows such coefficients until their curvature is a rounding error, and then takes huge steps.
With it, they end near 20, where their rows have about 1e-8 of a usual rate. Only two kinds of columns get it:
*indicators*, which have 0 and 1, and *pure* ones, which are 0 in all rows of some outcome. The coefficient of another
column can have any size, so that no penalty would be weak enough for it.
"""

from collections.abc import Callable
from dataclasses import replace

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.problem import Columns, Problem
from goco_mpi.linear.solvers.lbfgs import LbfgsState, first_state
from goco_mpi.linear.without_events import lacking, n_outcomes, outcomes_of
from goco_mpi.pieces.sums import Sum, Sums, agreed
from goco_mpi.pieces.terms import Term

STRENGTH = 1e-9
"""The penalty, relative to the curvature of one row."""
MAX_START = 1e3
"""Coefficient from which a warm start is dropped: it has followed an infinity, and its penalty would hide the loss."""
ROUNDING = 1e-9
"""Relative difference up to which the mean of a column equals its mean square."""


def with_vanishing_penalty(state: LbfgsState, problem: Problem, means: Callable[[], Array]) -> Sums[LbfgsState]:
    """Return a first state with this penalty, if its own is weaker and an indicator lacks an outcome.

    The ``means`` are those of `goco_mpi.linear.problem.columns_with_means`.
    """
    objective, columns = problem.objective, state.columns
    if not n_outcomes(objective) or problem.is_on_path:
        return state
    strength = yield from agreed(STRENGTH * _curvature(problem, columns) * columns.weight / columns.n_rows)
    if not state.l2.max() < strength:
        return state

    shift = np.zeros(len(columns.used)) if columns.shift is None else columns.shift[columns.used]
    shares = means() + shift
    squares = columns.squares + shift * (2.0 * shares - shift)
    is_indicator = (np.abs(shares - squares) <= ROUNDING * squares) & (shares < 1.0 - ROUNDING)
    is_indicator = yield from agreed(is_indicator)
    if not is_indicator.any():
        return state

    sums, n_rows = yield from _sums_by_outcome(problem, columns)
    sums = sums + np.outer(shift, n_rows)
    ones = np.rint(sums[is_indicator])
    if not lacking(np.vstack([ones, n_rows - ones]), objective.is_regression)[:, n_rows > 0.0].any():
        return state
    is_pure = lacking(sums, objective.is_regression)[:, n_rows > 0.0].any(axis=1)
    factors = yield from agreed(np.select([is_indicator, is_pure], [1.0, np.minimum(squares, 1.0)]))
    l2 = np.maximum(state.l2, np.repeat(strength * factors, objective.n_outputs))
    first = state.search.point.reshape(len(factors), -1)[is_indicator]
    if (yield from agreed(bool(np.abs(first).max() > MAX_START))):
        state = yield from first_state(problem, columns, None, False, None)
    return replace(state, l2=l2, vanishing_penalty=0.0)


def _curvature(problem: Problem, columns: Columns) -> float:
    """Return the size of the second derivative of a row's loss. For amounts it depends on their unit."""
    objective, mean = problem.objective, np.array([columns.mean_target])
    if not objective.is_regression:
        return 1.0
    return float(objective.curvatures(np.log(mean), mean)[0]) if columns.mean_target > 0.0 else 0.0


def _sums_by_outcome(problem: Problem, columns: Columns) -> Sums[tuple[Array, Array]]:
    """Return the sum of each shifted column over the rows of each outcome, and the numbers of these rows."""
    objective = problem.objective
    width = n_outcomes(objective)

    def term(piece: int) -> Term:
        found = problem.piece(piece, columns)
        outcomes = np.where(found.rows.weights > 0.0, outcomes_of(objective, found.rows), width)
        sums = [found.rows.matrix.pull_back(np.where(outcomes == k, 1.0, 0.0)[:, None])[0] for k in range(width)]
        return found.term(np.append(np.hstack(sums), np.bincount(outcomes, minlength=width)[:width]), width)

    total = (yield Sum("outcomes", term)).reshape(-1, width)
    return total[:-1], total[-1]
