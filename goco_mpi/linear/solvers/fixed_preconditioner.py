"""The preconditioner that all ranks of a gossip share, and the curvatures that limit their learning rate.

    P = X' diag(c) X + l2 + R

c is the second derivative of each row's loss at the point at which the rounds begin. R is diagonal. It is above 0 only
for columns that lie on few ranks, whose own curvature there would be up to ranks / copies times that of F.

That point is the best constant. But the curvature at the optimum may be far from that at the start, as with classes
that are nearly separable. If a few trial steps stall, the exact solver follows the curvature, and P is made where it
has settled.

P depends on the data and the placement alone. A resumed run and a replay therefore compute it again.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

import numpy as np

from goco_mpi.compute import threads
from goco_mpi.compute.vectors import Array
from goco_mpi.errors import InputError
from goco_mpi.linear.constant_model import best_intercepts, constant_params
from goco_mpi.linear.problem import Columns, Problem, measure_columns
from goco_mpi.linear.remaining_error import DEFAULT_TOLERANCE, allowed_error
from goco_mpi.linear.solvers.expansion import Expansion, bound_at_constant
from goco_mpi.linear.solvers.hessian_plan import plan_hessian
from goco_mpi.linear.solvers.hessian_sums import preconditioner
from goco_mpi.linear.solvers.preconditioner import Preconditioner
from goco_mpi.linear.solvers.start import Start
from goco_mpi.linear.solvers.state import SolverState
from goco_mpi.pieces.sums import Computation, Sum, Sums, agreed, computed_alone
from goco_mpi.pieces.terms import Term, dense

MIN_ROWS_PER_COLUMN = 64
"""Sampled rows per column of the exact block. With fewer it underestimates some curvatures by more than a quarter."""
WHOLE_PRODUCTS, WIDE_PRODUCTS = 3, 5
"""Hessian products for an eigenvalue. Only one that is far above the others matters, and few products find it."""
TRIAL_STEPS, TRIAL_ROWS_PER_PARAMETER, LEAST_TRIAL_ROWS = 10, 512, 20_000
"""The length of the trial, and the size of its sample."""
STALLED = 0.3
"""Gain of the trial's last step, relative to the allowed error, from which gossip would need hundreds of rounds."""
EXACT_FIT = 1e-3
"""Loss, relative to that of the constant, below which the noise of gossip's first steps would take as long to fade."""
SETTLED, MAX_PASSES = 0.01, 100
"""The tolerance at which the curvature has settled, and the most gradients that the solver takes for that."""


