"""The strengths of a path that follow from the data."""

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives import Objective, Penalty
from goco_mpi.linear.paths.plan import PathPlan
from goco_mpi.linear.problem import Columns, Problem, column_sums, measure_columns
from goco_mpi.pieces.sums import Sum, Sums, agreed
from goco_mpi.pieces.terms import Term

L2_RANGE = 1e4, 1e-4
"""The ends of an L2 path if a constant fits all rows, beside the summed loss: scikit-learn's C from 1e-4 to 1e4."""
MIN_DEPTH, OF_MEDIAN = 1e-3, 0.1
"""An L1 path goes to this part of its first strength, and of the strength at which half of the columns are in use."""
FREE_OF_L1, FREE_OF_L2 = 0.3, 0.01
"""A column is nearly free at this part of the slope that noise gives it, and at this part of its curvature."""
MAX_SECANTS = 6
TINY_STRENGTH = 1e-15
"""Stands in for 0, if the targets are constant."""


def strengths_of(problem: Problem, plan: PathPlan) -> Sums[tuple[Array, Array | None]]:
    """Return the strengths of each ratio, shape (n_ratios, n), and `PathScores.landmarks`.

    An L1 path begins where all coefficients are 0, and an L2 path where most are a hundredth of their free size. Both
    go on until most columns are nearly free.
    """
    problem, ratios = problem.with_objective(plan.penalised(problem.objective, 1.0, 1.0)), np.array(plan.l1_ratios)
    columns = yield from measure_columns(problem)  # it also refuses values that no fold would train on
    curvatures, noise = yield from _curvatures(problem, columns, plan.unit)
    ends = np.tile(np.divide(L2_RANGE, columns.n_rows if plan.is_mean else 1.0), (len(ratios), 1))
    landmarks, needed = None, np.full(len(ratios), np.inf)

    def strength(curvature: float, of_l1: float = FREE_OF_L1, of_l2: float = FREE_OF_L2) -> Array:
        """Return for each ratio the largest one whose penalties are within these parts for a column."""
        return np.asarray(np.minimum(of_l1 * np.sqrt(curvature * noise) / ratios, of_l2 * curvature / (1.0 - ratios)))

    if len(curvatures):
        tenth = len(curvatures) // 10
        lowest, low, usual, high, highest = np.sort(curvatures)[[0, tenth, len(curvatures) // 2, -1 - tenth, -1]]
        columns_per_row = min(len(curvatures) / columns.n_rows, 1.0)
        landmarks, needed = np.column_stack([strength(usual, 1.0, columns_per_row), strength(lowest)]), strength(low)
        # Where the features explain most of the loss, the curvatures are far below these.
        ends[:] = high / FREE_OF_L2, MIN_DEPTH * min(low, MIN_DEPTH * highest)
    if not isinstance(plan.strengths, int):
        return np.tile(plan.strengths, (len(ratios), 1)), (yield from agreed(landmarks))
    if ratios.any():
        slopes = yield from _slopes_at_constant(problem, columns, plan.unit)
        largest = max(slopes.max(initial=0.0), TINY_STRENGTH * columns.weight)
        usual = np.median(slopes[slopes > 1e-12 * largest]) if slopes.max(initial=0.0) == largest else largest
        for place in np.flatnonzero(ratios):
            weakest = min(MIN_DEPTH * largest, OF_MEDIAN * usual, needed[place] * ratios[place])
            ends[place] = np.divide([largest, weakest if plan.depth is None else plan.depth * largest], ratios[place])
    return (yield from agreed((np.geomspace(ends[:, 0], ends[:, 1], plan.strengths, axis=1), landmarks)))


def _curvatures(problem: Problem, columns: Columns, unit: Penalty) -> Sums[tuple[Array, float]]:
    """Return the curvature along each centred column in units of its L2 penalty, and the deviance per row.

    Both are those of a constant model. There are no curvatures if that fits all rows.
    """
    objective, n_outputs = problem.objective, problem.objective.n_outputs
    if len(columns.used) <= columns.has_intercept:
        return np.empty(0), 0.0

    def term(piece: int) -> Term:
        found = problem.piece(piece, columns)
        return found.term(column_sums(found.rows)[0].copy(), 1)

    means = (yield Sum("means", term)) / columns.weight if columns.has_intercept else 0.0
    of_row, deviance = curvature_of_row(objective, columns), columns.weight
    if objective.is_regression:
        point = yield from agreed(columns.first_point(objective, None))
        deviance = 2.0 * (yield from problem.gradient(point, columns))[-1]
    found = of_row * columns.weight * (columns.squares - means**2) / unit.l2[::n_outputs][columns.used]
    return found[np.isfinite(found) & (found > 0.0) & (0.0 < deviance < np.inf)], deviance / columns.n_rows


def curvature_of_row(objective: Objective, columns: Columns) -> float:
    """Return the second derivative of a row's loss at a constant model."""
    mean = columns.mean_target
    if objective.is_regression:
        return float(objective.curvatures(np.array([objective.first_intercept(mean)]), np.array([mean]))[0])
    return (1.0 - mean**2) / 4.0 if objective.n_outputs == 1 else 1.0 / objective.n_outputs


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
