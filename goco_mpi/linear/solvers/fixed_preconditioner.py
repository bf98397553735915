"""The preconditioner that all ranks of a gossip share, and the curvatures that limit their learning rate.

    P = X' diag(c) X + l2 + R

c is the second derivative of each row's loss at the start. R is diagonal. It is above 0 only for columns that lie on
few ranks, whose own curvature there would be up to ranks / copies times that of F.

P depends on the data and the placement alone. A resumed run and a replay therefore compute it again.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

import numpy as np

from goco_mpi.compute import threads
from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.compute.vectors import Array
from goco_mpi.errors import InputError
from goco_mpi.linear.objectives import LeastSquares, Objective, WeightedRows
from goco_mpi.linear.problem import Columns, Piece, Problem, best_intercept, measure_columns
from goco_mpi.linear.solvers.hessian_plan import plan_hessian
from goco_mpi.linear.solvers.hessian_sums import preconditioner
from goco_mpi.linear.solvers.preconditioner import Preconditioner
from goco_mpi.pieces.sums import Computation, Sum, Sums, agreed, computed_alone
from goco_mpi.pieces.terms import Term, dense

MIN_ROWS_PER_COLUMN = 64
"""Sampled rows per column of the exact block. With fewer it underestimates some curvatures by more than a quarter."""
WHOLE_PRODUCTS, WIDE_PRODUCTS = 3, 5
"""Hessian products for an eigenvalue. Only one that is far above the others matters, and few products find it."""


@dataclass(frozen=True, eq=False)
class FixedPreconditioner:
    """The matrix P. All classes of a model have the same block.

    Attributes
    ----------
    columns : Columns
        Without a shift of the targets.
    block : Preconditioner
    first_intercept : float
        The intercept from which on P bounds the curvature.
    curvature : float
        The result of `curvature_of_all`, if it was computed.
    """

    columns: Columns
    block: Preconditioner
    first_intercept: float
    curvature: float = 1.0

    def solve(self, gradient: Array) -> Array:
        """Return P^-1 times a gradient. It is 0 for the columns that are left out."""
        columns = self.columns
        table = gradient.reshape(columns.n_all, -1)[columns.used]
        if columns.shift is not None:
            table -= columns.shift[columns.used, None] * table[-1]
        with threads.single_blas():
            if self.block.is_whole and table.shape[1] > 1:  # all classes in one product
                solved = self.block.factors[0].T @ (self.block.factors[0] @ table)
            else:
                solved = np.stack([self.block.solve(own) for own in np.ascontiguousarray(table.T)], axis=1)
        return columns.params(solved, table.shape[1])

    def first_params(self, params: Array) -> Array:
        """Return the parameters with which the rounds begin: those of a warm start, or the first intercept."""
        if params.any():  # no step would change the columns that are left out
            return self.columns.params(self.columns.point(params), len(params) // self.columns.n_all)
        return np.append(params[:-1], self.first_intercept)


@dataclass(frozen=True, eq=False)
class QuadraticBound:
    """The least squares problem whose rows have c in their weights. P is about its Hessian.

    Attributes
    ----------
    problem : Problem
    columns : Columns
        Without a shift, as the rows are shifted already.
    l2 : ndarray
        The penalty of each column that is used.
    """

    problem: Problem
    columns: Columns
    l2: Array

    def piece(self, shard: int) -> Piece:
        """Return the rows of a shard."""
        return self.problem.piece(shard, self.columns)

    def hessian_product(self, direction: Array, shard: int) -> Term:
        """Return the Hessian of a shard's loss times a direction."""
        found = self.piece(shard)
        outputs = found.rows.matrix.times(found.own(direction[:, None])) * found.rows.weights[:, None]
        return found.term(found.rows.matrix.pull_back(outputs).reshape(-1), 1)

    def random_gradient(self, shard: int) -> Term:
        """Return the gradient of a shard's loss for random residuals."""
        found = self.piece(shard)
        values = np.sqrt(found.rows.weights) * stream(0, Purpose.CURVATURE, shard).standard_normal(found.rows.n_rows)
        return found.term(found.rows.matrix.pull_back(values[:, None]).reshape(-1), 1)


def fixed_preconditioner(problem: Problem, spread: float) -> Sums[tuple[FixedPreconditioner, QuadraticBound]]:
    """Return P and its problem. ``spread`` is the ranks per copy: a row's weight on a rank relative to that in F.

    Raises
    ------
    InputError
        If no model can be fitted to these features.
    """
    objective = problem.objective
    columns = yield from measure_columns(problem)
    if not len(columns.used):
        raise InputError("method.preconditioned = true needs a feature that is not 0. Check data.source.")
    intercept = best_intercept(objective, columns)
    columns = replace(columns, target_shift=0.0)

    def rows(shard: int) -> WeightedRows:
        own = problem.piece(shard, columns).rows
        return own.changed(
            weights=own.weights * row_bounds(objective, own.targets, intercept, own.offsets), offsets=None
        )

    squares = Problem(LeastSquares(objective.n_features, 0.0), rows, problem.n_pieces, problem.intercept)
    l2 = objective.strengths[:: objective.n_outputs][columns.used]
    bound = QuadraticBound(squares, replace(columns, shift=None), l2)
    diagonal = np.maximum(l2, (yield from _for_rare_columns(bound, spread)))
    plan = plan_hessian(columns, l2, 1, quadratic=False)
    fraction = max(plan.fraction, min(MIN_ROWS_PER_COLUMN * len(plan.head) / columns.n_rows, 1.0))
    plan = yield from agreed(replace(plan, fraction=fraction))
    block, _ = yield from preconditioner(squares, bound.columns, diagonal, plan, np.zeros(len(l2)))
    assert block is not None  # only a sample of each piece may give none
    return FixedPreconditioner(columns, block, intercept), bound


