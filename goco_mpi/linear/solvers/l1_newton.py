"""Proximal Newton steps, from the whole Hessian of some parameters."""

import itertools
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives.gram import gram, row_cost, symmetric
from goco_mpi.linear.objectives.passes import curvature_columns, curvature_groups
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.solvers.l1_faces import Mask, minimize_quadratic
from goco_mpi.linear.solvers.l1_working_set import WorkingSet
from goco_mpi.linear.solvers.preconditioner import TINY
from goco_mpi.pieces.column_terms import concatenated
from goco_mpi.pieces.sums import Sum, Sums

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

    in_set, outputs = np.divmod(places, working.n_outputs)
    blocks = _blocks(working.every.used[working.places[in_set]], outputs)

    def term(piece: int) -> Array:
        found = problem.piece(piece, working.every)
        table, rows, parts = found.own(whole), found.rows, []
        for k, of_output in itertools.groupby(blocks, lambda block: block.output):
            own = {block.other: block for block in of_output}
            groups = curvature_groups(problem.objective, table, rows, k if working.n_outputs > 1 else None, wanted=own)
            for other, weights in curvature_columns(groups, own):
                block = own[other]
                entries = gram(rows.matrix, block.columns, np.arange(rows.n_rows), np.abs(weights))
                parts.append(entries if block.entries is None else entries.take(block.entries.ravel()))
        return parts[0] if len(parts) == 1 else concatenated(parts)

    total = yield Sum("hessian", term, 1.5 + row_cost(per_row * working.n_outputs, size) / per_row)
    hessian, squares = _joined(total, blocks, outputs), working.columns.squares[in_set]
    lowest, diagonal = MIN_CURVATURE * (hessian.diagonal() / squares).max() * squares + TINY, np.zeros_like(point)
    diagonal[places] = np.maximum(hessian.diagonal(), lowest) + working.penalty.l2[places]
    np.fill_diagonal(hessian, diagonal[places])
    return NewtonSteps(working, chosen, hessian, diagonal)


class _Block(NamedTuple):
    """The second derivatives by the parameters of two outputs, from the `gram` of some columns.

    Between different outputs these are only some ``entries`` of its triangle, and have the other sign.
    """

    output: int
    other: int
    columns: NDArray[np.intp]
    entries: NDArray[np.intp] | None = None


def _blocks(columns: NDArray[np.intp], outputs: NDArray[np.intp]) -> list[_Block]:
    """Return the blocks on and below the diagonal, for parameters with these columns and outputs."""
    blocks, of_outputs = [], {k: columns[outputs == k] for k in np.unique(outputs).tolist()}
    for k, own in of_outputs.items():
        for other in (other for other in of_outputs if other < k):
            both, index = np.unique(np.append(own, of_outputs[other]), return_inverse=True)
            pair = index[: len(own), None], index[len(own) :]
            row = np.maximum(*pair)
            blocks.append(_Block(k, other, both, row * (row + 1) // 2 + np.minimum(*pair)))
        blocks.append(_Block(k, k, own))
    return blocks


def _joined(total: Array, blocks: list[_Block], outputs: NDArray[np.intp]) -> Array:
    """Return the Hessian for the numbers of its blocks."""
    if len(blocks) == 1:
        return symmetric(total, len(outputs))
    hessian, end = np.empty((len(outputs), len(outputs))), 0
    for block in blocks:
        own, other = np.flatnonzero(outputs == block.output), np.flatnonzero(outputs == block.other)
        first, end = end, end + (len(own) * (len(own) + 1) // 2 if block.entries is None else block.entries.size)
        if block.entries is None:
            hessian[np.ix_(own, own)] = symmetric(total[first:end], len(own))
        else:
            between = -total[first:end].reshape(block.entries.shape)
            hessian[np.ix_(own, other)], hessian[np.ix_(other, own)] = between, between.T
    return hessian
