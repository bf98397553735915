"""The last sum of a fit, which tests whether a small Newton decrement means a small error.

It does not if one row with a huge value has all the curvature of a column. Each Newton step then only takes a constant
part of that curvature away, and the other rows have no say in the coefficient until all of it is gone. The check
therefore measures the curvature many steps ahead. At an optimum the steps are tiny, and it is the same there.
"""

from __future__ import annotations

from goco_mpi.core.objectives.fused import sweep
from goco_mpi.core.objectives.passes import moments
from goco_mpi.core.solvers.columns import Columns
from goco_mpi.core.solvers.hessian_sums import TINY
from goco_mpi.core.solvers.line_search import LineSearch
from goco_mpi.core.solvers.preconditioner import Preconditioner
from goco_mpi.core.solvers.shard_terms import RowTerms, Term
from goco_mpi.core.vectors import Array

MAX_OVERESTIMATE, MAX_OVERESTIMATE_OF_ROUGH = 2.0, 1e3
"""Largest ratio of the preconditioner's curvature to the true one, if it should be accurate and if not."""
MAX_STEPS = 2.0 * MAX_OVERESTIMATE_OF_ROUGH
"""Steps ahead. They reach the end of an outlier's curvature even if an overestimate shortens them."""


class CurvatureCheck:
    """Compares the diagonal of a preconditioner with that of the Hessian, up to 1 / ``tolerance`` steps ahead.

    Attributes
    ----------
    column : int or None
        After the sum: the column whose curvature is overestimated most, if that is too much.
    is_endless : bool
        Whether only an intercept has lost its curvature. It has no outliers, behind which there could be an optimum.
    """

    def __init__(
        self, columns: Columns, matrix: Preconditioner, search: LineSearch, tolerance: float, is_accurate: bool
    ) -> None:
        self.column: int | None = None
        self.is_endless = False
        self._columns, self._diagonal = columns, matrix.diagonal
        self._limit = MAX_OVERESTIMATE if is_accurate else MAX_OVERESTIMATE_OF_ROUGH
        self._point = matrix.solve(search.gradient)
        sweep((self._point, [(1.0, search.point), (-1.0 / max(tolerance, 1.0 / MAX_STEPS), self._point)]))

    def term(self, terms: RowTerms, piece: int) -> Term:
        """Return what a piece adds to the sum."""
        found = terms.piece(piece, self._columns)
        table = found.own(self._point.reshape(self._diagonal.shape))
        return found.term(moments(terms.objective, table, found.rows)[1].reshape(-1), table.shape[1])

    def take_sum(self, total: Array, l2: Array) -> None:
        """Judge the sum over all pieces, given the penalty of each parameter."""
        ratios = (self._diagonal.reshape(-1) / (total + l2 + TINY)).reshape(self._diagonal.shape).max(axis=1)
        if not ratios.max() <= self._limit:
            self.column = int(self._columns.used[ratios.argmax()])
            is_intercept = self._columns.has_intercept and ratios[:-1].max(initial=0.0) <= self._limit
            self.is_endless = bool(is_intercept and ratios[-1] > MAX_OVERESTIMATE_OF_ROUGH)
