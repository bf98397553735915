"""The preconditioner of gossip, in terms of the model's parameters."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from goco_mpi.core import threads
from goco_mpi.core.solvers.columns import Columns
from goco_mpi.core.solvers.preconditioner import Preconditioner
from goco_mpi.core.vectors import Array


@dataclass(frozen=True, eq=False)
class SharedMatrix:
    """The matrix P. All classes of a model have the same block.

    Attributes
    ----------
    columns : Columns
        Without a shift of the targets.
    block : Preconditioner
    first_intercept : float
        The intercept from which on P bounds the curvature.
    """

    columns: Columns
    block: Preconditioner
    first_intercept: float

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
