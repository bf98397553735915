"""The largest eigenvalues of a covariance and their vectors: from the matrix, or from its products with blocks."""

import numpy as np

from goco_mpi.compute import threads
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.problem import EPSILON
from goco_mpi.pieces.sums import Sums, agreed

MAX_BLOCKS, KEPT_BLOCKS = 6, 3
"""Size of the subspace before and after a restart."""
MAX_VARIANCE_RATIO = 1e6
"""Ratio of the variances of two columns up to which a plain decomposition keeps enough digits."""


def all_eigenvectors(covariance: Array) -> tuple[Array, Array]:
    """Return the eigenvalues in descending order, and their vectors as rows."""
    variances = np.maximum(covariance.diagonal(), 0.0)
    if variances.max() <= MAX_VARIANCE_RATIO * variances[variances > 0.0].min(initial=np.inf):
        values, columns = np.linalg.eigh(covariance)
        return np.maximum(values[::-1], 0.0), columns.T[::-1]
    # A root of the correlations is exact in any units, and its singular values span half as many digits.
    order, deviations = np.argsort(-variances, kind="stable"), np.sqrt(variances)
    divisors = np.where(variances > 0.0, deviations, np.inf)
    values, columns = np.linalg.eigh(covariance / divisors / divisors[:, None])
    root = (np.sqrt(np.maximum(values, 0.0))[:, None] * columns.T * deviations)[:, order]
    # LAPACK keeps the digits of small singular values if the rows of the matrix fall in size, and it is triangular.
    columns, singular, _ = np.linalg.svd(np.asarray(np.linalg.qr(root, mode="r")).T)
    return singular**2, columns.T[:, np.argsort(order)]


class LeadingEigenvectors:
    """A block Krylov method with restarts. The caller multiplies ``block`` by the matrix until ``is_done``.

    Parameters
    ----------
    size : int
        Rows of the matrix, at least ``MAX_BLOCKS * width``.
    n_wanted, width : int
        Numbers of the vectors that must converge, and of those in a block.
    tolerance : float
        Norm of a residual, relative to its eigenvalue.

    Attributes
    ----------
    block : ndarray of shape (size, width)
    values : ndarray of shape (width,)
    vectors : ndarray of shape (size, width)
    is_done : bool
    """

    def __init__(self, size: int, n_wanted: int, width: int, tolerance: float) -> None:
        self._n_wanted, self._width, self._tolerance = n_wanted, width, tolerance
        self._basis, self._products = np.empty((2, size, MAX_BLOCKS * width))
        self._projected = np.empty((0, 0))
        self._parts = threads.parts(size, self._basis.nbytes, 8 * MAX_BLOCKS * width**2)
        self._rng = np.random.default_rng(0)
        self.is_done = False
        self.block = self._orthonormal(self._rng.random((size, width)) - 0.5)

    def take_product(self, product: Array) -> Sums[None]:
        """Continue with the matrix times ``block``. Other processors may find other directions, so the ranks agree."""
        width, start = self._width, len(self._projected)
        basis, products = self._basis[:, : start + width], self._products[:, : start + width]
        self._projected = np.pad(self._projected, (0, width))

        def extend(part: slice) -> Array:
            basis[part, start:], products[part, start:] = self.block[part], product[part]
            return np.asarray(product[part].T @ basis[part])

        self._projected[start:] = threads.added(extend, self._parts)
        values, rotation = yield from agreed(tuple(np.linalg.eigh(-self._projected)))  # it reads the lower triangle
        self.values, leading = np.maximum(-values[:width], 0.0), rotation[:, :width]
        self.vectors, residuals = np.empty(product.shape), np.empty(product.shape)
        n_kept = KEPT_BLOCKS * width if len(values) == MAX_BLOCKS * width else 0
        largest = self.values[0] or 1.0

        def rotate(part: slice) -> Array:
            self.vectors[part] = basis[part] @ leading
            residuals[part] = (products[part] @ leading - self.vectors[part] * self.values) / largest
            for table in (basis, products):
                table[part, :n_kept] = table[part] @ rotation[:, :n_kept]
            return np.asarray(np.square(residuals[part]).sum(axis=0))

        norms = np.sqrt(threads.added(rotate, self._parts))
        if n_kept:
            self._projected = np.diag(-values[:n_kept])
        limits = self._tolerance * self.values / largest + 200.0 * EPSILON
        is_done = bool((norms <= limits)[: self._n_wanted].all())
        self.is_done, self.block = yield from agreed((is_done, self._orthonormal(residuals)))

    def _orthonormal(self, block: Array) -> Array:
        """Make a block orthonormal, and orthogonal to the basis. Random directions replace those that it lacks."""
        while not self._improve(block):
            pass
        return block

    def _improve(self, block: Array) -> bool:
        """Take one step of `_orthonormal`; return whether it has lost no digits."""
        basis = self._basis[:, : len(self._projected)]
        along = threads.added(lambda part: basis[part].T @ block[part], self._parts)

        def project(part: slice) -> Array:
            block[part] -= basis[part] @ along
            return np.asarray(block[part].T @ block[part])

        inner = threads.added(project, self._parts)
        norms = np.sqrt(inner.diagonal() + np.square(along).sum(axis=0)) + 1e-100
        values, rotation = np.linalg.eigh(inner / norms / norms[:, None])
        is_lost = values < 1e-13
        factor = rotation / norms[:, None] / np.sqrt(np.where(is_lost, 1.0, values))
        threads.each(lambda part: np.copyto(block[part], block[part] @ factor), self._parts)
        block[:, is_lost] = self._rng.random((len(block), int(is_lost.sum()))) - 0.5
        return bool(values[0] > 0.25)
