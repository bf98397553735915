"""The covariance of fitted coefficients, and the combinations of them that the data do not determine.

A contrast has an estimate if it is orthogonal to the stored null space. So any base can be chosen afterwards, and one
test covers nested columns, constants and empty categories.
"""

from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.preparation import Preparation

ROUNDING = 1e-6
"""Part of its `Covariance.sizes` by which a coefficient may move along the null space and still have an estimate."""
LEVEL = 0.95


@dataclass(frozen=True, eq=False)
class Covariance:
    """The covariance of some linear combinations of the parameters.

    Attributes
    ----------
    root : ndarray of shape (n, rank)
        The covariance is its product with its transpose.
    null : ndarray of shape (n, n_null)
        The changes that no output of a row shows. A combination that one of them moves has no estimate.
    sizes : ndarray of shape (n,)
        The scale of the rounding errors in each row of ``null``.
    kind : {'classical', 'robust'}
    n_observations : float
        The rows with a weight, or their counts.
    degrees : float
        The degrees of freedom of the dispersion; infinite if the errors have no estimated one.
    dispersion : float or None
        Pearson's estimate, for counts whose errors assume that it is 1.
    category_sizes : ndarray or None
        Those of the `Preparation` of a stored one.
    """

    root: Array
    null: Array
    sizes: Array
    kind: str
    n_observations: float
    degrees: float
    dispersion: float | None = None
    category_sizes: Array | None = None

    def mapped(self, matrix: Array) -> Covariance:
        """Return that of the product of a matrix with the combinations."""
        return replace(self, root=matrix @ self.root, null=matrix @ self.null, sizes=np.abs(matrix) @ self.sizes)

    def errors(self) -> Array:
        """Return the standard errors; NaN without an estimate."""
        has_estimate = np.linalg.norm(self.null, axis=1) <= ROUNDING * self.sizes
        return np.where(has_estimate, np.linalg.norm(self.root, axis=1), np.nan)

    def quantile(self) -> float:
        """Return the standard errors between a coefficient and the ends of its interval."""
        from scipy import special

        level = 0.5 + 0.5 * LEVEL
        return float(special.stdtrit(self.degrees, level) if np.isfinite(self.degrees) else special.ndtri(level))

    def stored_in(self, prepared: Preparation, intercept: bool) -> Preparation:
        """Return a preparation with the covariance of its `Preparation.final_table`, given that of the parameters."""
        # The other steps of that table change no combination that has an estimate.
        fields = vars(self.mapped(prepared.in_units(np.eye(len(self.sizes)), intercept)))
        arrays = {name: np.asarray(value) for name, value in fields.items() if value is not None}
        layout = [(name, array.dtype, array.shape) for name, array in arrays.items()]
        return replace(prepared, covariance=np.array(tuple(arrays.values()), layout))

    @staticmethod
    def stored(prepared: Preparation) -> Covariance | None:
        """Return the covariance of `stored_in`, if there is one."""
        if (stored := prepared.covariance) is None:
            return None
        fields: dict[str, Any] = {name: stored[name] for name in stored.dtype.names or ()}
        fields = {name: array.copy() if array.ndim else array.item() for name, array in fields.items()}
        return Covariance(**fields, category_sizes=prepared.category_sizes)
