"""The Hessian of a problem at one point, shard by shard: the sums from which gossip gets its preconditioner."""

from dataclasses import dataclass, replace

import numpy as np

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives import LeastSquares, Objective, WeightedRows
from goco_mpi.linear.objectives.passes import row_curvatures
from goco_mpi.linear.problem import Columns, Piece, Problem
from goco_mpi.pieces.terms import Term


@dataclass(frozen=True, eq=False)
class Expansion:
    """The second derivatives of a loss at a point.

    Attributes
    ----------
    problem : Problem
    columns : Columns
    l2 : ndarray
        The penalty of each column that is used.
    table : ndarray of shape (n_columns, n_outputs)
        The point.
    """

    problem: Problem
    columns: Columns
    l2: Array
    table: Array

    @property
    def n_outputs(self) -> int:
        """The outputs of the loss."""
        return int(self.table.shape[1])

    @property
    def penalty(self) -> Array:
        """The penalty of each number of a point."""
        return np.repeat(self.l2, self.n_outputs)

    def piece(self, shard: int) -> Piece:
        """Return the rows of a shard."""
        return self.problem.piece(shard, self.columns)

    def curvatures(self, found: Piece) -> Array:
        """Return the weighted second derivatives of the rows, shape (n_rows, n_outputs)."""
        if self.problem.objective.quadratic:
            return found.rows.weights[:, None]
        return row_curvatures(self.problem.objective, found.own(self.table), found.rows)

    def hessian_product(self, direction: Array, shard: int) -> Term:
        """Return the Hessian of a shard's loss times a direction."""
        objective, found = self.problem.objective, self.piece(shard)
        rows = found.rows
        changes = rows.matrix.times(found.own(direction.reshape(self.table.shape)))
        if not objective.quadratic:
            outputs = objective.shaped(rows.add_offsets(rows.matrix.times(found.own(self.table)), slice(None)))
            outputs[rows.weights == 0.0] = 1.0  # their features may be fill values
            changes = objective.curvature_products(outputs, rows.targets, objective.shaped(changes))
        return self._term(found, changes.reshape(-1, self.n_outputs) * rows.weights[:, None])

    def random_gradient(self, shard: int) -> Term:
        """Return the gradient of a shard's loss for random residuals."""
        found = self.piece(shard)
        deviations = np.sqrt(self.curvatures(found))
        return self._term(found, deviations * stream(0, Purpose.CURVATURE, shard).standard_normal(deviations.shape))

    def _term(self, found: Piece, of_rows: Array) -> Term:
        return found.term(found.rows.matrix.pull_back(of_rows).reshape(-1), self.n_outputs)


def bound_at_constant(problem: Problem, columns: Columns, l2: Array, intercepts: Array) -> Expansion:
    """Return the least squares problem whose weights are the `row_bounds`. One block of it serves all classes."""
    objective = problem.objective

    def rows(shard: int) -> WeightedRows:
        own = problem.piece(shard, columns).rows
        return own.changed(weights=own.weights * row_bounds(objective, own, intercepts), offsets=None)

    squares = Problem(LeastSquares(objective.n_features, 0.0), rows, problem.n_pieces, problem.intercept)
    return Expansion(squares, replace(columns, shift=None), l2, np.zeros((len(l2), 1)))  # the rows are shifted already


def row_bounds(objective: Objective, rows: WeightedRows, intercepts: Array) -> Array | float:
    """Return a second derivative of each row's loss that holds on the way from a constant model to the row's target.

    That of two classes is largest at the output 0, which only the rows of the rarer class pass. With a log link, the
    mean of its values at both ends is at least half of those in between.
    """
    targets = rows.targets
    if objective.n_outputs > 1:
        return 1.0 / objective.n_outputs
    if objective.quadratic:
        return objective.curvatures(np.zeros(len(targets)), targets)
    outputs = np.full(len(targets), intercepts[0]) if rows.offsets is None else intercepts[0] + rows.offsets
    if not objective.is_regression:
        return objective.curvatures(np.maximum(outputs * targets, 0.0), targets)
    first = objective.curvatures(outputs, targets)
    fitted = objective.curvatures(np.array(objective.link(targets)), targets)
    return 0.5 * (first + np.where(np.isfinite(fitted), fitted, 0.0))  # a target of 0 has no logarithm
