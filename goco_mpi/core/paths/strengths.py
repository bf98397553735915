"""The strengths of a path that follow from the data."""

from __future__ import annotations

import numpy as np

from goco_mpi.core.objectives import Penalty
from goco_mpi.core.paths.plan import PathPlan
from goco_mpi.core.problem import Columns, Problem, measure_columns
from goco_mpi.core.sums import Sums, agreed
from goco_mpi.core.vectors import Array

L2_RANGE = 1e4, 1e-4
"""The ends of an L2 path, times the number of rows: scikit-learn's C from 1e-4 to 1e4."""
MIN_DEPTH, OF_MEDIAN = 1e-3, 0.1
"""An L1 path ends at this part of its first strength, or of the strength at which half of the columns are in use."""
TINY_STRENGTH = 1e-15
"""Stands in for 0, if the targets are constant."""


def strengths_of(problem: Problem, plan: PathPlan) -> Sums[Array]:
    """Return the strengths of each ratio, shape (n_ratios, n). An L1 path begins where all coefficients are 0."""
    if not isinstance(plan.strengths, int):
        return np.tile(plan.strengths, (len(plan.l1_ratios), 1))
    problem = problem.with_objective(plan.penalised(problem.objective, 1.0, 1.0))
    columns = yield from measure_columns(problem)
    ends = np.tile(np.multiply(L2_RANGE, columns.weight / columns.n_rows), (len(plan.l1_ratios), 1))
    if any(plan.l1_ratios):
        slopes = yield from _slopes_at_constant(problem, columns, plan.unit)
        largest = max(slopes.max(initial=0.0), TINY_STRENGTH * columns.weight)
        usual = np.median(slopes[slopes > 1e-12 * largest]) if slopes.max(initial=0.0) == largest else largest
        weakest = min(MIN_DEPTH * largest, OF_MEDIAN * usual) if plan.depth is None else plan.depth * largest
        for place in np.flatnonzero(plan.l1_ratios):
            ends[place] = np.divide([largest, weakest], plan.l1_ratios[place])
    return (yield from agreed(np.geomspace(ends[:, 0], ends[:, 1], plan.strengths, axis=1)))


def _slopes_at_constant(problem: Problem, columns: Columns, unit: Penalty) -> Sums[Array]:
    """Return for each coefficient the L1 penalty below which it leaves a model with only an intercept."""
    objective, n_outputs = problem.objective, problem.objective.n_outputs
    if not len(columns.used):
        return np.empty(0)
    point = yield from agreed(columns.first_point(objective, None))
    table = (yield from problem.gradient(point, columns))[:-1].reshape(-1, n_outputs)
    if columns.has_intercept:
        # The gradient is linear in the predictions. Between two intercepts lies that of the best one.
        moved = point + (np.arange(len(point)) == len(point) - 1)
        change = (yield from problem.gradient(moved, columns))[:-1].reshape(-1, n_outputs) - table
        table = (table - change * np.nan_to_num(table[-1] / change[-1], posinf=0.0, neginf=0.0))[:-1]
    unit, slopes = unit.of_columns(columns.used[: len(table)], n_outputs), table.ravel()
    assert unit.l1 is not None and unit.positive is not None
    return np.where(unit.positive, np.maximum(-slopes, 0.0), np.abs(slopes))[unit.l1 > 0.0] / unit.l1[unit.l1 > 0.0]
