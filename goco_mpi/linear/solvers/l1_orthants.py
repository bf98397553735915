"""Orthant-wise L-BFGS steps, for more coefficients than a whole Hessian allows.

They start from the `Preconditioner` of the working set. Its head has the most frequent columns, and those whose
coefficients still move most: rare columns that nearly replace each other would need hundreds of steps.

If a coefficient of the head reaches 0, the others make up for it. Any other coefficient just stops there.
"""

import contextlib
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.fused import combine
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.problem import MAX_WHOLE, Problem
from goco_mpi.linear.solvers.hessian_plan import HessianPlan, plan_hessian
from goco_mpi.linear.solvers.hessian_sums import preconditioner
from goco_mpi.linear.solvers.inverse_factor import inverse_of
from goco_mpi.linear.solvers.l1_faces import Face, Mask, linear_change, steepest
from goco_mpi.linear.solvers.l1_working_set import WorkingProblem, WorkingSet, largest
from goco_mpi.linear.solvers.preconditioner import TINY
from goco_mpi.pieces.sums import Sums, agreed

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


def orthant_steps(
    problem: Problem, working: WorkingSet, point: Array, curvature: float, before: OrthantSteps | None
) -> Sums[OrthantSteps]:
    """Return the steps from a point of a working set, after the sums for their preconditioner.

    ``curvature`` is the second derivative of the loss for a model with only an intercept, and ``before`` has the steps
    of the last working set.
    """
    number, movement, pairs = 0, np.zeros_like(point), []
    if before is not None:
        converted = working.converter_from(before.working)
        number, pairs = before.number + 1, [(converted(step), converted(change)) for step, change in before.pairs]
        moved = (point - converted(before.start)) ** 2 * converted(before.diagonal) * (point != 0.0)
        movement = moved / (moved.sum() + TINY) + MEMORY * converted(before.movement) * (point != 0.0)
    columns, l2 = working.columns, working.penalty.l2[:: working.n_outputs]
    counts = columns.counts.astype(np.float64) if len(columns.counts) else np.full(len(l2), float(columns.n_rows))
    ridge = (RIDGE + FIRST_DAMPING * DAMPING_FACTOR**number / counts) * columns.squares * curvature * columns.weight
    plan = yield from agreed(_plan(working, point, counts, movement, number, problem.n_ranks))
    matrix, _ = yield from preconditioner(WorkingProblem(problem, working), columns, l2 + ridge, plan, point)
    assert matrix is not None  # only a sample of each piece may give none
    zeros = np.zeros_like(matrix.diagonal)
    return OrthantSteps(
        working=working,
        number=number,
        n_steps=min(number + 3, MAX_STEPS),
        start=point,
        movement=movement,
        pairs=pairs,
        diagonal=matrix.diagonal.reshape(-1),
        ridge=np.repeat(ridge, working.n_outputs),
        head=matrix.head,
        blocks=[inverse_of(factor) for factor in matrix.factors],
        inverses=zeros if matrix.inverses is None else matrix.inverses,
        means=zeros if matrix.means is None else matrix.means,
    )


