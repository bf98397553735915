"""Minimise the sum of the models and the penalty, and judge whether that is the optimum of the loss."""

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core.exact_goco.model import Model, Point
from goco_mpi.linear.objectives import Objective
from goco_mpi.linear.problem import EPSILON, MIN_SQUARE
from goco_mpi.linear.solvers.hessian_sums import MAX_INFLATION, checked_factor, joined_classes
from goco_mpi.linear.solvers.weak_directions import WeakDirections

WEAK = 1e-13
"""Eigenvalue of H, relative to the largest one, that may be a rounding error. No step goes in its direction."""
ERROR_OF_DIRECTIONS = 1e-11
"""Relative error of the null space of H, which is not measured on the rows again."""
ROUNDING = 8 * EPSILON


@dataclass(frozen=True, eq=False)
class Inverse:
    """The inverse of H and the penalty. It serves as long as H stays the same.

    Attributes
    ----------
    blocks : ndarray
        Those of H.
    used : ndarray of bool, shape (n_columns,)
        The columns that have curvature.
    factor : ndarray
        W, for which W' W is the inverse on these columns, outside their null space.
    inflation : float
        The factor by which it enlarges rounding errors.
    is_damped : bool
        Whether H has a larger diagonal in it, as it has no inverse that is exact enough.
    """

    blocks: Array
    used: NDArray[np.bool_]
    factor: Array
    inflation: float
    is_damped: bool = False

    @property
    def has_null_space(self) -> bool:
        """Whether columns depend on each other."""
        return bool(self.factor.shape[0] < self.factor.shape[1])

    def times(self, table: Array) -> Array:
        """Return the product with the ``used`` rows of a table."""
        return np.asarray(self.factor.T @ (self.factor @ table[self.used].reshape(-1))).reshape(-1, table.shape[1])


@dataclass(frozen=True, eq=False)
class Minimum:
    """The minimum of a sum of models.

    Attributes
    ----------
    point : Point
    loss : float
        F, if the `distance` is small.
    distance : float
        Of all rows from the point; see `Model`. Half of it estimates the remaining error before the step.
    noise : float
        The distance that rounding errors may cause.
    hidden : float
        The least error that remains in directions that are too weak for a step.
    curvatures : ndarray of shape (n_columns, n_outputs)
        The diagonal of H and the penalty.
    """

    point: Point
    loss: float
    distance: float
    noise: float
    hidden: float
    curvatures: Array


def inverse_of(objective: Objective, total: Model, has_intercept: bool, earlier: Inverse | None) -> Inverse:
    """Return the inverse for a sum of models. If columns depend on each other, its steps have the smallest norm."""
    if earlier is not None and np.array_equal(earlier.blocks, total.blocks):
        return earlier
    n_outputs, used = objective.n_outputs, total.diagonal().max(axis=1) > MIN_SQUARE
    matrices = total.matrices() if used.all() else total.matrices()[:, used][:, :, used]
    hessian = matrices[0] if n_outputs == 1 else joined_classes(list(matrices), n_outputs)[0]
    l2 = objective.strengths[np.repeat(used, n_outputs)]
    factor, is_exact = checked_factor(hessian.copy(), l2, MAX_INFLATION)
    if not is_exact:
        factor = WeakDirections(hessian, ERROR_OF_DIRECTIONS, WEAK).factor(
            l2, n_outputs * bool(has_intercept and used[-1])
        )
    inflation = float(np.einsum("ij,ij->j", factor, factor) @ (hessian.diagonal() + l2))
    if inflation * WEAK <= 1.0:
        return Inverse(total.blocks, used, factor, inflation)
    # These steps would go far along directions that are only nearly null.
    factor, _ = checked_factor(hessian, l2 + len(l2) * WEAK * hessian.diagonal(), MAX_INFLATION)
    return Inverse(total.blocks, used, factor, 1.0 / WEAK, is_damped=True)


def minimum_of(objective: Objective, total: Model, inverse: Inverse) -> Minimum:
    """Return the minimum of a sum of models and the penalty."""
    table, used = total.anchor.table, inverse.used
    l2 = objective.strengths.reshape(table.shape)
    step = np.where(l2 > 0.0, -table, 0.0)
    step[used] = -inverse.times(total.gradient + l2 * table)
    table = table + step
    if inverse.has_null_space:
        table[used] -= _null_part(total, inverse, table, l2)
    if objective.n_outputs > 1:  # the same number for all classes changes no probability
        table -= table.mean(axis=1, keepdims=True)
    point = Point(table, total.anchor.shift)
    there, diagonal = total.at(point), total.diagonal()
    loss, curvatures = total.loss + objective.penalty.value(table.reshape(-1)), diagonal + l2
    noise = ROUNDING**2 * (float(np.vdot(diagonal * table, table)) + inverse.inflation * loss)
    # Beside a weak direction the null space is not exact enough for the coefficients of smallest norm.
    hidden = np.inf if inverse.is_damped or (inverse.has_null_space and inverse.inflation > MAX_INFLATION) else 0.0
    if inverse.has_null_space and not hidden:
        rest = (there.gradient + l2 * table)[used]
        hidden = max(float(np.vdot(rest / (curvatures[used] + MIN_SQUARE), rest)) - noise, 0.0) / WEAK
    return Minimum(point, loss, there.distance, noise, hidden, curvatures)


def _null_part(total: Model, inverse: Inverse, table: Array, l2: Array) -> Array | float:
    """Return the part of a point that changes no output, unless it is a rounding error. A warm start may have one."""
    part, sizes = table[inverse.used] - inverse.times(total.hessian_times(table) + l2 * table), total.diagonal()
    size, whole = np.vdot(sizes[inverse.used] * part, part), np.vdot(sizes * table, table)
    return part if size > (ERROR_OF_DIRECTIONS + 16 * ROUNDING * inverse.inflation) ** 2 * whole else 0.0
