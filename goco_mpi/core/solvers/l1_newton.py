"""Proximal Newton steps, from the whole Hessian of some parameters."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core.objectives.gram import gram, row_cost, symmetric, triangle
from goco_mpi.core.objectives.passes import row_curvatures
from goco_mpi.core.problem import Problem
from goco_mpi.core.solvers.l1_faces import Mask, minimize_quadratic
from goco_mpi.core.solvers.l1_working_set import WorkingSet
from goco_mpi.core.solvers.preconditioner import TINY
from goco_mpi.core.sums import Sum, Sums
from goco_mpi.core.vectors import Array

MIN_CURVATURE = 1e-60
"""Smallest mean second derivative of a column's rows, relative to that of another column."""


@dataclass(frozen=True, eq=False)
class NewtonSteps:
    """Steps from the Hessian of the ``chosen`` parameters of a working set.

    Attributes
    ----------
    working : WorkingSet
    chosen : ndarray of bool, for all parameters
    hessian : ndarray of shape (n_chosen, n_chosen)
    diagonal : ndarray like the point
    ridge : float
        The part of it that is not in the Hessian.
    """

    working: WorkingSet
    chosen: Mask
    hessian: Array
    diagonal: Array
    ridge: float = 0.0

    def trial(self, point: Array, gradient: Array, accuracy: float) -> Array:
        """Return the minimum of the quadratic with the penalty."""
        places, trial = np.flatnonzero(self.working.taken(self.chosen)), point.copy()
        penalty = self.working.penalty.of_columns(places, 1)
        trial[places] = minimize_quadratic(self.hessian, point[places], gradient[places], penalty, accuracy)
        return trial


def newton_steps(problem: Problem, working: WorkingSet, chosen: Mask, point: Array) -> Sums[NewtonSteps]:
    """Return the steps from a point of a working set, after one sum for the Hessian."""
    places = np.flatnonzero(working.taken(chosen))
    size, per_row = len(places), 1.0 + working.every.n_entries / working.every.n_rows
    whole = working.spread(point).reshape(-1, working.n_outputs)

    def term(piece: int) -> Array:
        found = problem.piece(piece, working.every)
        table, rows = found.own(whole), found.rows
        in_set, outputs = np.divmod(places, working.n_outputs)
        columns = working.every.used[working.places[in_set]]

        def products(columns: NDArray[np.intp], weights: Array) -> Array:
            return symmetric(gram(rows.matrix, columns, np.arange(rows.n_rows), np.abs(weights)), len(columns))

        if working.n_outputs == 1:
            weights = np.abs(row_curvatures(problem.objective, table, rows)[:, 0])
            return gram(rows.matrix, columns, np.arange(rows.n_rows), weights)
        hessian = np.zeros((size, size))
        groups = [(k, np.flatnonzero(outputs == k)) for k in np.unique(outputs).tolist()]
        for number, (k, own) in enumerate(groups):
            curvatures = row_curvatures(problem.objective, table, rows, k)
            hessian[np.ix_(own, own)] = products(columns[own], curvatures[:, k])
            for other_k, other in groups[:number]:
                both, index = np.unique(np.append(columns[own], columns[other]), return_inverse=True)
                block = -products(both, curvatures[:, other_k])[np.ix_(index[: len(own)], index[len(own) :])]
                hessian[np.ix_(own, other)], hessian[np.ix_(other, own)] = block, block.T
        return hessian[triangle(size)]

    total = yield Sum("hessian", term, 1.5 + row_cost(per_row * working.n_outputs, size) / per_row)
    hessian, squares = symmetric(total, size), working.columns.squares[places // working.n_outputs]
    lowest, diagonal = MIN_CURVATURE * (hessian.diagonal() / squares).max() * squares + TINY, np.zeros_like(point)
    diagonal[places] = np.maximum(hessian.diagonal(), lowest) + working.penalty.l2[places]
    np.fill_diagonal(hessian, diagonal[places])
    return NewtonSteps(working, chosen, hessian, diagonal)
