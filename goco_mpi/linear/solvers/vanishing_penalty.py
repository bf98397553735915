"""A penalty that keeps the coefficients of values without events finite, and is too weak to change the others.

Without it, a solver follows such coefficients until their curvature is a rounding error, and then takes huge steps.
With it, they end near 20, where their rows have about 1e-8 of a usual rate. Only *indicators* get it: columns of 0 and
1. The coefficient of another column can have any size, so that no penalty would be weak enough for it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.problem import Columns, Problem
from goco_mpi.linear.solvers.lbfgs import LbfgsState
from goco_mpi.linear.without_events import lacking, n_outcomes, outcomes_of
from goco_mpi.pieces.sums import Sum, Sums, agreed
from goco_mpi.pieces.terms import Term

STRENGTH = 1e-9
"""The penalty, relative to the curvature of one row."""
ROUNDING = 1e-9
"""Relative difference up to which the mean of a column equals its mean square."""


def with_vanishing_penalty(state: LbfgsState, problem: Problem, means: Callable[[], Array]) -> Sums[LbfgsState]:
    """Return a first state with this penalty, if its own is weaker and an indicator lacks an outcome.

    The ``means`` are those of `goco_mpi.linear.problem.columns_with_means`.
    """
    objective, columns = problem.objective, state.columns
    if not n_outcomes(objective) or problem.is_on_path or problem.follows_infinity:
        return state
    strength = yield from agreed(STRENGTH * _curvature(problem, columns) * columns.weight / columns.n_rows)
    if not state.l2.max() < strength:
        return state

    shift = np.zeros(len(columns.used)) if columns.shift is None else columns.shift[columns.used]
    shares = means() + shift
    squares = columns.squares + shift * (2.0 * shares - shift)
    is_indicator = (np.abs(shares - squares) <= ROUNDING * squares) & (shares < 1.0 - ROUNDING)
    is_indicator = yield from agreed(is_indicator)
    if not is_indicator.any() or not (yield from _lack_an_outcome(problem, columns, shift, is_indicator)):
        return state
    l2 = np.where(np.repeat(is_indicator, objective.n_outputs), strength, state.l2)
    return replace(state, l2=l2, vanishing_penalty=0.0)


def _curvature(problem: Problem, columns: Columns) -> float:
    """Return the size of the second derivative of a row's loss. For amounts it depends on their unit."""
    objective, mean = problem.objective, np.array([columns.mean_target])
    if not objective.is_regression:
        return 1.0
    return float(objective.curvatures(np.log(mean), mean)[0]) if columns.mean_target > 0.0 else 0.0


def _lack_an_outcome(problem: Problem, columns: Columns, shift: Array, is_indicator: NDArray[np.bool_]) -> Sums[bool]:
    """Return whether the zeros or the ones of an indicator lack an outcome that other rows have."""
    objective = problem.objective
    width = n_outcomes(objective)

    def term(piece: int) -> Term:
        found = problem.piece(piece, columns)
        outcomes = np.where(found.rows.weights > 0.0, outcomes_of(objective, found.rows), width)
        sums = [found.rows.matrix.pull_back(np.where(outcomes == k, 1.0, 0.0)[:, None])[0] for k in range(width)]
        return found.term(np.append(np.hstack(sums), np.bincount(outcomes, minlength=width)[:width]), width)

    total = (yield Sum("outcomes", term)).reshape(-1, width)
    n_rows = total[-1]
    ones = np.rint(total[:-1] + np.outer(shift, n_rows))[is_indicator]
    lacks = lacking(np.vstack([ones, n_rows - ones]), objective.is_regression)
    return bool(lacks[:, n_rows > 0.0].any())
