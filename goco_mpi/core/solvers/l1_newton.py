"""Proximal Newton steps, from the whole Hessian of some parameters."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core.objectives.gram import gram, row_cost
from goco_mpi.core.objectives.passes import row_curvatures
from goco_mpi.core.solvers.hessian_sums import TINY, symmetric, triangle
from goco_mpi.core.solvers.l1_faces import Mask, minimize_quadratic
from goco_mpi.core.solvers.l1_working_set import WorkingSet
from goco_mpi.core.solvers.shard_terms import RowTerms
from goco_mpi.core.vectors import Array

MIN_CURVATURE = 1e-60
"""Smallest mean second derivative of a column's rows, relative to that of another column."""


class NewtonSteps:
    """One sum for the Hessian of the ``chosen`` parameters at a point of a working set, and steps from it.

    Attributes
    ----------
    diagonal : ndarray like the point, or None before the sum
    ridge : float
        The part of it that is not in the Hessian.
    """

    ridge = 0.0

    def __init__(self, working: WorkingSet, chosen: Mask, point: Array) -> None:
        self.chosen = chosen
        self.diagonal: Array | None = None
        self._working, self._point = working, point
        self._places = np.flatnonzero(working.taken(chosen))

    @property
    def work(self) -> float:
        """The work of the sum, relative to a gradient."""
        every = self._working.every
        per_row = 1.0 + every.n_entries / every.n_rows
        return 1.5 + row_cost(per_row * self._working.n_outputs, len(self._places)) / per_row

    def term(self, terms: RowTerms, piece: int) -> Array:
        """Return what a piece adds to the Hessian."""
        working, size = self._working, len(self._places)
        found = terms.piece(piece, working.every)
        table, rows = found.own(working.spread(self._point).reshape(-1, working.n_outputs)), found.rows
        places, outputs = np.divmod(self._places, working.n_outputs)
        columns = working.every.used[working.places[places]]

        def products(columns: NDArray[np.intp], weights: Array) -> Array:
            return gram(rows.matrix, columns, np.arange(rows.n_rows), np.abs(weights))

        if working.n_outputs == 1:
            return products(columns, row_curvatures(terms.objective, table, rows)[:, 0])[triangle(size)]
        hessian = np.zeros((size, size))
        groups = [(k, np.flatnonzero(outputs == k)) for k in np.unique(outputs).tolist()]
        for number, (k, own) in enumerate(groups):
            curvatures = row_curvatures(terms.objective, table, rows, k)
            hessian[np.ix_(own, own)] = products(columns[own], curvatures[:, k])
            for other_k, other in groups[:number]:
                both, index = np.unique(np.append(columns[own], columns[other]), return_inverse=True)
                block = -products(both, curvatures[:, other_k])[np.ix_(index[: len(own)], index[len(own) :])]
                hessian[np.ix_(own, other)], hessian[np.ix_(other, own)] = block, block.T
        return hessian[triangle(size)]

    def take_sum(self, terms: RowTerms, total: Array) -> None:
        """Continue with the sum over all pieces."""
        working, places = self._working, self._places
        self._hessian = symmetric(total, len(places))
        squares, diagonal = working.columns.squares[places // working.n_outputs], self._hessian.diagonal()
        lowest = MIN_CURVATURE * (diagonal / squares).max() * squares + TINY
        self.diagonal = np.zeros_like(self._point)
        self.diagonal[places] = np.maximum(diagonal, lowest) + working.penalty.l2[places]
        np.fill_diagonal(self._hessian, self.diagonal[places])

    def trial(self, point: Array, gradient: Array, accuracy: float) -> Array:
        """Return the minimum of the quadratic with the penalty."""
        places, trial = self._places, point.copy()
        penalty = self._working.penalty.of_columns(places, 1)
        trial[places] = minimize_quadratic(self._hessian, point[places], gradient[places], penalty, accuracy)
        return trial
