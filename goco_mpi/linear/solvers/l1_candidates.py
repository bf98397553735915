"""The gradient of all columns, of which a rank only gets those that the next working set may have.

Each team of ranks adds up one slice of the gradient, and passes on its candidates. No rank then handles all columns.
"""

import math
from dataclasses import dataclass, replace

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives.penalties import Penalty
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.solvers.l1_faces import would_leave_zero
from goco_mpi.linear.solvers.l1_working_set import WorkingSet, most_promising
from goco_mpi.pieces import slices as slicing
from goco_mpi.pieces.slices import WHOLE, Slices
from goco_mpi.pieces.sums import Sums, Team


@dataclass(frozen=True, eq=False)
class Candidates:
    """Some columns with the gradient of the loss. The loss is NaN unless the gradient of all columns is finite."""

    columns: WorkingSet
    gradient: Array
    loss: float


def candidates(problem: Problem, working: WorkingSet, point: Array, penalty: Penalty, n_more: int) -> Sums[Candidates]:
    """Return the columns of a working set, all that would leave 0, and at least the ``n_more`` that are nearest to it.

    ``point`` is one of the working set, and ``penalty`` that of all columns.
    """
    every, width, team = working.every, working.n_outputs, (yield Team())
    is_long = len(penalty.l2) >= slicing.MIN_SLICED
    slices = Slices(team.part, team.n_parts, len(every.used), width) if is_long and team.n_parts > 1 else WHOLE
    total = yield from problem.in_slices(slices).gradient(working.spread(point), every, is_whole=True)
    own = slice(0, len(every.used)) if slices.are_whole else slices.own
    gradient, loss = np.split(total, [(own.stop - own.start) * width])
    places = np.arange(own.stop - own.start)
    if is_long:
        own_penalty, in_set = penalty.of_columns(own, width), working.places
        chosen = would_leave_zero(gradient, own_penalty)
        chosen.reshape(-1, width)[in_set[(own.start <= in_set) & (in_set < own.stop)] - own.start] = True
        n, own_columns = np.count_nonzero(chosen) + n_more, replace(every, squares=every.squares[own])
        chosen |= most_promising(chosen, gradient, own_penalty, own_columns, int(n))
        places = np.flatnonzero(chosen.reshape(-1, width).any(axis=1))
    table = np.column_stack([own.start + places, gradient.reshape(-1, width)[places]])
    parts = yield from slices.gathered(np.append(table, loss.sum() if np.isfinite(gradient).all() else math.nan))
    table = np.concatenate([part[:-1] for part in parts]).reshape(-1, 1 + width)
    table, value = yield from slices.agreed((table, float(sum(part[-1] for part in parts))))
    return Candidates(WorkingSet(every, table[:, 0].astype(np.intp), penalty, width), table[:, 1:].ravel(), value)