def row_bounds(objective: Objective, targets: Array, intercept: float, offsets: Array | None = None) -> Array | float:
    """Return the second derivative of each row's loss for P.

    With a log link it has no upper bound. The mean of its values at the start and at the row's own target is then at
    least half of those in between. That of a classification is largest at the output 0, whatever the offsets are.
    """
    if objective.n_outputs > 1:
        return 1.0 / objective.n_outputs
    if objective.quadratic or not objective.is_regression:
        return objective.curvatures(np.zeros(len(targets)), targets)
    first = objective.curvatures(np.full(len(targets), intercept) if offsets is None else intercept + offsets, targets)
    fitted = objective.curvatures(np.array(objective.link(targets)), targets)
    return 0.5 * (first + np.where(np.isfinite(fitted), fitted, 0.0))  # a target of 0 has no logarithm


def _for_rare_columns(bound: QuadraticBound, spread: float) -> Sums[Array]:
    """Return what the diagonal lacks for the shard with the most of each column.

    A sum has no maximum. The ratio of the sums of two high powers is near it. A last entry does the same for the
    weights: a shard that has more of all columns makes none of them rare.
    """
    units = bound.columns.squares

    def powers(shard: int) -> Term:
        found = bound.piece(shard)
        squares = found.rows.matrix.pull_back(found.rows.weights[:, None], (2,))[0] * found.own(1.0 / units[:, None])
        values = np.append(squares, found.rows.weights.sum())
        cubes = values * values * values
        return found.term(np.column_stack([values, cubes, cubes * values]).reshape(-1), 3)

    totals, cubes, fourths = (yield Sum("rare columns", powers, 0.5)).reshape(-1, 3).T
    shares = np.nan_to_num(fourths / cubes / totals, posinf=0.0)
    return np.asarray(units * totals[:-1] * (spread * (shares[:-1] - shares[-1]) - 1.0))


def curvature_of_all(problem: Problem, matrix: FixedPreconditioner, bound: QuadraticBound) -> Sums[float]:
    """Estimate the largest eigenvalue of P^-1 times the Hessian of F. It is at least 1."""
    objective, found = problem.objective, 1.0
    if not matrix.block.is_whole:
        first = yield Sum("random gradient", bound.random_gradient, 0.5)
        largest = largest_eigenvalue(bound.hessian_product, bound.l2, matrix.block.solve, first, WIDE_PRODUCTS)
        found = max((yield from largest), found)
    if objective.n_outputs <= 2:
        return found

    # The curvature of a softmax grows where two of many classes remain. So it is also measured after one step.
    piece = partial(problem.piece, columns=matrix.columns)
    solve = replace(matrix, columns=bound.columns).solve  # the rows are shifted
    gradient = yield Sum("gradient", lambda shard: objective.gradient(np.zeros(objective.n_params), piece(shard).rows))
    params = yield from agreed(-(1.0 / found) * solve(gradient))

    def product(direction: Array, shard: int) -> Array:
        return objective.hessian_product(params, piece(shard).rows, direction)

    return max(found, (yield from largest_eigenvalue(product, 0.0, solve, gradient, WHOLE_PRODUCTS, work=1.5)))


def curvature_of_each_shard(matrix: FixedPreconditioner, bound: QuadraticBound) -> Sum:
    """Return the sum for the same eigenvalue of each f_k, where F is their mean."""
    n_shards, n_products = bound.problem.n_pieces, WHOLE_PRODUCTS if matrix.block.is_whole else WIDE_PRODUCTS

    def term(shard: int) -> Array:
        values, first = np.zeros(n_shards), dense(bound.random_gradient(shard))
        largest = partial(largest_eigenvalue, bound.hessian_product, bound.l2, matrix.block.solve, first, n_products)
        values[shard] = computed_alone(Computation("shard", largest), lambda own: n_shards * dense(own(shard)))
        return values

    return Sum("curvatures of shards", term, n_products + 0.5)


def largest_eigenvalue(
    term: Callable[[Array, int], Term],
    diagonal: Array | float,
    solve: Callable[[Array], Array],
    first: Array,
    n_products: int,
    work: float = 1.0,
) -> Sums[float]:
    """Estimate the largest eigenvalue of P^-1 H from below with the Lanczos method, in exactly so many products.

    H times a direction is the sum of a ``term`` over all pieces, plus the ``diagonal`` times the direction.

    Examples
    --------
    >>> largest = partial(largest_eigenvalue, lambda v, _: v * [7.0, 2.0], 1.0, lambda v: v / [2.0, 1.0], np.ones(2), 3)
    >>> round(computed_alone(Computation("example", largest), lambda term: term(0)), 6)
    4.0
    """
    bands = np.zeros((n_products + 1, n_products + 1))
    vector, before = first, np.zeros(len(first))
    for k in range(n_products + 1):
        direction = solve(vector)
        norm = math.sqrt(max(float(vector @ direction), 0.0))
        factor = 1.0 / norm if norm > 1e-6 * bands.max() else 0.0  # the rest would be rounding errors
        if k:
            bands[k, k - 1] = bands[k - 1, k] = norm
        if k < n_products:
            vector, direction = yield from agreed((factor * vector, factor * direction))
            product = (yield Sum("hessian product", partial(term, direction), work)) + diagonal * direction
            bands[k, k] = product @ direction
            vector, before = product - bands[k, k] * vector - norm * before, vector
    return float(np.linalg.norm(bands[:, :-1], 2))
