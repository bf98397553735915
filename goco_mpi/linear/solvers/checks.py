"""Judge whether a solver still makes progress, and whether its result is the one that the user expects."""

import math
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import vectors
from goco_mpi.compute.fused import combine
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives.passes import moments
from goco_mpi.linear.problem import EPSILON, MAX_WHOLE, Columns, Problem
from goco_mpi.linear.solvers.line_search import LineSearch
from goco_mpi.linear.solvers.preconditioner import TINY, Preconditioner
from goco_mpi.pieces.sums import Sum, Sums, agreed
from goco_mpi.pieces.terms import Term

ROUNDING = 1e-13
"""Relative change of the loss that may be a rounding error."""
ROUNDINGS_OF_COPIES = 16.0
"""Rounding errors by which the features of two holders may differ."""
MAX_OVERESTIMATE, MAX_OVERESTIMATE_OF_ROUGH = 2.0, 1e3
"""Largest ratio of the preconditioner's curvature to the true one, if it should be accurate and if not."""
MAX_STEPS = 2.0 * MAX_OVERESTIMATE_OF_ROUGH
"""Steps ahead. They reach the end of an outlier's curvature even if an overestimate shortens them."""
MAX_FAILED_CHECKS = 25
SEPARATED = 1e-12
"""Loss of a classification, relative to the first one, at which all rows are classified without doubt."""
DEPENDENT = 1e12
"""Inflation of the variance of a coefficient from which a message names its column."""

SEPARABLE = "The features separate the classes, so that the coefficients grow without bound. Use a stronger L2 penalty."
WITHOUT_EVENTS = "The coefficient of a value without events, or without some class, has no finite optimum."
NOT_SMALLEST = (
    f"With more than {MAX_WHOLE} features of different sizes and no penalty, the loss is the lowest, but the "
    "coefficients may not be the smallest with that loss. If features depend on each other, use a small L2 penalty."
)
INFINITE_LOSS = "The targets, weights, offsets or first parameters must have smaller values: the loss is infinite."


def loss_noise(value: float | None, output_size: float, columns: Columns, n_outputs: int) -> float:
    """Return the possible rounding error of F. It grows with the size of the products that cancel in the outputs."""
    value, of_outputs = abs(value or 0.0), 4.0 * EPSILON * output_size
    of_logarithms = EPSILON * columns.weight * (n_outputs > 1)
    return ROUNDING * value + of_outputs * (math.sqrt(value) + of_outputs) + of_logarithms


def jump_of_loss(problem: Problem, columns: Columns, output_size: float) -> float:
    """Return how much F may change when another holder computes a piece. It only matters for float32 rows."""
    is_coarse = problem.copies_may_differ and columns.resolution > EPSILON
    return ROUNDINGS_OF_COPIES * columns.resolution * output_size if is_coarse else 0.0


@dataclass(frozen=True)
class IdleCount:
    """The number of sums in a row in which neither the loss nor the measure of convergence has fallen."""

    n: int = 0
    value: float = math.inf
    measure: float = math.inf

    def after(self, value: float, noise: float, measure: float) -> IdleCount:
        """Return the count after a sum, given the loss, its possible rounding error, and a squared gradient norm."""
        if value < self.value - noise or measure < 0.5 * self.measure:
            return IdleCount(0, value, measure)
        return self.plus_one()

    def plus_one(self) -> IdleCount:
        """Return the count after a sum without progress."""
        return IdleCount(self.n + 1, self.value, self.measure)


