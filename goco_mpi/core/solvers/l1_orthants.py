"""Orthant-wise L-BFGS steps, for more coefficients than a whole Hessian allows.

They start from the `Preconditioner` of the working set. Its head has the most frequent columns, and those whose
coefficients still move most: rare columns that nearly replace each other would need hundreds of steps.

If a coefficient of the head reaches 0, the others make up for it. Any other coefficient just stops there.
"""

from __future__ import annotations

import contextlib
from dataclasses import replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core.objectives.fused import sweep
from goco_mpi.core.solvers.columns import MAX_WHOLE
from goco_mpi.core.solvers.hessian_plan import HessianPlan, plan_hessian
from goco_mpi.core.solvers.hessian_sums import TINY, HessianSums
from goco_mpi.core.solvers.l1_faces import Face, Mask, inverse_of, linear_change, steepest
from goco_mpi.core.solvers.l1_working_set import WorkingSet, WorkingTerms, largest
from goco_mpi.core.solvers.shard_terms import RowTerms, Term
from goco_mpi.core.vectors import Array

RIDGE = 1e-6
"""Added to the diagonal of the preconditioner, relative to that of a model with only an intercept."""
FIRST_DAMPING, DAMPING_FACTOR = 0.5, 0.4
"""Rows whose curvature is added to each column, and the factor on it from one working set to the next."""
MAX_STEPS = 10
N_PAIRS = 10
N_EARLY_SETS = 4
"""Working sets in which nearly all coefficients move."""
MEMORY = 0.3
"""Weight of the movements in earlier working sets."""
MIN_CURVATURE_ON_FACE = 0.2
"""Part of the curvature of a step that must be in the coefficients that still move."""
MAX_SCALE = 2.0
"""Largest factor on the inverse of the preconditioner."""
HEAD_GROWTH = 128
"""Columns that the head gains with each later working set."""


