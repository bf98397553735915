"""The columns that have a coefficient or may get one soon, and the rows with only those.

Of the gradient of all columns, a rank only gets the candidates for the next working set. Each team of ranks adds up one
slice of the gradient, and passes on its candidates. No rank then handles all columns.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives.penalties import Penalty
from goco_mpi.linear.problem import Columns, Piece, Problem
from goco_mpi.linear.solvers.l1_faces import Mask, would_leave_zero
from goco_mpi.pieces import slices as slicing
from goco_mpi.pieces.slices import WHOLE, Slices
from goco_mpi.pieces.sums import Sums, Team

MAX_COPIED = 0.6
"""Part of the entries up to which the columns of a working set are copied."""


class WorkingSet:
    """Some of the columns of a solver.

    Attributes
    ----------
    places : ndarray of int
        Their places in ``every.used``.
    every, columns : Columns
        All columns of the solver, and these as `WorkingProblem` has them.
    penalty : Penalty
    is_copied : bool
        Whether passes read a copy of these columns.
    """

    def __init__(self, every: Columns, places: NDArray[np.intp], penalty: Penalty, n_outputs: int) -> None:
        self.every, self.places, self.n_outputs = every, places, n_outputs
        self.penalty = penalty.of_columns(places, n_outputs)
        counts = every.counts[places] if len(every.counts) else every.counts
        n_entries = int(counts.astype(np.int64).sum())
        self.is_copied = 0 < n_entries <= MAX_COPIED * every.n_entries
        self.columns = replace(every, used=every.used[places], squares=every.squares[places], counts=counts)
        if self.is_copied:
            shift = None if every.shift is None else every.shift[self.columns.used]
            self.columns = replace(
                self.columns, n_all=len(places), used=np.arange(len(places)), shift=shift, n_entries=n_entries
            )

    def params(self, point: Array) -> Array:
        """Return the parameters of the model for a point of this set."""
        return replace(self.every, used=self.every.used[self.places]).params(point, self.n_outputs)

    def taken(self, vector: NDArray[np.generic]) -> Array:
        """Return the part of a vector for all columns."""
        return np.asarray(vector.reshape(-1, self.n_outputs).take(self.places, axis=0).ravel(), np.float64)

    def converter_from(self, before: WorkingSet) -> Callable[[Array], Array]:
        """Return a function that makes a vector of an earlier set one of this set, with 0 for new columns."""
        if before is self:
            return lambda vector: vector
        index = np.searchsorted(before.places, self.places)  # every set has the last column
        is_known = (before.places[index] == self.places)[:, None]
        return lambda vector: (vector.reshape(-1, self.n_outputs).take(index, axis=0) * is_known).ravel()

    def spread(self, vector: Array) -> Array:
        """Return a vector for all columns, with 0 for the others."""
        table = np.zeros((len(self.every.used), self.n_outputs))
        table[self.places] = vector.reshape(-1, self.n_outputs)
        return table.reshape(-1)


class WorkingProblem(Problem):
    """The pieces with the columns of a working set. Each piece keeps its copy for the newest one."""

    def __init__(self, problem: Problem, working: WorkingSet) -> None:
        vars(self).update(vars(problem))
        self._working = working

    def piece(self, piece: int, columns: Columns, fraction: float = 1.0) -> Piece:
        """See `Problem`."""
        working = self._working
        rows = super().piece(piece, working.every, fraction).rows
        found: Piece | None = rows.cache.pop("working set", None)
        if found is None or found.columns is not columns:
            found, own = None, rows.changed()
            if working.is_copied:
                used = working.every.used[working.places]
                stored = used[used < rows.features.shape[1]]
                features = rows.features.take(stored, axis=1) if rows.matrix.is_dense else rows.features[:, stored]
                shift = None if rows.shift is None else rows.shift[stored]
                own = replace(rows, features=features, intercept=len(stored) < len(used), shift=shift)
            found = Piece(own, columns)
        rows.cache["working set"] = found
        return found


def most_promising(kept: Mask, gradient: Array, penalty: Penalty, columns: Columns, n: int) -> Mask:
    """Return ``n`` parameters: those that are kept, and those whose slopes exceed their penalty most, or nearly."""
    assert penalty.l1 is not None and penalty.positive is not None
    excess = np.where(penalty.positive, -gradient, np.abs(gradient)) - penalty.l1
    scores = (excess.reshape(len(columns.squares), -1) / np.sqrt(columns.squares)[:, None]).ravel()
    scores[kept] = np.inf
    return largest(scores, n)


def largest(scores: Array, n: int) -> Mask:
    """Return the places of the ``n`` largest scores. Of equal ones the first are taken."""
    n = min(max(n, 1), len(scores))
    lowest = np.partition(scores, -n)[-n]
    chosen: Mask = scores > lowest
    chosen[np.flatnonzero(scores == lowest)[: n - np.count_nonzero(chosen)]] = True
    return chosen


# --- the candidates for the next working set ---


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