def _plan(working: WorkingSet, point: Array, counts: Array, movement: Array, number: int, n_ranks: int) -> HessianPlan:
    n_outputs = working.n_outputs
    plan = plan_hessian(working.columns, np.zeros(len(counts)), n_outputs, quadratic=False, n_ranks=n_ranks)
    plan, size = replace(plan, is_joint=False, is_single=False), len(plan.head)
    if size == len(counts):
        return plan
    scores = np.where(point.reshape(-1, n_outputs).any(axis=1), counts, counts / 4.0)
    scores[-1] = np.inf
    head = largest(scores, size // 2)
    if number >= N_EARLY_SETS:
        scores = np.where(head, np.inf, movement.reshape(-1, n_outputs).sum(axis=1))
        most = max(size, int(MAX_WHOLE / n_outputs**0.5))
        head = largest(scores, min(size + HEAD_GROWTH * (number - N_EARLY_SETS), most))
        plan = replace(plan, fraction=1.0)
    return replace(plan, head=np.flatnonzero(head))


@dataclass(eq=False, kw_only=True)
class OrthantSteps:
    """Steps in a working set. Its fields are replaced and never changed, so that copies share them.

    Attributes
    ----------
    working : WorkingSet
    number : int
        Number of the working sets with such steps before this one.
    n_steps : int
        Number of steps until the next working set is due.
    start, movement : ndarray like the point
        The first point in this set, and the part of each coefficient in the recent steps.
    pairs : list of tuple
        The last steps, and the changes of the gradient.
    diagonal, ridge : ndarray like the point
        The diagonal of the preconditioner, and the part of it that is not in the Hessian.
    head, inverses, means
        See `Preconditioner`.
    blocks : list of ndarray
        The inverse of the head's Hessian for each output.
    """

    working: WorkingSet
    number: int
    n_steps: int
    start: Array
    movement: Array
    pairs: list[tuple[Array, Array]]
    diagonal: Array
    ridge: Array
    head: NDArray[np.intp]
    blocks: list[Array]
    inverses: Array
    means: Array

    def remember(self, step: Array, change: Array) -> None:
        """Add a step, and the change of the gradient."""
        self.pairs = [*self.pairs[1 - N_PAIRS :], (step, change)]

    def trial(self, point: Array, gradient: Array, accuracy: float) -> Array:
        """Return the next point to try. F falls in its direction."""
        penalty = self.working.penalty
        slopes, signs, moves = steepest(point, gradient, penalty)
        with contextlib.suppress(np.linalg.LinAlgError):
            for _ in range(2):
                faces, on_face, to_face = self._faces(point, slopes, signs, moves)
                step = self._step(slopes, on_face, faces)
                trial = self._within_signs(point, to_face + step, signs, faces)
                if linear_change(point, trial, gradient, penalty) <= 0.0:
                    return trial
                self.pairs = []
        trial = point - slopes / self.diagonal
        return np.where(trial * signs < 0.0, 0.0, trial)

    def _table(self, vector: NDArray[Any]) -> NDArray[Any]:
        return vector.reshape(self.means.shape)

    def _faces(self, point: Array, slopes: Array, signs: Array, moves: Mask) -> tuple[list[Face], Mask, Array]:
        """Return the faces on which a step of the head alone ends, the coefficients that move there, and the way."""
        faces, moves, way = [], moves.copy(), np.zeros_like(point)
        for k, block in enumerate(self.blocks):
            head = self.head * len(self.blocks) + k
            face = Face(block, moves[head])
            step = -face.solve(slopes[head])
            if ((point[head] + step) * signs[head] < 0.0).any():
                way[head] = face.walk(point[head], step, signs[head]) - point[head] + face.solve(slopes[head])
                moves[head] = face.moves
            faces.append(face)
        return faces, moves, way

    def _step(self, slopes: Array, moves: Mask, faces: list[Face]) -> Array:
        """Return the step of L-BFGS for the coefficients that move. `StepHistory` needs these to stay the same."""
        mask, fixed = moves.astype(np.float64), self.diagonal * ~moves
        inverses, step, used = self.inverses * self._table(mask), -slopes * mask, []

        def solve(vector: Array) -> Array:
            table = self._table(vector)
            out: Array = (table - self.means * table[-1]) * inverses
            moved = np.einsum("ik,ik->k", self.means, out)
            for k, face in enumerate(faces):
                out[self.head, k] = face.solve(table[self.head, k])
            out[-1] -= moved
            return out.reshape(-1)

        for s, y in reversed(self.pairs):
            products = [(1.0, s, y, mask), (1.0, s, y), (1.0, s, s, fixed), (1.0, s, step)]
            curvature, whole, off_face, along = combine(totals=products)
            if curvature > MIN_CURVATURE_ON_FACE * whole and whole > off_face:
                used.append((s, y, curvature, along))
                combine((step, [(1.0, step), (-along / curvature, y, mask)]))
        step = solve(step)
        if used:
            _, y, curvature, _ = used[0]
            step *= min(curvature / (y @ solve(y)), MAX_SCALE)
        for s, y, curvature, along in reversed(used):
            combine((step, [(1.0, step), ((along - y @ step) / curvature, s, mask)]))
        return step

    def _within_signs(self, point: Array, step: Array, signs: Array, faces: list[Face]) -> Array:
        """Return the end of a step that changes no sign."""
        trial = self._table(point + step)
        for k, face in enumerate(faces):
            trial[self.head, k] = face.walk(*(self._table(own)[self.head, k] for own in (point, step, signs)))
        beyond = trial * (trial * self._table(signs) < 0.0)
        trial -= beyond
        trial[-1] += np.einsum("ik,ik->k", self.means, beyond)
        return trial.reshape(-1)
