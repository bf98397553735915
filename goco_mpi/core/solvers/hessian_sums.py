"""Make a `Preconditioner` from sums over all pieces: one for most data, a few if columns depend on each other."""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core import threads, vectors
from goco_mpi.core.objectives.gram import gram, products_along
from goco_mpi.core.objectives.passes import row_curvatures
from goco_mpi.core.solvers.columns import Columns
from goco_mpi.core.solvers.hessian_plan import HessianPlan
from goco_mpi.core.solvers.preconditioner import Preconditioner, inverse_factor
from goco_mpi.core.solvers.shard_terms import Piece, RowTerms, Term
from goco_mpi.core.vectors import Array

if TYPE_CHECKING:
    from goco_mpi.core.solvers.weak_directions import WeakDirections

MAX_INFLATION, MAX_INFLATION_OF_SINGLE = 1e9, 2e4
"""Largest entry of the inverse of a Hessian with a diagonal of ones for which a Cholesky factor is exact enough."""
MAX_WEAK_SUMS = 10
TAIL_FACTOR = 2.0
"""Factor on the diagonal outside the head. Rare columns of one row move together, and their curvatures add up."""
TINY = 1e-300


class HessianSums:
    """The sums for the preconditioner at a point.

    Parameters
    ----------
    columns : Columns
    l2 : ndarray of shape (n_columns,)
        The penalty of each column that is used.
    plan : HessianPlan
        It is changed if it turns out to be too coarse for the data.
    point : ndarray of shape (n_columns * n_outputs,)
    fraction : float
        Below 1, only this sample of each piece is read. There is no result if its columns depend on each other.
    damping : float
        See `row_curvatures`; 0 at the point 0.

    Attributes
    ----------
    is_done : bool
    result : Preconditioner or None
    """

    def __init__(
        self, columns: Columns, l2: Array, plan: HessianPlan, point: Array, fraction: float = 1.0, damping: float = 0.0
    ) -> None:
        self.plan, self._damping = plan, damping
        self.is_done = False
        self.result: Preconditioner | None = None
        self._columns, self._l2, self._fraction = columns, l2, fraction
        self._table = point.reshape(len(l2), -1)
        self._weak: dict[int, WeakDirections] = {}
        self._n_weak_sums = 0

    @property
    def work(self) -> float:
        """The work of the next sum, relative to a gradient on all rows."""
        products = self.plan.product_rounds * (self.plan.fraction if self._is_sampled else 1.0)
        return self._fraction * (1.5 + products / (self._n_blocks if self._are_blocks_equal else 1))

    @property
    def _n_blocks(self) -> int:
        n_outputs: int = self._table.shape[1]
        return n_outputs * (n_outputs - 1) // 2 if self.plan.is_joint else n_outputs

    @property
    def _are_blocks_equal(self) -> bool:
        """Whether one block stands for all, as all classes are equally probable."""
        return self._table.shape[1] > 1 and not self._table.any()

    def term(self, terms: RowTerms, piece: int) -> Term:
        """Return what a piece adds to the next sum."""
        found = terms.piece(piece, self._columns, self._fraction)
        table, matrix = found.own(self._table), found.rows.matrix
        curvatures = row_curvatures(terms.objective, table, found.rows, damping=self._damping)
        if self._weak:
            return self._weak_term(found, curvatures, piece)
        n_outputs, head = table.shape[1], self._columns.used[self.plan.head]
        blocks: list[Array] = []
        choose = self._sampler(found, terms.random(piece))

        def block(rows: NDArray[np.intp], weights: Array) -> Array:
            return gram(matrix, head, rows, weights, self._is_single)[triangle(len(head))]

        if self._are_blocks_equal and len(head):
            blocks = [block(*choose(curvatures[:, 0] / (n_outputs - 1 if self.plan.is_joint else 1)))]
        elif self.plan.is_joint:
            # The blocks of a class add up to 0, so that those between different classes give all.
            for k in range(1, n_outputs):
                between = -row_curvatures(terms.objective, table, found.rows, k, self._damping)[:, :k]
                blocks += [block(*choose(weights)) for weights in between.T]
        elif len(head) and self._is_sampled:
            blocks = threads.each(lambda weights: block(*choose(weights)), list(curvatures.T))
        elif len(head):
            blocks = [block(*choose(weights)) for weights in curvatures.T]
        if not self._needs_moments:
            return np.concatenate(blocks)
        sums = matrix.pull_back(curvatures, (1, 2))
        vector = vectors.empty(sums.size + sum(map(len, blocks)))
        by_column = vector[: sums.size].reshape(-1, 2 * n_outputs)
        vectors.each(lambda out, *parts: np.concatenate(parts, axis=1, out=out), by_column, *sums)
        np.concatenate([*blocks, []], out=vector[sums.size :])
        return found.term(vector, 2 * n_outputs)

    @property
    def _is_sampled(self) -> bool:
        return self.plan.fraction < 1.0 and self._fraction == 1.0

    @property
    def _is_single(self) -> bool:
        return self._is_sampled and self.plan.is_single

    @property
    def _needs_moments(self) -> bool:
        return self._is_sampled or len(self.plan.head) < len(self._l2)

    def _sampler(self, found: Piece, rng: np.random.Generator) -> Callable[[Array], tuple[NDArray[np.intp], Array]]:
        """Return a function that draws rows by their part of the Hessian, and gives them weights that undo that."""
        n_rows = found.rows.n_rows
        if not self._is_sampled:
            return lambda weights: (np.arange(n_rows), np.ascontiguousarray(weights))
        draws = rng.random(n_rows)
        norms = found.norms if len(self.plan.head) == len(self._l2) else 1.0

        def choose(weights: Array) -> tuple[NDArray[np.intp], Array]:
            chances = weights * norms
            chances /= max(float(chances.sum()), TINY) / max(self.plan.fraction * n_rows, 1.0)
            rows = np.flatnonzero(draws < chances)
            return rows, weights[rows] / np.minimum(chances[rows], 1.0)

        return choose

    def _weak_term(self, found: Piece, curvatures: Array, piece: int) -> Array:
        parts, head = [], self._columns.used[self.plan.head]
        for k, weak in self._weak.items():
            directions = weak.directions
            products = products_along(found.rows.matrix, head, directions, curvatures[:, k])
            parts += [
                products.ravel(),
                directions.ravel() * (piece == 0),
                np.array([vectors.checksum(directions.ravel())]),
            ]
        return np.concatenate(parts)

    def take_sum(self, terms: RowTerms, total: Array) -> None:
        """Continue with the sum over all pieces."""
        if self._weak:
            self._take_weak(total, terms.n_pieces)
        elif not self._take_products(total):
            return
        assert self.result is not None  # it has a place for each factor
        for k, weak in list(self._weak.items()):
            if weak.is_done or self._n_weak_sums >= MAX_WEAK_SUMS:
                self.result.factors[k] = self._weak.pop(k).factor(self._l2[self.plan.head], self._columns.has_intercept)
        self.is_done = not self._weak

    def _take_products(self, total: Array) -> bool:
        """Factorise the blocks. Return False if they are too coarse for columns that depend on each other."""
        (n_columns, n_outputs), head = self._table.shape, self.plan.head
        n_moments = 2 * self._table.size * self._needs_moments
        n_sent = 1 if self._are_blocks_equal else self._n_blocks
        blocks = [symmetric(part, len(head)) for part in np.split(total[n_moments:], n_sent)]
        blocks *= self._n_blocks // n_sent
        l2, limit = self._l2[head], MAX_INFLATION_OF_SINGLE if self._is_single else MAX_INFLATION
        if self.plan.is_joint:
            joint, squares = _joined(blocks, n_outputs)
            factors = [_factor(joint, np.repeat(l2, n_outputs), limit)]
        else:
            squares = np.array([block.diagonal() for block in blocks]).T
            factors = threads.each(lambda block: _factor(block, l2, limit), blocks[:n_sent]) * (n_outputs // n_sent)
        failed = [k for k, factor in enumerate(factors) if factor is None]
        if failed and self._fraction < 1.0:
            self.is_done = True
            return False
        if failed and self._is_single:
            self.plan = replace(self.plan, is_single=False)
            return False
        if failed and (self._is_sampled or self.plan.is_joint):
            self.plan = replace(self.plan, fraction=1.0, is_joint=self.plan.is_joint and self._is_sampled)
            return False
        if failed:
            from goco_mpi.core.solvers.weak_directions import WeakDirections

            self._weak = {k: WeakDirections(blocks[k], self._columns.resolution) for k in failed}
        tail: tuple[Array, ...] = ()
        if n_moments:
            sums, squares = total[:n_moments].reshape(n_columns, 2, n_outputs).transpose(1, 0, 2)
            tail = self._tail(sums, squares) if len(head) < n_columns else ()
        diagonal = vectors.mapped(lambda own, l2: own + (l2[:, None] + TINY), squares, self._l2)
        self.result = Preconditioner(diagonal, head, [np.empty(0) if w is None else w for w in factors], *tail)
        return True

    def _tail(self, sums: Array, squares: Array) -> tuple[Array, Array]:
        """Return the inverse diagonal and the means of the columns outside the head."""
        per_weight = 1.0 / (sums[-1] + TINY) if self._columns.has_intercept else 0.0
        means = vectors.mapped(lambda own: own * per_weight, sums)

        def inverse(squares: Array, sums: Array, means: Array, l2: Array) -> Array:
            return np.asarray(
                1.0 / (TAIL_FACTOR * np.maximum(squares - sums * means, 1e-8 * squares) + (l2[:, None] + TINY))
            )

        inverses = vectors.mapped(inverse, squares, sums, means, self._l2)
        if self.plan.is_isotropic:
            inverses[...] = np.median(inverses, axis=0)
        inverses[self.plan.head] = 0.0
        return np.asfortranarray(inverses), np.asfortranarray(means)

    def _take_weak(self, total: Array, n_pieces: int) -> None:
        self._n_weak_sums += 1
        for weak in self._weak.values():
            size, n = weak.directions.shape
            table, checksum, total = np.split(total, [(2 * size + n) * n, (2 * size + n) * n + 1])
            with_columns, with_themselves, first = np.split(table.reshape(-1, n), [size, size + n])
            weak.adopt(first)
            if round(checksum[0]) == n_pieces * vectors.checksum(first.ravel()):
                weak.take(with_columns, with_themselves)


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


def _factor(products: Array, l2: Array, max_inflation: float = MAX_INFLATION) -> Array | None:
    """Return the inverse Cholesky factor of a Hessian; None if its columns depend too much on each other."""
    hessian = products.copy()
    hessian.reshape(-1)[:: len(l2) + 1] += l2
    try:
        factor = inverse_factor(hessian)
    except np.linalg.LinAlgError:
        return None
    inflation = np.einsum("ij,ij->j", factor, factor) * hessian.diagonal()
    return factor if inflation.max(initial=0.0) <= max_inflation else None
