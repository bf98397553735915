"""Factorise the Hessian of columns that depend on each other, exactly or nearly.

The products X' X keep only half of the digits: they cannot separate a singular value of 1e-8 from one of 0. The
directions N with such small values are therefore measured on the rows again, as X N. After one to three more sums the
factor is as exact as that of a QR decomposition, and the remaining directions are the null space of the data.

Steps are kept orthogonal to that null space. This gives the solution of smallest norm, and with a penalty the only one.
"""

from collections.abc import Callable, Collection, Iterator
from functools import partial

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import threads
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives.gram import products_along
from goco_mpi.linear.problem import EPSILON, Columns, Piece
from goco_mpi.pieces.sums import Sum, Sums, agreed

WEAK = 1e-9
"""Eigenvalue, relative to the largest one, below which a direction is measured again."""
NULL = 100 * EPSILON
"""Singular value, relative to the largest one, up to which a direction is taken for a rounding error."""
MAX_PREFERENCE = 1e5
"""Largest factor by which small columns are preferred as the dependent ones."""
MAX_SUMS = 10


def measure_weak_directions(
    products: dict[int, Array],
    columns: Columns,
    head: NDArray[np.intp],
    curvatures: Callable[[int, Collection[int]], tuple[Piece, Iterator[tuple[int, Array]]]],
    work: float,
) -> Sums[dict[int, WeakDirections]]:
    """Return the directions of some outputs, given the ``products`` X' X of the ``head`` columns for each.

    Another processor may find another basis of the same space, so that the ranks agree on all of it.
    """

    def term(directions: dict[int, Array], piece: int) -> Array:
        found, weights = curvatures(piece, directions)
        parts = {k: products_along(found.rows.matrix, head, directions[k], own).ravel() for k, own in weights}
        return np.concatenate([parts[k] for k in directions])

    weak = yield from agreed({k: WeakDirections(own, columns.resolution) for k, own in products.items()})
    for _ in range(MAX_SUMS):
        if not (directions := {k: own.directions for k, own in weak.items() if not own.is_done}):
            break
        total = yield Sum("weak directions", partial(term, directions), work)
        for k, own in directions.items():
            size, n = own.shape
            table, total = np.split(total, [(size + n) * n])
            weak[k].take(own, *np.split(table.reshape(-1, n), [size]))
        weak = yield from agreed(weak)
    return weak


class WeakDirections:
    """The directions of a Hessian without penalty, for columns that are scaled to a norm of 1.

    Parameters
    ----------
    products : ndarray of shape (size, size)
        X' X of all rows.
    resolution : float
        Relative rounding error of the stored features.
    weak : float
        Eigenvalue, relative to the largest one, below which a direction is weak.

    Attributes
    ----------
    is_done : bool
        Whether the `directions` that are left are the null space.
    norms : ndarray of shape (size,)
        Those of the columns; 1 for an empty one.
    """

    def __init__(self, products: Array, resolution: float, weak: float = WEAK) -> None:
        self.norms = np.sqrt(np.where(products.diagonal() > 0.0, products.diagonal(), 1.0))
        values, vectors = np.linalg.eigh(products / self.norms / self.norms[:, None])
        is_strong = values > weak * values[-1]
        self._strong = vectors[:, is_strong] / np.sqrt(values[is_strong])  # X times these is orthonormal
        self._weak = vectors[:, ~is_strong]
        self._null = max(NULL * float(np.sqrt(values[-1])), resolution)
        self.is_done = bool(is_strong.all())

    @property
    def directions(self) -> Array:
        """N, the directions to measure, for the columns as they are."""
        return np.asarray(self._weak / self.norms[:, None])

    @property
    def strong(self) -> Array:
        """The other directions, for the columns as they are. X times these is orthonormal."""
        return np.asarray(self._strong / self.norms[:, None])

    def take(self, directions: Array, with_columns: Array, with_themselves: Array) -> None:
        """Continue with N, X' (X N) and (X N)' (X N)."""
        overlap = self._strong.T @ (with_columns / self.norms[:, None])
        values, vectors = np.linalg.eigh(with_themselves - overlap.T @ overlap)
        weak = (directions * self.norms[:, None] - self._strong @ overlap) @ vectors
        uncertain = WEAK * float(with_themselves.trace())
        is_strong = values > max(uncertain, self._null**2)
        self._strong = np.hstack([self._strong, weak[:, is_strong] / np.sqrt(values[is_strong])])
        self._weak = weak[:, ~is_strong]
        self.is_done = bool(is_strong.all()) or (uncertain <= self._null**2 and not is_strong.any())

    def factor(self, l2: Array, n_intercepts: int) -> Array:
        """Return W, for which W' W inverts the Hessian with this penalty outside the null space."""
        size, rank = self._strong.shape
        if not rank:
            return np.zeros((0, size))
        lengths = np.linalg.norm(self._strong, axis=0)
        root = np.linalg.inv(np.hstack([self._strong / lengths, self._weak]))[:rank] / lengths[:, None]
        basis = np.eye(size) if rank == size else self._basis(n_intercepts)
        stacked = np.vstack([root @ basis, ((np.sqrt(l2) / self.norms)[:, None] * basis)[l2 > 0.0]])
        return np.ascontiguousarray(np.linalg.inv(np.linalg.qr(stacked, mode="r")).T @ (basis.T / self.norms))

    def _basis(self, n_intercepts: int) -> Array:
        """Return a basis of the coefficients that are orthogonal to the null space in the units of the data.

        In these units the rounding errors of a tiny column would outweigh all else. Each null vector is therefore
        written as one dependent column in terms of independent ones, where errors can be recognised and set to 0.
        """
        import scipy.linalg

        n_null, counted = self._weak.shape[1], slice(-n_intercepts or None)
        logs = np.log(self.norms) - np.log(self.norms.min())
        preference = np.exp(-logs / max(1.0, logs.max() / np.log(MAX_PREFERENCE)))
        errors = np.minimum(self._null * np.linalg.norm(self._strong, axis=1), 1e-3)[:, None]
        certain = np.where(np.abs(self._weak) > errors, self._weak, 0.0)
        with threads.single_blas():  # scipy has just loaded a BLAS of its own
            dependent = scipy.linalg.qr((certain.T * preference)[:, counted], mode="r", pivoting=True)[1][:n_null]
        null = np.linalg.solve(self._weak[dependent].T, self._weak.T).T
        null[np.abs(null) <= errors * np.linalg.norm(null, axis=0)] = 0.0
        null[dependent] = np.eye(n_null)
        in_units = np.zeros_like(null)
        in_units[counted] = (null / self.norms[:, None])[counted]
        lengths = np.linalg.norm(in_units, axis=0)
        in_units /= lengths
        basis = np.delete(np.eye(len(null)), dependent, axis=1)
        angles = in_units.T @ in_units + 4 * EPSILON * np.eye(n_null)
        return np.asarray(basis - (null / lengths) @ np.linalg.solve(angles, (in_units.T / self.norms) @ basis))