@dataclass(frozen=True, eq=False)
class FixedPreconditioner:
    """The matrix P.

    Attributes
    ----------
    columns : Columns
        Without a shift of the targets.
    block : Preconditioner
        For all outputs, or one that serves each of them.
    constant : ndarray of shape (n_params,)
        The best model with only intercepts.
    followed : ndarray of shape (n_params,), or None
        The parameters to which the solver has followed the curvature; None if P is that of the constant.
    tried : ndarray of shape (n_params,), or None
        The end of the trial steps, if they did not stall.
    curvature : float
        An estimate of the largest eigenvalue of P^-1 times the Hessian of F. It is at least 1.
    keeps_start : bool
        Whether the rounds may begin at a warm start.
    """

    columns: Columns
    block: Preconditioner
    constant: Array
    followed: Array | None = None
    tried: Array | None = None
    curvature: float = 1.0
    keeps_start: bool = True

    def solve(self, gradient: Array) -> Array:
        """Return P^-1 times a gradient. It is 0 for the columns that are left out."""
        columns = self.columns
        table = gradient.reshape(columns.n_all, -1)[columns.used]
        if columns.shift is not None:
            table -= columns.shift[columns.used, None] * table[-1]
        with threads.single_blas():
            return columns.params(self.solve_at_point(table.reshape(-1)), table.shape[1])

    def solve_at_point(self, gradient: Array) -> Array:
        """Return `solve` in the terms of a solver's point."""
        block = self.block
        if len(gradient) == block.diagonal.size:
            return block.solve(gradient)
        table = gradient.reshape(len(block.diagonal), -1)
        if block.is_whole:  # all classes in one product
            return np.ravel(block.factors[0].T @ (block.factors[0] @ table))
        return np.stack([block.solve(own) for own in np.ascontiguousarray(table.T)], axis=1).reshape(-1)

    def first_params(self, params: Array) -> Array:
        """Return the parameters with which the rounds begin: those of a warm start, or those at which P was made."""
        if params.any() and self.keeps_start:  # no step would change the columns that are left out
            return self.columns.params(self.columns.point(params), len(params) // self.columns.n_all)
        return (self.constant if self.followed is None else self.followed).copy()


def at_constant(problem: Problem, spread: float) -> Sums[tuple[FixedPreconditioner, Expansion]]:
    """Return P at the best constant, and what it is made from.

    ``spread`` is the ranks per copy: a row's weight on a rank relative to that in F.

    Raises
    ------
    InputError
        If no model can be fitted to these features.
    """
    objective = problem.objective
    columns = yield from measure_columns(problem)
    if not len(columns.used):
        raise InputError("method.preconditioned = true needs a feature that is not 0. Check data.source.")
    intercepts = yield from best_intercepts(problem, columns)
    columns = replace(columns, target_shift=0.0)
    l2 = objective.strengths[:: objective.n_outputs][columns.used]
    bound = bound_at_constant(problem, columns, l2, intercepts)
    block = yield from _factorised(bound, spread)
    return FixedPreconditioner(columns, block, constant_params(intercepts, objective.n_params)), bound


def following_curvature(problem: Problem, spread: float) -> Sums[tuple[FixedPreconditioner, Expansion]]:
    """Return `at_constant` with its largest curvature, or a later P if its steps stall."""
    matrix, expansion = yield from at_constant(problem, spread)
    matrix = replace(matrix, curvature=(yield from _curvature_of_all(matrix, expansion)))
    stalls, tried = yield from _trial(problem, matrix)
    if not stalls:
        return replace(matrix, tried=tried), expansion

    solver: SolverState = Start(np.zeros_like(matrix.constant))
    while solver.ending is None and solver.n_passes < MAX_PASSES:
        solver = yield from solver.iterate(problem, SETTLED)
    params = yield from agreed(solver.params())
    if problem.objective.quadratic:  # it is R that has shortened the steps
        return replace(matrix, followed=params), expansion
    table = yield from agreed(matrix.columns.point(params).reshape(len(expansion.l2), -1))
    expansion = Expansion(problem, matrix.columns, expansion.l2, table)
    matrix = replace(matrix, block=(yield from _factorised(expansion, spread)), followed=params)
    return replace(matrix, curvature=(yield from _curvature_of_all(matrix, expansion))), expansion


def with_better_start(problem: Problem, matrix: FixedPreconditioner, start: Array) -> Sums[FixedPreconditioner]:
    """Return P, which keeps a warm start unless that is worse than its own point. There the steps could be too long."""
    if not start.any():
        return replace(matrix, keeps_start=matrix.followed is None)
    points = yield from agreed((start, matrix.first_params(np.zeros_like(start))))

    def losses(shard: int) -> Array:
        return np.array([problem.objective.loss(params, problem.read(shard)) for params in points])

    warm, own = yield Sum("first losses", losses)
    return replace(matrix, keeps_start=(yield from agreed(bool(warm <= own))))


def _factorised(expansion: Expansion, spread: float) -> Sums[Preconditioner]:
    """Return the Hessian with the penalty and R."""
    columns, l2 = expansion.columns, expansion.l2
    diagonal = np.maximum(l2, (yield from _for_rare_columns(expansion, spread)))
    plan = plan_hessian(columns, l2, expansion.n_outputs, quadratic=False)
    fraction = max(plan.fraction, min(MIN_ROWS_PER_COLUMN * len(plan.head) / columns.n_rows, 1.0))
    plan = yield from agreed(replace(plan, fraction=fraction))
    block, _ = yield from preconditioner(expansion.problem, columns, diagonal, plan, expansion.table.reshape(-1))
    assert block is not None  # only a sample of each piece may give none
    return block


def _for_rare_columns(expansion: Expansion, spread: float) -> Sums[Array]:
    """Return what the diagonal lacks for the shard with the most of each column.

    A sum has no maximum. The ratio of the sums of two high powers is near it. A last entry does the same for the
    weights: a shard that has more of all columns makes none of them rare.
    """
    units = expansion.columns.squares

    def powers(shard: int) -> Term:
        found = expansion.piece(shard)
        weights = expansion.curvatures(found).mean(axis=1, keepdims=True)
        squares = found.rows.matrix.pull_back(weights, (2,))[0] * found.own(1.0 / units[:, None])
        values = np.append(squares, weights.sum())
        cubes = values * values * values
        return found.term(np.column_stack([values, cubes, cubes * values]).reshape(-1), 3)

    totals, cubes, fourths = (yield Sum("rare columns", powers, 0.5)).reshape(-1, 3).T
    shares = np.nan_to_num(fourths / cubes / totals, posinf=0.0)
    return np.asarray(units * totals[:-1] * (spread * (shares[:-1] - shares[-1]) - 1.0))


def _trial(problem: Problem, matrix: FixedPreconditioner) -> Sums[tuple[bool, Array]]:
    """Return whether some exact steps with P overshoot, fit exactly, or are still far from their end.

    Also return where they end. Many rows are sampled.
    """
    objective, columns = problem.objective, matrix.columns
    penalty = objective.penalty.of_columns(columns.used, objective.n_outputs).l2
    n_rows = max(TRIAL_ROWS_PER_PARAMETER * len(penalty), LEAST_TRIAL_ROWS)
    fraction = n_rows / columns.n_rows if matrix.block.is_whole and 2 * n_rows < columns.n_rows else 1.0
    point, losses = (yield from agreed(columns.point(matrix.constant))), list[float]()
    for _ in range(TRIAL_STEPS):
        total = yield from problem.gradient(point, columns, fraction)
        gradient = total[:-1] + penalty * point
        losses.append(float(total[-1] + 0.5 * point @ (penalty * point)))
        step = matrix.solve_at_point(gradient) / matrix.curvature
        is_near = gradient @ step <= STALLED * allowed_error(DEFAULT_TOLERANCE, losses[-1], losses[0])
        overshoots = not (is_near or losses[-1] <= min(losses))
        is_hard = overshoots or losses[-1] < EXACT_FIT * losses[0]
        point, is_near, is_hard = yield from agreed((point - step, bool(is_near), is_hard))
        if is_near or is_hard:
            break
    return is_hard or not is_near, (yield from agreed(columns.params(point, objective.n_outputs)))


def _curvature_of_all(matrix: FixedPreconditioner, expansion: Expansion) -> Sums[float]:
    """Return `FixedPreconditioner.curvature`."""
    if matrix.block.is_whole:
        return 1.0
    first = yield Sum("random gradient", expansion.random_gradient, 0.5)
    largest = largest_eigenvalue(expansion.hessian_product, expansion.penalty, matrix.block.solve, first, WIDE_PRODUCTS)
    return max((yield from largest), 1.0)


def curvature_of_each_shard(matrix: FixedPreconditioner, expansion: Expansion) -> Sum:
    """Return the sum for the same eigenvalue of each f_k, where F is their mean."""
    n_shards, n_products = expansion.problem.n_pieces, WHOLE_PRODUCTS if matrix.block.is_whole else WIDE_PRODUCTS
    largest = partial(largest_eigenvalue, expansion.hessian_product, expansion.penalty, matrix.block.solve)

    def term(shard: int) -> Array:
        values, first = np.zeros(n_shards), dense(expansion.random_gradient(shard))
        computation = Computation("shard", partial(largest, first, n_products))
        values[shard] = computed_alone(computation, lambda own: n_shards * dense(own(shard)))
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
