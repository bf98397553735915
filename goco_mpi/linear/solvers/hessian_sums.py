"""Make a `Preconditioner`: add up the part of the Hessian that a plan asks for, and factorise its head."""

import itertools
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, replace
from functools import partial

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import threads, vectors
from goco_mpi.compute.random_streams import many_uniforms
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives.gram import gram, lower_matrix, packed_triangle, product_passes, symmetric
from goco_mpi.linear.objectives.passes import curvature_columns, curvature_groups
from goco_mpi.linear.problem import Columns, Piece, Problem
from goco_mpi.linear.solvers.hessian_plan import HessianPlan
from goco_mpi.linear.solvers.inverse_factor import inverse_factor
from goco_mpi.linear.solvers.preconditioner import TINY, Preconditioner
from goco_mpi.linear.solvers.weak_directions import measure_weak_directions
from goco_mpi.pieces.column_terms import concatenated
from goco_mpi.pieces.sums import Share, Sum, Sums, Team, agreed
from goco_mpi.pieces.terms import Term

MAX_INFLATION, MAX_INFLATION_OF_SINGLE = 1e9, 2e4
"""Largest entry of the inverse of a Hessian with a diagonal of ones for which a Cholesky factor is exact enough."""
TAIL_FACTOR = 2.0
"""Factor on the diagonal outside the head. Rare columns of one row move together, and their curvatures add up."""
MIN_SPREAD = 128
"""Size of the head from which the teams of ranks share the factorisations of several classes."""


def preconditioner(
    problem: Problem,
    columns: Columns,
    l2: Array,
    plan: HessianPlan,
    point: Array,
    fraction: float = 1.0,
    damping: float = 0.0,
) -> Sums[tuple[Preconditioner | None, HessianPlan]]:
    """Return P at a point, and its plan: from one sum for most data, and a few if columns depend on each other.

    Parameters
    ----------
    problem : Problem
    columns : Columns
    l2 : ndarray of shape (n_columns,)
        The penalty of each column that is used. As the point and P, it only has the slice of the problem.
    plan : HessianPlan
        A finer one is taken if it is too coarse for the data.
    point : ndarray of shape (n_columns * n_outputs,)
    fraction : float
        Below 1, only this sample of each piece is read. There is no P if its columns depend on each other.
    damping : float
        See `goco_mpi.linear.objectives.passes.row_curvatures`; 0 at the point 0.
    """
    slices, table_of = problem.slices, (yield from problem.at_point(point))
    are_blocks_equal = problem.objective.n_outputs > 1 and not (yield from slices.any(point))
    while True:
        hessian = _Hessian(problem, columns, l2, plan, table_of, are_blocks_equal, fraction, damping)
        total = yield Sum("hessian", hessian.term, hessian.work, is_sliced=not slices.are_whole)
        n_moments = 2 * len(point) * hessian.needs_moments
        blocks = hessian.blocks((yield from slices.gathered(total[n_moments:])))
        factors, are_exact, squares = yield from hessian.factorised(blocks)
        failed = yield from agreed([k for k, is_exact in enumerate(are_exact) if not is_exact])
        if failed and fraction < 1.0:
            return None, plan
        if failed and hessian.is_single:
            plan = replace(plan, is_single=False)
        elif failed and (hessian.is_sampled or plan.is_joint):
            plan = replace(plan, fraction=1.0, is_joint=plan.is_joint and hessian.is_sampled)
        else:
            break
    if failed:
        products, head = {k: symmetric(blocks[k], len(plan.head)) for k in failed}, columns.used[plan.head]
        measured = yield from measure_weak_directions(products, columns, head, hessian.curvatures, hessian.work)
        for k, directions in measured.items():
            factors[k] = directions.factor(l2[hessian.head], columns.has_intercept)
    tail: tuple[Array | None, Array | None] = None, None
    if hessian.needs_moments:
        sums, squares = total[:n_moments].reshape(len(l2), 2, -1).transpose(1, 0, 2)
        tail = (yield from hessian.tail(sums, squares)) if hessian.has_tail else tail
    diagonal = vectors.mapped(lambda own, l2: own + (l2[:, None] + TINY), squares, l2)
    return Preconditioner(diagonal, hessian.head, factors, *tail, are_triangular=not failed), plan