class OrthantSteps:
    """The sums for the preconditioner at a point of a working set, and steps from it.

    Parameters
    ----------
    working : WorkingSet
    point : ndarray
    curvature : float
        The second derivative of the loss for a model with only an intercept.
    before : OrthantSteps or None
        Those of the last working set.

    Attributes
    ----------
    diagonal : ndarray like the point, or None before the sums are complete
    ridge : ndarray like the point
        The part of ``diagonal`` that is not in the Hessian.
    n_steps : int
        Number of steps until the next working set is due.
    """

    def __init__(self, working: WorkingSet, point: Array, curvature: float, before: OrthantSteps | None) -> None:
        self.diagonal: Array | None = None
        self._working: WorkingSet = working
        self._start: Array = point
        self._number: int = 0 if before is None else before._number + 1
        self._movement: Array = np.zeros_like(point)
        self._pairs: list[tuple[Array, Array]] = []
        self.n_steps = min(self._number + 3, MAX_STEPS)
        if before is not None and before.diagonal is not None:
            carried = working.carrier(before._working)
            self._pairs = [(carried(step), carried(change)) for step, change in before._pairs]
            moved = (point - carried(before._start)) ** 2 * carried(before.diagonal) * (point != 0.0)
            self._movement = moved / (moved.sum() + TINY) + MEMORY * carried(before._movement) * (point != 0.0)
        columns, l2 = working.columns, working.penalty.l2[:: working.n_outputs]
        counts = columns.counts.astype(np.float64) if len(columns.counts) else np.full(len(l2), float(columns.n_rows))
        ridge = (RIDGE + FIRST_DAMPING * DAMPING_FACTOR**self._number / counts) * columns.squares
        self.ridge = np.repeat(ridge * curvature * columns.weight, working.n_outputs)
        self._sums = HessianSums(columns, l2 + self.ridge[:: working.n_outputs], self._plan(counts), point)

    def _plan(self, counts: Array) -> HessianPlan:
        columns, n_outputs = self._working.columns, self._working.n_outputs
        plan = plan_hessian(columns, np.zeros(len(counts)), n_outputs, quadratic=False)
        plan, size = replace(plan, is_joint=False, is_single=False), len(plan.head)
        if size == len(counts):
            return plan
        scores = np.where(self._start.reshape(-1, n_outputs).any(axis=1), counts, counts / 4.0)
        scores[-1] = np.inf
        head = largest(scores, size // 2)
        if self._number >= N_EARLY_SETS:
            scores = np.where(head, np.inf, self._movement.reshape(-1, n_outputs).sum(axis=1))
            most = max(size, int(MAX_WHOLE / n_outputs**0.5))
            head, plan = (
                largest(scores, min(size + HEAD_GROWTH * (self._number - N_EARLY_SETS), most)),
                replace(plan, fraction=1.0),
            )
        return replace(plan, head=np.flatnonzero(head))

    @property
    def work(self) -> float:
        """The work of the next sum, relative to a gradient."""
        return self._sums.work

    def term(self, terms: RowTerms, piece: int) -> Term:
        """Return what a piece adds to the next sum."""
        return self._sums.term(WorkingTerms(terms, self._working), piece)

    def take_sum(self, terms: RowTerms, total: Array) -> None:
        """Continue with the sum over all pieces."""
        self._sums.take_sum(terms, total)
        matrix = self._sums.result
        if self._sums.is_done and matrix is not None:
            self.diagonal, self._head = matrix.diagonal.reshape(-1), matrix.head
            self._blocks = [inverse_of(factor) for factor in matrix.factors]
            zeros = np.zeros_like(matrix.diagonal)
            self._inverses, self._means = (zeros if own is None else own for own in (matrix.inverses, matrix.means))
            del self._sums

    def remember(self, step: Array, change: Array) -> None:
        """Add a step, and the change of the gradient."""
        self._pairs = [*self._pairs[1 - N_PAIRS :], (step, change)]

    def trial(self, point: Array, gradient: Array, accuracy: float) -> Array:
        """Return the next point to try. F falls in its direction."""
        penalty = self._working.penalty
        slopes, signs, moves = steepest(point, gradient, penalty)
        with contextlib.suppress(np.linalg.LinAlgError):
            for _ in range(2):
                faces, on_face, to_face = self._faces(point, slopes, signs, moves)
                step = self._step(slopes, on_face, faces)
                trial = self._within_signs(point, to_face + step, signs, faces)
                if linear_change(point, trial, gradient, penalty) <= 0.0:
                    return trial
                self._pairs = []
        assert self.diagonal is not None
        trial = point - slopes / self.diagonal
        return np.where(trial * signs < 0.0, 0.0, trial)

    def _table(self, vector: NDArray[Any]) -> NDArray[Any]:
        return vector.reshape(self._means.shape)

    def _faces(self, point: Array, slopes: Array, signs: Array, moves: Mask) -> tuple[list[Face], Mask, Array]:
        """Return the faces on which a step of the head alone ends, the coefficients that move there, and the way."""
        faces, moves, way = [], moves.copy(), np.zeros_like(point)
        for k, block in enumerate(self._blocks):
            head = self._head * len(self._blocks) + k
            face = Face(block, moves[head])
            step = -face.solve(slopes[head])
            if ((point[head] + step) * signs[head] < 0.0).any():
                way[head] = face.walk(point[head], step, signs[head]) - point[head] + face.solve(slopes[head])
                moves[head] = face.moves
            faces.append(face)
        return faces, moves, way

    def _step(self, slopes: Array, moves: Mask, faces: list[Face]) -> Array:
        """Return the step of L-BFGS for the coefficients that move. `StepHistory` needs these to stay the same."""
        assert self.diagonal is not None
        mask, fixed = moves.astype(np.float64), self.diagonal * ~moves
        inverses, step, used = self._inverses * self._table(mask), -slopes * mask, []

        def solve(vector: Array) -> Array:
            table = self._table(vector)
            out: Array = (table - self._means * table[-1]) * inverses
            moved = np.einsum("ik,ik->k", self._means, out)
            for k, face in enumerate(faces):
                out[self._head, k] = face.solve(table[self._head, k])
            out[-1] -= moved
            return out.reshape(-1)

        for s, y in reversed(self._pairs):
            products = [(1.0, s, y, mask), (1.0, s, y), (1.0, s, s, fixed), (1.0, s, step)]
            curvature, whole, off_face, along = sweep(totals=products)
            if curvature > MIN_CURVATURE_ON_FACE * whole and whole > off_face:
                used.append((s, y, curvature, along))
                sweep((step, [(1.0, step), (-along / curvature, y, mask)]))
        step = solve(step)
        if used:
            _, y, curvature, _ = used[0]
            step *= min(curvature / (y @ solve(y)), MAX_SCALE)
        for s, y, curvature, along in reversed(used):
            sweep((step, [(1.0, step), ((along - y @ step) / curvature, s, mask)]))
        return step

    def _within_signs(self, point: Array, step: Array, signs: Array, faces: list[Face]) -> Array:
        """Return the end of a step that changes no sign."""
        trial = self._table(point + step)
        for k, face in enumerate(faces):
            trial[self._head, k] = face.walk(*(self._table(own)[self._head, k] for own in (point, step, signs)))
        beyond = trial * (trial * self._table(signs) < 0.0)
        trial -= beyond
        trial[-1] += np.einsum("ik,ik->k", self._means, beyond)
        return trial.reshape(-1)
