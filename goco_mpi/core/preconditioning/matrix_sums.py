"""Compute the shared preconditioner in a few sums over all shards.

    P = X' diag(c) X + l2 + R

c is the second derivative of each row's loss at the start. R is diagonal. It is above 0 only for columns that lie on
few ranks, whose own curvature there would be up to ranks / copies times that of F.

P depends on the data and the placement alone. A resumed run and a replay therefore compute it again.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

import numpy as np

from goco_mpi.core.objectives import LeastSquares, Objective, WeightedRows
from goco_mpi.core.preconditioning.shared_matrix import SharedMatrix
from goco_mpi.core.solvers.columns import Columns, ColumnSums
from goco_mpi.core.solvers.hessian_plan import plan_hessian
from goco_mpi.core.solvers.hessian_sums import HessianSums
from goco_mpi.core.solvers.preconditioner import Preconditioner
from goco_mpi.core.solvers.shard_terms import Piece, RowTerms, Term
from goco_mpi.core.vectors import Array
from goco_mpi.errors import InputError

AddUp = Callable[[Callable[[int], Term], float], Array]
"""(term of a shard, work relative to a gradient) -> sum over all shards"""

MIN_ROWS_PER_COLUMN = 64
"""Sampled rows per column of the exact block. With fewer it underestimates some curvatures by more than a quarter."""


def _columns(terms: RowTerms, add_up: AddUp) -> Columns:
    sums = ColumnSums(terms.objective.n_features)
    while not sums.is_done:
        sums.take_sum(terms, add_up(partial(sums.term, terms), 1.0))
    if sums.error is not None or not len(sums.columns.used):
        raise InputError(sums.error or "method.preconditioned = true needs a feature that is not 0. Check data.source.")
    return sums.columns


def row_bounds(objective: Objective, targets: Array, intercept: float) -> Array | float:
    """Return the second derivative of each row's loss for P.

    With a log link it has no upper bound. The mean of its values at the start and at the row's own target is then at
    least half of those in between.
    """
    if objective.n_outputs > 1:
        return 1.0 / objective.n_outputs
    first = objective.curvatures(np.full(len(targets), intercept), targets)
    if objective.quadratic or not objective.is_regression:
        return first
    fitted = objective.curvatures(np.array(objective.link(targets)), targets)
    return 0.5 * (first + np.where(np.isfinite(fitted), fitted, 0.0))  # a target of 0 has no logarithm


class MatrixSums:
    """Takes the sums for P.

    Parameters
    ----------
    terms : RowTerms
    add_up : callable
    spread : float
        Ranks per copy: the weight of a row on a rank, relative to its weight in F.

    Attributes
    ----------
    matrix : SharedMatrix
    l2 : ndarray
        The penalty of each column that is used.

    Raises
    ------
    InputError
        If no model can be fitted to these features.
    """

    def __init__(self, terms: RowTerms, add_up: AddUp, spread: float) -> None:
        self.terms, self.add_up = terms, add_up
        objective, columns = terms.objective, _columns(terms, add_up)
        intercept = 0.0
        if columns.has_intercept:
            intercept = columns.target_shift if objective.quadratic else objective.first_intercept(columns.mean_target)
        columns = replace(columns, target_shift=0.0)

        def rows(shard: int) -> WeightedRows:
            own = terms.piece(shard, columns).rows
            return own.changed(weights=own.weights * row_bounds(objective, own.targets, intercept))

        self._terms = RowTerms(LeastSquares(objective.n_features, 0.0), rows, terms.n_pieces, 0)
        self._columns = replace(columns, shift=None)  # the rows are shifted already
        self.l2 = objective.strengths[:: objective.n_outputs][columns.used]
        self.matrix = SharedMatrix(columns, self._factorised(add_up, spread), intercept)

    def weighted(self, shard: int) -> Piece:
        """Return the rows of a shard, with c in their weights."""
        return self._terms.piece(shard, self._columns)

    def _factorised(self, add_up: AddUp, spread: float) -> Preconditioner:
        columns = self._columns
        diagonal = np.maximum(self.l2, self._for_rare_columns(add_up, spread))
        plan = plan_hessian(columns, self.l2, 1, quadratic=False)
        fraction = max(plan.fraction, min(MIN_ROWS_PER_COLUMN * len(plan.head) / columns.n_rows, 1.0))
        sums = HessianSums(columns, diagonal, replace(plan, fraction=fraction), np.zeros(len(diagonal)))
        while not sums.is_done:
            sums.take_sum(self._terms, add_up(partial(sums.term, self._terms), sums.work))
        assert sums.result is not None  # only a sample of each piece may give none
        return sums.result

    def _for_rare_columns(self, add_up: AddUp, spread: float) -> Array:
        """Return what the diagonal lacks for the shard with the most of each column.

        A sum has no maximum. The ratio of the sums of two high powers is near it. A last entry does the same for
        the weights: a shard that has more of all columns makes none of them rare.
        """
        units = self._columns.squares

        def powers(shard: int) -> Term:
            found = self.weighted(shard)
            squares = found.rows.matrix.pull_back(found.rows.weights[:, None], (2,))[0] * found.own(
                1.0 / units[:, None]
            )
            values = np.append(squares, found.rows.weights.sum())
            cubes = values * values * values
            return found.term(np.column_stack([values, cubes, cubes * values]).reshape(-1), 3)

        totals, cubes, fourths = add_up(powers, 0.5).reshape(-1, 3).T
        shares = np.nan_to_num(fourths / cubes / totals, posinf=0.0)
        return np.asarray(units * totals[:-1] * (spread * (shares[:-1] - shares[-1]) - 1.0))