@dataclass(frozen=True, eq=False)
class _Hessian:
    """The part of the Hessian that a plan asks for. Its sum has the moments of all columns if needed, then blocks.

    If ``are_blocks_equal`` one block stands for all, as all classes are equally probable.
    """

    problem: Problem
    columns: Columns
    l2: Array
    plan: HessianPlan
    table_of: Callable[[Piece], Array]
    are_blocks_equal: bool
    fraction: float
    damping: float

    @property
    def is_sampled(self) -> bool:
        return self.plan.fraction < 1.0 and self.fraction == 1.0

    @property
    def is_single(self) -> bool:
        return self.is_sampled and self.plan.is_single

    @property
    def has_tail(self) -> bool:
        return len(self.plan.head) < len(self.columns.used)

    @property
    def needs_moments(self) -> bool:
        return self.is_sampled or self.has_tail

    @property
    def head(self) -> NDArray[np.intp]:
        """The places of the head in this rank's vectors."""
        return self.problem.slices.places(self.plan.head)

    @property
    def n_blocks(self) -> int:
        n_outputs = self.problem.objective.n_outputs
        return n_outputs * (n_outputs - 1) // 2 if self.plan.is_joint else n_outputs

    @property
    def n_sent(self) -> int:
        return 1 if self.are_blocks_equal else self.n_blocks

    @property
    def work(self) -> float:
        columns, n_outputs = self.columns, self.problem.objective.n_outputs
        block = product_passes(columns.n_entries / columns.n_rows, len(self.plan.head), n_outputs)
        return self.fraction * (1.5 + self.n_sent * block * (self.plan.fraction if self.is_sampled else 1.0))

    def curvatures(self, piece: int, outputs: Collection[int]) -> tuple[Piece, Iterator[tuple[int, Array]]]:
        """Return a piece, and some outputs in order with the weighted second derivatives of its rows."""
        found = self.problem.piece(piece, self.columns, self.fraction)
        groups = curvature_groups(self.problem.objective, self.table_of(found), found.rows, None, self.damping, outputs)
        return found, curvature_columns(groups, outputs)

    def term(self, piece: int) -> Term:
        found = self.problem.piece(piece, self.columns, self.fraction)
        matrix = found.rows.matrix
        groups = partial(curvature_groups, self.problem.objective, self.table_of(found), found.rows)
        n_outputs, head = self.problem.objective.n_outputs, self.columns.used[self.plan.head]
        choose, n_entries = self._sampler(found, piece), len(head) * (len(head) + 1) // 2
        n_moments, n_blocks = 2 * matrix.n_columns * n_outputs * self.needs_moments, self.n_sent
        vector = np.empty(n_moments + n_blocks * n_entries)
        blocks = vector[n_moments:].reshape(n_blocks, n_entries)

        def block(number: int, weights: Array) -> None:
            gram(matrix, head, *choose(weights), self.is_single, out=blocks[number])

        def blocks_of_group(first: int, curvatures: Array) -> None:
            if self.are_blocks_equal:
                block(0, curvatures[:, 0] / (n_outputs - 1 if self.plan.is_joint else 1))
            elif self.is_sampled:
                threads.each(lambda k: block(first + k, curvatures[:, k]), range(curvatures.shape[1]))
            else:
                for k, weights in enumerate(curvatures.T, first):
                    block(k, weights)

        is_between = self.plan.is_joint and not self.are_blocks_equal
        # The blocks of a class add up to 0, so that those between different classes give all.
        for k in range(1, n_outputs) if is_between else ():
            for other, weights in curvature_columns(groups(k, self.damping, range(k)), range(k)):
                block(k * (k - 1) // 2 + other, -weights)
        n_own = 0 if is_between or not len(head) else n_blocks
        by_column = vector[:n_moments].reshape(-1, 2, n_outputs)
        for group, curvatures in groups(None, self.damping, None if self.needs_moments else range(n_own)):
            if group.start < n_own:
                blocks_of_group(group.start, curvatures)
            if self.needs_moments:
                sums = matrix.pull_back(curvatures, (1, 2))
                vectors.each(lambda out, *parts: np.stack(parts, axis=1, out=out), by_column[:, :, group], *sums)
        return found.term(vector, 2 * n_outputs, self.problem.slices) if self.needs_moments else vector

    def _sampler(self, found: Piece, piece: int) -> Callable[[Array], tuple[NDArray[np.intp], Array]]:
        """Return a function that draws rows by their part of the Hessian, and gives them weights that undo that."""
        n_rows = found.rows.n_rows
        if not self.is_sampled:
            return lambda weights: (np.arange(n_rows), np.ascontiguousarray(weights))
        draws = many_uniforms(lambda: self.problem.random(piece), n_rows)
        norms = None if self.has_tail else found.norms

        def choose(weights: Array) -> tuple[NDArray[np.intp], Array]:
            shares = weights if norms is None else vectors.mapped(np.multiply, weights, norms)
            mean = max(float(vectors.total(np.sum, shares)), TINY) / max(self.plan.fraction * n_rows, 1.0)

            def of_part(part: slice) -> tuple[NDArray[np.intp], Array]:
                chances = shares[part] / mean
                rows = np.flatnonzero(draws[part] < chances)
                return rows + part.start, weights[part][rows] / np.minimum(chances[rows], 1.0)

            rows, factors = zip(*threads.each(of_part, vectors.parts(n_rows), calls_blas=False), strict=True)
            return np.concatenate(rows), np.concatenate(factors)

        return choose

    def blocks(self, parts: list[Array]) -> list[Array]:
        """Return the triangles of the blocks in the parts of a total, without the penalty."""
        n_sent = self.n_sent
        return np.split(parts[0] if len(parts) == 1 else concatenated(parts), n_sent) * (self.n_blocks // n_sent)

    def factorised(self, blocks: list[Array]) -> Sums[tuple[list[Array], list[bool], Array]]:
        """Return the inverse factors, whether each is exact enough, and the head's diagonal without the penalty."""
        n_outputs, l2, size = self.problem.objective.n_outputs, self.l2[self.head], len(self.plan.head)
        limit = MAX_INFLATION_OF_SINGLE if self.is_single else MAX_INFLATION
        if self.plan.is_joint:
            joint, squares = joined_classes([symmetric(block, size) for block in blocks], n_outputs)
            found = [checked_factor(joint, np.repeat(l2, n_outputs), limit)]
        else:
            n, diagonal = 1 if self.are_blocks_equal else n_outputs, np.arange(1, size + 1).cumsum() - 1
            squares = np.array([block[diagonal] for block in blocks]).T
            found = yield from _each_factor(lambda k: checked_factor(lower_matrix(blocks[k], size), l2, limit), n, size)
            found *= n_outputs // n
        return [factor for factor, _ in found], [is_exact for _, is_exact in found], squares

    def tail(self, sums: Array, squares: Array) -> Sums[tuple[Array, Array]]:
        """Return the inverse diagonal and the means of the columns outside the head."""
        per_weight = 1.0 / (sums[-1] + TINY) if self.columns.has_intercept else 0.0
        means = vectors.mapped(lambda own: own * per_weight, sums)

        def inverse(squares: Array, sums: Array, means: Array, l2: Array) -> Array:
            return np.asarray(
                1.0 / (TAIL_FACTOR * np.maximum(squares - sums * means, 1e-8 * squares) + (l2[:, None] + TINY))
            )

        inverses = vectors.mapped(inverse, squares, sums, means, self.l2)
        if self.plan.is_isotropic:
            inverses[...] = np.median((yield from self.problem.slices.joined(inverses)), axis=0)
        inverses[self.head] = 0.0
        return inverses, means


def _each_factor(factor: Callable[[int], tuple[Array, bool]], n: int, size: int) -> Sums[list[tuple[Array, bool]]]:
    """Return the `checked_factor` of ``n`` classes. Each team of ranks computes some large ones."""
    team: Team = yield Team()
    if n == 1 or team.n_parts == 1 or size < MIN_SPREAD:
        return threads.each(factor, range(n))

    def packed(k: int) -> list[Array]:
        lower, is_exact = factor(k)
        return [packed_triangle(lower), np.array([float(is_exact)])]

    def unpacked(k: int) -> tuple[Array, bool]:
        numbers = parts[k % team.n_parts].reshape(-1, size * (size + 1) // 2 + 1)[k // team.n_parts]
        return lower_matrix(numbers[:-1], size), bool(numbers[-1])

    own = threads.each(packed, range(team.part, n, team.n_parts))
    parts = yield Share("factors", concatenated([np.empty(0), *itertools.chain(*own)]))
    return threads.each(unpacked, range(n), calls_blas=False)


def joined_classes(between: list[Array], n_classes: int) -> tuple[Array, Array]:
    """Return the Hessian of all classes, and its diagonal, from the negated blocks between different classes.

    Adding a number to all classes has no curvature. It gets one here, and `Preconditioner` removes it from the steps.
    """
    size = len(between[0])
    joint = np.zeros((size, n_classes, size, n_classes))
    for block, k, other in zip(between, *np.tril_indices(n_classes, -1), strict=True):
        joint[:, k, :, other] = joint[:, other, :, k] = -block
        joint[:, k, :, k] += block
        joint[:, other, :, other] += block
    matrix = joint.reshape(size * n_classes, -1)
    diagonal = matrix.diagonal().reshape(size, n_classes).copy()
    places = np.arange(size)
    joint[places, :, places, :] += diagonal.mean(axis=1)[:, None, None] / n_classes
    return matrix, diagonal


def checked_factor(hessian: Array, l2: Array, max_inflation: float) -> tuple[Array, bool]:
    """Return the inverse Cholesky factor of a Hessian, and False if its columns depend too much on each other.

    Only its lower triangle is read, and the penalty is added to it. There is always a factor, as another rank may find
    the Hessian good enough.
    """
    hessian.reshape(-1)[:: len(l2) + 1] += l2
    try:
        factor = inverse_factor(hessian)
    except np.linalg.LinAlgError:
        return np.diag((hessian.diagonal() + TINY) ** -0.5), False
    inflation = np.einsum("ij,ij->j", factor, factor) * hessian.diagonal()
    return factor, bool(inflation.max(initial=0.0) <= max_inflation)
