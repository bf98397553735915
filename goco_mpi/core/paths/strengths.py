"""The strengths of a path that follow from the data."""

from __future__ import annotations

import numpy as np

from goco_mpi.core.objectives import Penalty
from goco_mpi.core.paths.plan import PathPlan
from goco_mpi.core.problem import Columns, Problem, measure_columns
from goco_mpi.core.sums import Sums, agreed
from goco_mpi.core.vectors import Array

L2_RANGE = 1e4, 1e-4
"""The ends of an L2 path, beside the sum of the losses: scikit-learn's C from 1e-4 to 1e4."""
MIN_DEPTH, OF_MEDIAN = 1e-3, 0.1
"""An L1 path ends at this part of its first strength, or of the strength at which half of the columns are in use."""
MAX_SECANTS = 6
TINY_STRENGTH = 1e-15
"""Stands in for 0, if the targets are constant."""


def strengths_of(problem: Problem, plan: PathPlan) -> Sums[Array]:
    """Return the strengths of each ratio, shape (n_ratios, n). An L1 path begins where all coefficients are 0."""
    problem = problem.with_objective(plan.penalised(problem.objective, 1.0, 1.0))
    columns = yield from measure_columns(problem)  # it also refuses values that no fold would train on
    if not isinstance(plan.strengths, int):
        return np.tile(plan.strengths, (len(plan.l1_ratios), 1))
    ends = np.tile(np.divide(L2_RANGE, columns.n_rows if plan.is_mean else 1.0), (len(plan.l1_ratios), 1))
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
    table = known = (yield from problem.gradient(point, columns))[:-1].reshape(-1, n_outputs)
    # The gradient is linear in the predictions, so that two intercepts give that of the best one. Offsets can make
    # this an estimate, which the method of secants improves.
    step = 1.0
    for _ in range(MAX_SECANTS * columns.has_intercept):
        point = np.append(point[:-1], point[-1] + step)
        before, known = known, (yield from problem.gradient(point, columns))[:-1].reshape(-1, n_outputs)
        part = np.nan_to_num(known[-1] / (before[-1] - known[-1]), posinf=0.0, neginf=0.0)
        table, step = (
            (known + part * (known - before))[:-1],
            (yield from agreed(float(np.clip(part[-1] * step, -3, 3)))),
        )
        if n_outputs > 1 or objective.quadratic or abs(step) < 1e-3:
            break
    unit, slopes = unit.of_columns(columns.used[: len(table)], n_outputs), table.ravel()
    assert unit.l1 is not None and unit.positive is not None
    return np.where(unit.positive, np.maximum(-slopes, 0.0), np.abs(slopes))[unit.l1 > 0.0] / unit.l1[unit.l1 > 0.0]