def check_curvature(
    problem: Problem,
    columns: Columns,
    l2: Array,
    matrix: Preconditioner,
    search: LineSearch,
    tolerance: float,
    is_accurate: bool,
) -> Sums[tuple[int | None, int, int]]:
    """Test in one sum whether a small Newton decrement means a small error.

    It does not if one row with a huge value has all the curvature of a column. Each Newton step then only takes a
    constant part of that curvature away, and the other rows have no say in the coefficient until all of it is gone. So
    the diagonal of the preconditioner is compared with that of the Hessian up to 1 / ``tolerance`` steps ahead. At an
    optimum the steps are tiny, and it is the same there.

    Returns
    -------
    column : int or None
        The column whose curvature is overestimated most, if that is too much.
    named : int
        The column for a warning. Steps without curvature are rounding errors, which can spoil all ratios ahead. So of
        the columns whose curvature changes, it is the one that has least of it left at the point itself.
    n_allowed : int
        The failed checks after which the steps end. Only outliers may hide an optimum. An intercept has none, and
        neither has a column in which no row keeps any curvature: that one separates its rows.
    """
    slices, shape = problem.slices, matrix.diagonal.shape
    ahead, *_ = yield from matrix.applied([(1.0, search.gradient)], slices=slices)
    combine((ahead, [(1.0, search.point), (-1.0 / max(tolerance, 1.0 / MAX_STEPS), ahead)]))
    table_of = yield from problem.at_point((yield from slices.agreed_vector(ahead)))

    def term(piece: int) -> Term:
        found = problem.piece(piece, columns)
        return found.term(moments(problem.objective, table_of(found), found.rows, (2,)).reshape(-1), shape[1], slices)

    total = yield Sum("check", term, is_sliced=not slices.are_whole)
    ratios = vectors.mapped(lambda own, total, l2: own / (total + l2 + TINY), matrix.diagonal.reshape(-1), total, l2)
    ratios = ratios if shape[1] == 1 else ratios.reshape(shape).max(axis=1)
    limit = MAX_OVERESTIMATE if is_accurate else MAX_OVERESTIMATE_OF_ROUGH
    own = [ratios.max(), slices.column(int(ratios.argmax())), ratios[:-1].max(initial=0.0), 0.0, math.inf, 0]
    if not own[0] <= limit:
        squares = slices.local(columns.squares)  # 0 in the places that a slice does not use
        changes = ~((1.0 / limit <= ratios) & (ratios <= limit)) & (squares > 0.0)
        left = np.divide(matrix.diagonal.min(axis=1), squares, out=np.full(len(squares), math.inf), where=changes)
        is_curved = (total.reshape(shape) > TINY).all(axis=1)
        own[3:] = ratios[is_curved].max(initial=0.0), left.min(), slices.column(int(left.argmin()))
    largest, places, of_features, of_curved, least, flattest = np.array((yield from slices.gathered(np.array(own)))).T
    column = None if largest.max() <= limit else int(columns.used[int(places[largest.argmax()])])
    is_intercept = columns.has_intercept and of_features.max() <= limit
    named = int(columns.used[int(flattest[least.argmin()])])
    n_allowed = MAX_FAILED_CHECKS
    if is_intercept and ratios[-1] > MAX_OVERESTIMATE_OF_ROUGH:
        n_allowed = 1
    elif 0.0 < of_curved.max() <= limit:
        n_allowed = 0
    return (yield from agreed((column, named, n_allowed)))


def unbounded(column: int, columns: Columns) -> str:
    """Return the warning for a coefficient whose curvature keeps falling."""
    return unbounded_column(column, columns.has_intercept and column == columns.n_all - 1)


def unbounded_column(column: int, is_intercept: bool) -> str:
    """Return the same for a column that may be the intercept."""
    if is_intercept:
        return "An intercept grows without bound: a class has no weight or is separable, or all counts are 0."
    return (
        f"The coefficient of feature {column} does not settle: it separates the targets of some rows, or has extreme "
        "outliers. Use a stronger L2 penalty, or remove the outliers."
    )


def stalled(columns: Columns, matrix: Preconditioner, head: NDArray[np.intp]) -> str:
    """Return the warning for a loss that stops falling before the optimum."""
    variances = np.array([np.square(factor).sum(axis=0) for factor in matrix.factors]).T
    inflation = (variances.reshape(-1, matrix.diagonal.shape[1]) * matrix.diagonal[matrix.head]).max(axis=1)
    named = columns.used[head[inflation > DEPENDENT]]
    named = named[named < columns.n_all - columns.has_intercept][:8].tolist()
    cause = (
        f"features {named} depend nearly on each other" if named else "features are nearly dependent or have outliers"
    )
    return f"Rounding errors stop the loss before its optimum, as {cause}. Remove some, or use a stronger L2 penalty."
