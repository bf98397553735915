"""An approximate Hessian P whose inverse is cheap to apply: exact for the *head* columns, diagonal for the others.

    P^-1 = W' W + E D^-1 E'

W is the inverse of a factor of the head's Hessian. E centres the other columns by moving the intercept, and D is the
diagonal of their Hessian after that. With several classes each class has its own W, or all have one together.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core import threads, vectors
from goco_mpi.core.objectives.fused import combine
from goco_mpi.core.objectives.gram import gram
from goco_mpi.core.objectives.passes import row_curvatures
from goco_mpi.core.problem import Columns, Piece, Problem
from goco_mpi.core.solvers.hessian_plan import HessianPlan
from goco_mpi.core.standby.terms import Term
from goco_mpi.core.sums import Sum, Sums, agreed
from goco_mpi.core.vectors import Array

MAX_INFLATION, MAX_INFLATION_OF_SINGLE = 1e9, 2e4
"""Largest entry of the inverse of a Hessian with a diagonal of ones for which a Cholesky factor is exact enough."""
TAIL_FACTOR = 2.0
"""Factor on the diagonal outside the head. Rare columns of one row move together, and their curvatures add up."""
TINY = 1e-300
PANEL = 128
"""Rows of a matrix in one task."""


@dataclass(frozen=True, eq=False)
class Preconditioner:
    """The matrix P, for points in terms of `goco_mpi.core.problem.Columns`.

    Attributes
    ----------
    diagonal : ndarray of shape (n_columns, n_outputs)
        The diagonal of the Hessian, with the penalty.
    head : ndarray of int
    factors : list of ndarray
        W of each output, or one for all. It has fewer rows than columns if columns depend on each other.
    inverses, means : ndarray like ``diagonal``, or None if the head has all columns
        1 / D, and the means by which E centres. The first are 0 in the head.
    """

    diagonal: Array
    head: NDArray[np.intp]
    factors: list[Array]
    inverses: Array | None = None
    means: Array | None = None

    @property
    def is_whole(self) -> bool:
        """Whether P has all entries of the Hessian."""
        return self.inverses is None and len(self.factors) == 1

    def solve(self, vector: Array) -> Array:
        """Return P^-1 times a vector."""
        table: Array = vector.reshape(self.diagonal.shape)
        out, moved = vectors.empty(*table.shape[::-1]), np.zeros(table.shape[1])
        for k, (own, means, inverses) in enumerate(self._of_tail(table)):
            centred = [(1.0, inverses, own), (-own[-1], inverses, means)]
            (moved[k],) = combine((out[k], centred), totals=[(1.0, means, out[k])])
        out = out.T
        solved = [
            threads.added(lambda panel, own=own: (panel @ own) @ panel, _panels(factor))  # type: ignore[misc]
            for factor, own in zip(self.factors, self._of_head(table), strict=True)
        ]
        out[self.head] = np.array(solved).T.reshape(-1, table.shape[1])
        out[-1] -= moved
        return _centred(out).reshape(-1)

    def squared_norm(self, vector: Array) -> float:
        """Return v' P^-1 v. For a gradient that is the squared Newton decrement."""
        table: Array = vector.reshape(self.diagonal.shape)
        total = 0.0
        for own, means, inverses in self._of_tail(table):
            square = [(1.0, own, own), (-2.0 * own[-1], own, means), (own[-1] ** 2, means, means)]
            total += combine(totals=[(*one, inverses) for one in square]).sum()
        for factor, own in zip(self.factors, self._of_head(table), strict=True):
            total += threads.added(lambda panel, own=own: np.square(panel @ own).sum(), _panels(factor))  # type: ignore[misc]
        return float(total)

    def _of_tail(self, table: Array) -> Iterator[tuple[Array, ...]]:
        """Yield the vector, the means and the inverses of each output, unless the head has all columns."""
        if self.inverses is not None and self.means is not None:
            for k in range(table.shape[1]):
                yield tuple(np.ascontiguousarray(one[:, k]) for one in (table, self.means, self.inverses))

    def _of_head(self, table: Array) -> Array:
        return np.ascontiguousarray(table[self.head].reshape(-1, len(self.factors)).T)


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
        The penalty of each column that is used.
    plan : HessianPlan
        A finer one is taken if it is too coarse for the data.
    point : ndarray of shape (n_columns * n_outputs,)
    fraction : float
        Below 1, only this sample of each piece is read. There is no P if its columns depend on each other.
    damping : float
        See `row_curvatures`; 0 at the point 0.
    """
    while True:
        hessian = _Hessian(problem, columns, l2, plan, point.reshape(len(l2), -1), fraction, damping)
        total = yield Sum("hessian", hessian.term, hessian.work)
        blocks = hessian.blocks(total)
        factors, are_exact, squares = hessian.factorised(blocks)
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
        from goco_mpi.core.solvers.weak_directions import measure_weak_directions

        products, head = {k: blocks[k] for k in failed}, columns.used[plan.head]
        measured = yield from measure_weak_directions(products, columns, head, hessian.curvatures, hessian.work)
        for k, directions in measured.items():
            factors[k] = directions.factor(l2[plan.head], columns.has_intercept)
    tail: tuple[Array, ...] = ()
    if hessian.needs_moments:
        sums, squares = total[: 2 * len(point)].reshape(len(l2), 2, -1).transpose(1, 0, 2)
        tail = hessian.tail(sums, squares) if len(plan.head) < len(l2) else ()
    diagonal = vectors.mapped(lambda own, l2: own + (l2[:, None] + TINY), squares, l2)
    return Preconditioner(diagonal, plan.head, factors, *tail), plan


@dataclass(frozen=True, eq=False)
class _Hessian:
    """The part of the Hessian that a plan asks for. Its sum has the moments of all columns if needed, then blocks."""

    problem: Problem
    columns: Columns
    l2: Array
    plan: HessianPlan
    table: Array
    fraction: float
    damping: float

    @property
    def is_sampled(self) -> bool:
        return self.plan.fraction < 1.0 and self.fraction == 1.0

    @property
    def is_single(self) -> bool:
        return self.is_sampled and self.plan.is_single

    @property
    def needs_moments(self) -> bool:
        return self.is_sampled or len(self.plan.head) < len(self.l2)

    @property
    def n_blocks(self) -> int:
        n_outputs: int = self.table.shape[1]
        return n_outputs * (n_outputs - 1) // 2 if self.plan.is_joint else n_outputs

    @functools.cached_property
    def are_blocks_equal(self) -> bool:
        """Whether one block stands for all, as all classes are equally probable."""
        return self.table.shape[1] > 1 and not self.table.any()

    @property
    def work(self) -> float:
        products = self.plan.product_rounds * (self.plan.fraction if self.is_sampled else 1.0)
        return self.fraction * (1.5 + products / (self.n_blocks if self.are_blocks_equal else 1))

    def curvatures(self, piece: int) -> tuple[Piece, Array]:
        """Return a piece, and the weighted second derivatives of its rows."""
        found = self.problem.piece(piece, self.columns, self.fraction)
        return found, row_curvatures(self.problem.objective, found.own(self.table), found.rows, damping=self.damping)

    def term(self, piece: int) -> Term:
        found, curvatures = self.curvatures(piece)
        matrix = found.rows.matrix
        n_outputs, head = self.table.shape[1], self.columns.used[self.plan.head]
        blocks: list[Array] = []
        choose = self._sampler(found, self.problem.random(piece))

        def block(rows: NDArray[np.intp], weights: Array) -> Array:
            return gram(matrix, head, rows, weights, self.is_single)[triangle(len(head))]

        if self.are_blocks_equal and len(head):
            blocks = [block(*choose(curvatures[:, 0] / (n_outputs - 1 if self.plan.is_joint else 1)))]
        elif self.plan.is_joint:
            # The blocks of a class add up to 0, so that those between different classes give all.
            table = found.own(self.table)
            for k in range(1, n_outputs):
                between = -row_curvatures(self.problem.objective, table, found.rows, k, self.damping)[:, :k]
                blocks += [block(*choose(weights)) for weights in between.T]
        elif len(head) and self.is_sampled:
            blocks = threads.each(lambda weights: block(*choose(weights)), list(curvatures.T))
        elif len(head):
            blocks = [block(*choose(weights)) for weights in curvatures.T]
        if not self.needs_moments:
            return np.concatenate(blocks)
        sums = matrix.pull_back(curvatures, (1, 2))
        vector = vectors.empty(sums.size + sum(map(len, blocks)))
        by_column = vector[: sums.size].reshape(-1, 2 * n_outputs)
        vectors.each(lambda out, *parts: np.concatenate(parts, axis=1, out=out), by_column, *sums)
        np.concatenate([*blocks, []], out=vector[sums.size :])
        return found.term(vector, 2 * n_outputs)

    def _sampler(self, found: Piece, rng: np.random.Generator) -> Callable[[Array], tuple[NDArray[np.intp], Array]]:
        """Return a function that draws rows by their part of the Hessian, and gives them weights that undo that."""
        n_rows = found.rows.n_rows
        if not self.is_sampled:
            return lambda weights: (np.arange(n_rows), np.ascontiguousarray(weights))
        draws = rng.random(n_rows)
        norms = found.norms if len(self.plan.head) == len(self.l2) else 1.0

        def choose(weights: Array) -> tuple[NDArray[np.intp], Array]:
            chances = weights * norms
            chances /= max(float(chances.sum()), TINY) / max(self.plan.fraction * n_rows, 1.0)
            rows = np.flatnonzero(draws < chances)
            return rows, weights[rows] / np.minimum(chances[rows], 1.0)

        return choose

    def blocks(self, total: Array) -> list[Array]:
        """Return the blocks in a total, without the penalty."""
        n_sent = 1 if self.are_blocks_equal else self.n_blocks
        parts = np.split(total[2 * self.table.size * self.needs_moments :], n_sent)
        return [symmetric(part, len(self.plan.head)) for part in parts] * (self.n_blocks // n_sent)

    def factorised(self, blocks: list[Array]) -> tuple[list[Array], list[bool], Array]:
        """Return the inverse factors, whether each is exact enough, and the head's diagonal without the penalty."""
        n_outputs, l2 = self.table.shape[1], self.l2[self.plan.head]
        limit = MAX_INFLATION_OF_SINGLE if self.is_single else MAX_INFLATION
        if self.plan.is_joint:
            joint, squares = _joined(blocks, n_outputs)
            found = [_factor(joint, np.repeat(l2, n_outputs), limit)]
        else:
            n, squares = 1 if self.are_blocks_equal else n_outputs, np.array([block.diagonal() for block in blocks]).T
            found = threads.each(lambda block: _factor(block, l2, limit), blocks[:n]) * (n_outputs // n)
        return [factor for factor, _ in found], [is_exact for _, is_exact in found], squares

    def tail(self, sums: Array, squares: Array) -> tuple[Array, Array]:
        """Return the inverse diagonal and the means of the columns outside the head."""
        per_weight = 1.0 / (sums[-1] + TINY) if self.columns.has_intercept else 0.0
        means = vectors.mapped(lambda own: own * per_weight, sums)

        def inverse(squares: Array, sums: Array, means: Array, l2: Array) -> Array:
            return np.asarray(
                1.0 / (TAIL_FACTOR * np.maximum(squares - sums * means, 1e-8 * squares) + (l2[:, None] + TINY))
            )

        inverses = vectors.mapped(inverse, squares, sums, means, self.l2)
        if self.plan.is_isotropic:
            inverses[...] = np.median(inverses, axis=0)
        inverses[self.plan.head] = 0.0
        return np.asfortranarray(inverses), np.asfortranarray(means)


@functools.lru_cache(maxsize=1)
def triangle(size: int) -> NDArray[np.bool_]:
    """Return the mask of the entries of a symmetric matrix that are sent."""
    return np.tri(size, dtype=np.bool_)


def symmetric(entries: Array, size: int) -> Array:
    """Return the symmetric matrix with these entries in its `triangle`."""
    matrix = np.empty((size, size))
    matrix[triangle(size)] = matrix.T[triangle(size)] = entries
    return matrix


def _joined(between: list[Array], n_classes: int) -> tuple[Array, Array]:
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


def _factor(products: Array, l2: Array, max_inflation: float) -> tuple[Array, bool]:
    """Return the inverse Cholesky factor of a Hessian, and False if its columns depend too much on each other.

    There is always a factor, as another rank may find the Hessian good enough.
    """
    hessian = products.copy()
    hessian.reshape(-1)[:: len(l2) + 1] += l2
    try:
        factor = inverse_factor(hessian)
    except np.linalg.LinAlgError:
        return np.diag((hessian.diagonal() + TINY) ** -0.5), False
    inflation = np.einsum("ij,ij->j", factor, factor) * hessian.diagonal()
    return factor, bool(inflation.max(initial=0.0) <= max_inflation)


def _centred(table: Array) -> Array:
    """Return a step without the mean of all classes, which changes no probability.

    The mean of a gradient is only a rounding error. Its removal would pass that on to a class without curvature.
    """
    if table.shape[1] == 1:
        return table
    return vectors.mapped(lambda part: part - part.mean(axis=1, keepdims=True), table)


def _panels(matrix: Array) -> list[Array]:
    return [matrix[part] for part in threads.parts(len(matrix), matrix.nbytes)]


def inverse_factor(matrix: Array) -> Array:
    """Return the inverse of the lower Cholesky factor, in all threads.

    Raises
    ------
    numpy.linalg.LinAlgError
        If the matrix is not positive definite.

    Examples
    --------
    >>> inverse_factor(np.diag([4.0, 16.0])).diagonal().tolist()
    [0.5, 0.25]
    """
    half = len(matrix) // 2
    if half < 32:
        return np.asarray(np.linalg.inv(np.linalg.cholesky(matrix).T).T, dtype=np.float64)
    result = np.zeros(matrix.shape)
    result[:half, :half] = first = inverse_factor(matrix[:half, :half])
    beside = _lower_times(first, matrix[:half, half:])
    result[half:, half:] = second = inverse_factor(matrix[half:, half:] - _product(beside.T, beside))
    np.negative(_lower_times(second, _product(beside.T, first)), out=result[half:, :half])
    return result


def _lower_times(lower: Array, right: Array) -> Array:
    return _product(lower, right, is_lower=True)


def _product(left: Array, right: Array, is_lower: bool = False) -> Array:
    out = np.empty((len(left), right.shape[1]))

    def multiply(start: int) -> None:
        rows, inner = slice(start, start + PANEL), slice(start + PANEL if is_lower else None)
        np.matmul(left[rows, inner], right[inner], out=out[rows])

    threads.each(multiply, range(0, len(left), PANEL))
    return out
