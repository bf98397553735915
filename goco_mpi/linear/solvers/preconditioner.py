"""An approximate Hessian P whose inverse is cheap to apply: exact for the *head* columns, diagonal for the others.

    P^-1 = W' W + E D^-1 E'

W is the inverse of a factor of the head's Hessian. E centres the other columns by moving the intercept, and D is the
diagonal of their Hessian after that. With several classes each class has its own W, or all have one together.
"""

import functools
import itertools
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import kernels, threads, vectors
from goco_mpi.compute.fused import Product, combine
from goco_mpi.compute.vectors import Array
from goco_mpi.pieces.slices import WHOLE, Slices
from goco_mpi.pieces.sums import Sums

TINY = 1e-300


@dataclass(frozen=True, eq=False)
class Preconditioner:
    """The matrix P, for points in terms of `goco_mpi.linear.problem.Columns`.

    Attributes
    ----------
    diagonal : ndarray of shape (n_columns, n_outputs)
        The diagonal of the Hessian, with the penalty.
    head : ndarray of int
    factors : list of ndarray
        W of each output, or one for all. It has fewer rows than columns if columns depend on each other.
    inverses, means : ndarray like ``diagonal``, or None if the head has all columns
        1 / D, and the means by which E centres. The first are 0 in the head.
    are_triangular : bool
        Whether the factors are known to be 0 above their diagonals.
    """

    diagonal: Array
    head: NDArray[np.intp]
    factors: list[Array]
    inverses: Array | None = None
    means: Array | None = None
    are_triangular: bool = False

    @classmethod
    def of_number(cls, number: float, size: int) -> Preconditioner:
        """Return a multiple of the identity."""
        diagonal = np.broadcast_to(number, (size, 1))
        return cls(diagonal, np.empty(0, np.intp), [np.empty((0, 0))], np.reciprocal(diagonal))

    @property
    def is_whole(self) -> bool:
        """Whether P has all entries of the Hessian."""
        return self.inverses is None and len(self.factors) == 1

    def solve(self, vector: Array) -> Array:
        """Return P^-1 times a whole vector."""
        out, moved, _ = self._applied([(1.0, np.ascontiguousarray(vector))], (), None, WHOLE)
        return self._finished(out, moved)

    def applied(
        self,
        terms: Sequence[Product],
        others: Sequence[Array] = (),
        measured: Array | None = None,
        slices: Slices = WHOLE,
    ) -> Sums[tuple[Array, Array, float]]:
        """Return P^-1 times a sum of vectors, its scalar products with others, and v' P^-1 v of a measured vector.

        All long vectors are read in one pass, and the slices share their numbers once.
        """
        out, moved, products = self._applied(terms, others, measured, slices)
        numbers = yield from slices.summed(np.concatenate([moved, products]))
        moved, (*along, norm) = numbers[: len(moved)], numbers[len(moved) :]
        of_intercepts = [other[-len(moved) :] @ _centred(moved[None])[0] for other in others] if moved.any() else 0.0
        return self._finished(out, moved), np.array(along) - of_intercepts, float(norm)

    def squared_norm(self, vector: Array, slices: Slices = WHOLE) -> float:
        """Return this slice's part of v' P^-1 v. For a gradient that is the squared Newton decrement."""
        total = 0.0 if slices.part else self._of_head(vector, vector)[1]
        if self.inverses is not None:
            total += combine(totals=self._squares_of_tail(vector), uncounted=slices.uncounted).sum()
        return float(total)

    def _applied(
        self, terms: Sequence[Product], others: Sequence[Array], measured: Array | None, slices: Slices
    ) -> tuple[Array, Array, Array]:
        """Return the result without the move of the intercepts, and this slice's part of that and of the products."""
        n_outputs, out = self.diagonal.shape[1], np.empty(self.diagonal.size)
        if self.inverses is None:
            combine((out, terms))
            solved, norm = self._of_head(out, out if measured is None else measured)
            out = solved.reshape(-1)
            return out, np.zeros(n_outputs), np.array([*(other @ out for other in others), norm])
        places = (self.head[:, None] * n_outputs + np.arange(n_outputs)).reshape(-1)
        picked = np.append(places, np.arange(-n_outputs, 0))
        head, last = np.split(np.sum([factor * vector[picked] for factor, vector in terms], axis=0), [len(places)])
        solved, norm = self._of_factors(head, head if measured is None else measured[places])
        centring, means = self._centring(last), [] if self.means is None else [(1.0, self.means.ravel(), out)]
        squares = [] if measured is None else self._squares_of_tail(measured)
        assignments = (out, [*terms, *centring]), (out, [(1.0, self.inverses.ravel(), out)])
        totals = [*((1.0, other, out) for other in others), *squares, *means[: n_outputs == 1]]
        found, table = combine(*assignments, totals=totals, uncounted=slices.uncounted), out.reshape(-1, n_outputs)
        products = np.append(found[: len(others)], found[len(others) : len(others) + len(squares)].sum())
        moved = found[-1:] if means and n_outputs == 1 else np.zeros(n_outputs)
        if self.means is not None and n_outputs > 1:
            counted = slice(len(table) - slices.uncounted // n_outputs)
            moved = vectors.total(functools.partial(np.einsum, "ik,ik->k"), self.means[counted], table[counted])
        out[places] = solved.reshape(-1)
        if not slices.part:
            products += [*(other[places] @ solved.reshape(-1) for other in others), norm]
        return out, moved, products

    def _finished(self, out: Array, moved: Array) -> Array:
        if self.inverses is None:
            return out
        out[-len(moved) :] -= moved
        return _centred(out.reshape(-1, len(moved))).reshape(-1)

    def _centring(self, last: Array) -> list[Product]:
        """Return the term that E' adds to a vector with these numbers for the intercept."""
        if self.means is None:
            return []
        if len(last) == 1:
            return [(-float(last[0]), self.means.ravel())]
        return [(-1.0, vectors.mapped(lambda means: means * last, self.means).ravel())]

    def _squares_of_tail(self, vector: Array) -> list[Product]:
        """Return the products that add up to v' E D^-1 E' v."""
        assert self.inverses is not None
        terms = [(1.0, vector), *self._centring(vector[-self.diagonal.shape[1] :])]
        pairs = itertools.combinations_with_replacement(terms, 2)
        return [((1.0 + (u is not v)) * a * b, u, v, self.inverses.ravel()) for (a, u), (b, v) in pairs]

    def _of_head(self, vector: Array, measured: Array) -> tuple[Array, float]:
        """Return `_of_factors` for the head's parts of two vectors."""
        shape = self.diagonal.shape
        return self._of_factors(vector.reshape(shape)[self.head], measured.reshape(shape)[self.head])

    def _of_factors(self, vector: Array, measured: Array) -> tuple[Array, float]:
        """Return W' W times one vector of the head as a table, and the squared norm of W times another."""
        n = len(self.factors)
        own, other = (np.ascontiguousarray(one.reshape(-1, n).T) for one in (vector, measured))
        tasks = [(k, rows) for k, factor in enumerate(self.factors) for rows in _panels(factor)]
        parts = np.zeros((len(tasks), own.shape[1]))

        def multiply(number: int) -> float:
            k, rows = tasks[number]
            panel = self.factors[k][rows]
            if kernels.compiled is None:
                parts[number] = (panel @ own[k]) @ panel
                return float(np.square(panel @ other[k]).sum())
            n_entries = rows.start + 1 if self.are_triangular else panel.shape[1]
            return float(kernels.compiled.factor_product((panel.ravel(), own[k], other[k], parts[number]), n_entries))

        norm, solved = sum(threads.each(multiply, range(len(tasks)), kernels.compiled is None)), np.zeros_like(own)
        for (k, _), part in zip(tasks, parts, strict=True):
            solved[k] += part
        return _centred(np.ascontiguousarray(solved.T).reshape(-1, self.diagonal.shape[1])), norm


def _centred(table: Array) -> Array:
    """Return a step without the mean of all classes, which changes no probability.

    The mean of a gradient is only a rounding error. Its removal would pass that on to a class without curvature.
    """
    if table.shape[1] == 1:
        return table
    return vectors.mapped(lambda part: part - part.mean(axis=1, keepdims=True), table)


def _panels(matrix: Array) -> list[slice]:
    return threads.parts(len(matrix), matrix.nbytes / 2)
