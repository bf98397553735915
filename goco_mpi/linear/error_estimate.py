"""Estimate how far the result of preconditioned gossip is from the optimum, in two sums over the rows.

The first sum has the gradient and the diagonal of the Hessian. The second one has the slopes and the curvatures of F
along three directions, and the estimate is the gain of Newton's step among them:

- the preconditioned gradient, which has most of the error unless P is far above the Hessian;
- the gradient over the diagonal, for rare columns, whose steps P shortens;
- the way from the start, along which classes that are nearly separable go on gaining.

Other directions may gain more. On real tables the estimate was mostly above 0.8 of the error, and at least 0.13.
"""

import math
from collections.abc import Callable, Sequence

import numpy as np

from goco_mpi.compute import threads
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives import Objective, WeightedRows
from goco_mpi.linear.objectives.passes import moments
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.remaining_error import Assessment, Ended
from goco_mpi.linear.solvers.fixed_preconditioner import FixedPreconditioner

DOUBT = 4.0
"""Factor by which the estimate must be below the allowed error, unless the loss has settled too."""
DEPENDENT = 1e-9
"""Relative curvature below which a combination of the directions is taken for their rounding errors."""


def estimate(
    problem: Problem,
    pieces: Sequence[int],
    add_up: Callable[[Array], Array],
    matrix: FixedPreconditioner,
    ended: Ended,
    tolerance: float,
    has_settled: bool,
) -> Assessment:
    """Assess a result, given this rank's ``pieces``. Every rank calls ``add_up`` twice, however it rounds."""
    objective, params, shards = problem.objective, ended.params, [problem.read(piece) for piece in pieces]
    first = matrix.constant

    own = np.zeros(2 * len(params) + 1)
    for rows in shards:
        own[: len(params)] += objective.gradient(params, rows)
        table, columns = params.reshape(objective.n_features, -1), rows.matrix.columns
        own[len(params) : -1].reshape(table.shape)[columns] += moments(objective, table[columns], rows, (2,))[0]
        own[-1] += objective.loss(first, rows)
    gradient, diagonal, (constant,) = np.split(add_up(own), [len(params), -1])
    diagonal = diagonal + objective.strengths
    by_diagonal = np.divide(gradient, diagonal, out=np.zeros_like(gradient), where=diagonal > 0.0)
    directions = np.array([matrix.solve(gradient), by_diagonal, params - first])

    of_penalty = (np.vstack([params, directions]) * objective.strengths) @ directions.T
    own = sum((_along(objective, params, directions, rows) for rows in shards), np.zeros_like(of_penalty))
    slopes, *hessian = add_up(own) + of_penalty
    error = min(_newton_gain(slopes, np.array(hessian)), ended.loss)

    constant = float(constant) if problem.intercept else math.inf
    allowed = ended.allowed_error(tolerance, constant) / (1.0 if has_settled else DOUBT)
    return Assessment(constant, error=error if math.isfinite(error) else None, allowed=allowed)


def _along(objective: Objective, params: Array, directions: Array, rows: WeightedRows) -> Array:
    """Return the slope of the rows' loss along each direction, and below it the Hessian in these directions."""
    matrix, n_outputs = rows.matrix, objective.n_outputs
    table = np.hstack([one.reshape(-1, n_outputs) for one in (params, *directions)])

    def of_task(task: slice) -> Array:
        total = np.zeros((1 + len(directions), len(directions)))
        for block in matrix.blocks(task, matrix.bytes_for_outputs(objective.block_bytes, table.shape[1])):
            targets, weights = rows.targets[block], rows.weights[block]
            products = np.ascontiguousarray(matrix.block_times(matrix.block(block), table).T)
            products[:, weights == 0.0] = 1.0  # their features may be fill values
            # The rows are the innermost axis, which makes the sums over a few classes much faster.
            products = products.reshape(-1, n_outputs, len(targets)).swapaxes(1, 2)
            outputs, changes = objective.shaped(rows.add_offsets(products[0], block)), objective.shaped(products[1:])
            curved = objective.curvature_products(np.copy(outputs), targets, changes)
            objective.residuals(outputs, targets, None)
            weighted = (products[1:].swapaxes(1, 2) * weights).reshape(len(directions), -1)
            total += [weighted @ one.T.ravel() for one in (outputs, *curved)]
        return total

    return np.asarray(np.sum(threads.each(of_task, matrix.tasks()), axis=0))


def _newton_gain(slopes: Array, hessian: Array) -> float:
    """Return how far the quadratic function with these derivatives falls; NaN if they are not finite.

    Examples
    --------
    >>> round(_newton_gain(np.array([2.0, 4.0, 0.0]), np.array([[1.0, 2.0, 0.0], [2.0, 4.0, 0.0], [0.0] * 3])), 9)
    2.0
    """
    if not (np.isfinite(slopes).all() and np.isfinite(hessian).all()):
        return math.nan
    used = np.flatnonzero(hessian.diagonal() > 0.0)
    units = np.sqrt(hessian.diagonal()[used])
    slopes, hessian = slopes[used] / units, hessian[np.ix_(used, used)] / np.outer(units, units)
    return max(0.5 * float(slopes @ np.linalg.lstsq(hessian, slopes, rcond=DEPENDENT)[0]), 0.0)
