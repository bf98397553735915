"""`PCA` with the parameters and attributes of scikit-learn's, from sums over all rows."""

import warnings
from dataclasses import KW_ONLY, dataclass
from numbers import Integral, Real
from typing import Any, Self

import numpy as np
import scipy.sparse as sp
import sklearn.decomposition
from sklearn.exceptions import ConvergenceWarning
from sklearn.utils import check_array
from sklearn.utils.validation import check_is_fitted

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.checks import check_positive
from goco_mpi.estimators.comm_parameter import WithComm
from goco_mpi.estimators.fit_input import FitInput, fit_input, new_features
from goco_mpi.estimators.row_covariance import RowCovariance, covariance_of
from goco_mpi.linear.objectives.gram import row_norms
from goco_mpi.linear.objectives.matrix import Matrix
from goco_mpi.pieces.sums import Computation, Sums, agreed

TOLERANCE = 1e-9
EQUAL_ENTRIES = 1e-9
"""Relative difference up to which entries of a component are equally large. The first largest one is positive."""
FIRST_COMPONENTS = 16
"""Components with which the search for a part of the variance begins."""


@dataclass(eq=False, repr=False)
class PCA(WithComm, sklearn.decomposition.PCA):  # type: ignore[misc]
    """Principal components of dense or sparse rows on all ranks, with the attributes of `sklearn.decomposition.PCA`.

    Few components of more than 1,024 features are found by iteration, without the whole covariance.

    Parameters
    ----------
    n_components : int, float, 'mle' or None
        Default: as many as the data have. A number below 1 is the part of the variance that they explain.
    whiten : bool
        Whether to scale the components to a variance of 1.
    distributed : bool or 'scaled_per_rank'
        Whether each rank calls `fit` with rows of its own, or with none. By default all must have the same rows.
    comm : MPI.Intracomm, optional
        The ranks that fit this model together. Default: all ranks of the job. ``MPI.COMM_SELF``: this rank alone.
    tol : float
        The relative residual at which the iteration ends. 0 means 1e-9.
    n_oversamples : int
        Further directions in the iteration. More make it need fewer sums.
    svd_solver : str
        With ``'arpack'``, or ``'auto'`` and sparse rows, the default is one component fewer, as in scikit-learn.
    copy, iterated_power, power_iteration_normalizer, random_state
        Not used: the result is the one that scikit-learn's randomized solver approximates.

    Examples
    --------
    >>> PCA(n_components=1).fit([[0.0, 0.0], [1.0, 2.0], [2.0, 4.0]]).components_.round(3)
    array([[0.447, 0.894]])
    """

    n_components: float | str | None = None
    _: KW_ONLY
    whiten: bool = False
    distributed: bool | str = False
    comm: Any = None
    copy: bool = True
    svd_solver: str = "auto"
    tol: float = 0.0
    iterated_power: int | str = "auto"
    n_oversamples: int = 10
    power_iteration_normalizer: str = "auto"
    random_state: int | None = None

    def __sklearn_tags__(self) -> Any:
        tags = super().__sklearn_tags__()
        tags.input_tags.sparse, tags.array_api_support = True, False
        return tags

    def __setstate__(self, state: dict[str, Any]) -> None:
        super().__setstate__(state)
        if "components_" in state and "noise_variance_" not in state:  # a pickle of version 0.1.0
            values, part = self.explained_variance_, self.explained_variance_ratio_.sum()
            self._set_noise(values.sum() * (1.0 / part - 1.0) if part else 0.0)

    def fit(self, X: Any, y: Any = None) -> Self:  # noqa: N803
        """Find the components. Collective: every rank calls it.

        ``X`` may be a file, as for `LogisticRegression.fit`. If ``y`` names a column, it is left out.

        Raises
        ------
        ValueError
            If the data are not alike on all ranks, or a parameter is invalid.
        """
        check_positive("tol", self.tol, or_zero=True)
        check_positive("n_oversamples", self.n_oversamples)
        data = fit_input(self, X, y, None, "none")
        computation = Computation("PCA", lambda: self._components(data, sp.issparse(data.first.features)))
        attributes, unexplained, warning = data.ranks.run(computation)
        self.__dict__.update(attributes)
        self._set_noise(unexplained)
        if warning is not None:
            warnings.warn(warning, ConvergenceWarning, stacklevel=2)
        return self

    def _components(self, data: FitInput, is_sparse: bool) -> Sums[tuple[dict[str, Any], float, str | None]]:
        """Return the attributes of the model, the variance that it does not explain, and a doubt about it."""
        covariance, dtype = (yield from covariance_of(data)), data.dtype
        n, values, rows = yield from self._decompose(covariance, is_sparse)
        rest = values[n:].sum() if len(values) == covariance.n_features else covariance.trace - values[:n].sum()
        values, rows = values[:n], rows[:n]
        is_largest = np.abs(rows) >= (1.0 - EQUAL_ENTRIES) * np.abs(rows).max(axis=1, keepdims=True)
        signs = np.sign(rows[np.arange(n), is_largest.argmax(axis=1)])
        attributes = {
            "n_components_": n,
            "n_samples_": covariance.n_rows,
            "components_": np.ascontiguousarray(rows * signs[:, None], dtype),
            "explained_variance_": values.astype(dtype),
            "explained_variance_ratio_": (values / (covariance.trace or 1.0)).astype(dtype),
            "singular_values_": np.sqrt(values * (covariance.n_rows - 1)).astype(dtype),
            "mean_": covariance.means.astype(dtype),
        }
        return attributes, rest, covariance.warning

    def _set_noise(self, unexplained: float) -> None:
        n_others = min(self.n_samples_, len(self.mean_)) - self.n_components_
        self.noise_variance_ = self.mean_.dtype.type(max(unexplained, 0.0) / n_others if n_others else 0.0)

    def _decompose(self, covariance: RowCovariance, is_sparse: bool) -> Sums[tuple[int, Array, Array]]:
        """Return the number of components, and at least as many eigenvalues and vectors."""

        def largest(n: int) -> Sums[tuple[Array, Array]]:
            return covariance.eigenvectors(min(max(n, 1), most), int(self.n_oversamples), self.tol or TOLERANCE)

        most = min(covariance.n_rows, covariance.n_features)
        wanted: Any = self.n_components
        if wanted is None:
            wanted = max(most - (self.svd_solver == "arpack" or (is_sparse and self.svd_solver == "auto")), 1)
        if isinstance(wanted, Integral) and 0 <= int(wanted) <= most:
            return int(wanted), *(yield from largest(int(wanted)))
        if isinstance(wanted, Real) and 0.0 < float(wanted) < 1.0:
            needed, n_next = float(wanted) * covariance.trace, FIRST_COMPONENTS
            while n_next:
                values, rows = yield from largest(n_next)
                is_short = values.sum() <= needed and len(values) < most and values[-1] > 0.0
                n_next = yield from agreed(
                    2 * len(values) + int((needed - values.sum()) / values[-1]) if is_short else 0
                )
            return min(int(np.searchsorted(values.cumsum(), needed, "right")) + 1, len(values), most), values, rows
        if wanted == "mle" and most == covariance.n_features:
            from sklearn.decomposition._pca import _infer_dimension

            values, rows = yield from largest(most)
            return int(_infer_dimension(values, covariance.n_rows)), values, rows
        raise ArgumentError(
            f"n_components must be a whole number from 0 to {most}, a part above 0 and below 1, or with as many rows "
            f"as features 'mle'. Got {wanted!r}."
        )

    def fit_transform(self, X: Any, y: Any = None) -> Array:  # noqa: N803
        """Call `fit` and `transform`."""
        return self.fit(X, y).transform(X)

    def transform(self, X: Any) -> Array:  # noqa: N803
        """Return the samples in terms of the components, shape (n_samples, n_components)."""
        features = new_features(self, X)
        scores = self._project(features, self.components_.T / self._divisors())
        return scores.astype(np.result_type(features.dtype, self.components_.dtype), copy=False)

    def inverse_transform(self, X: Any) -> Array:  # noqa: N803
        """Return samples from their components, shape (n_samples, n_features)."""
        check_is_fitted(self)
        scores = check_array(X, ensure_2d=False, allow_nd=True, ensure_min_samples=0, ensure_min_features=0)
        return np.asarray((scores * self._divisors()) @ self.components_ + self.mean_)

    def score_samples(self, X: Any) -> Array:  # noqa: N803
        """Return the log-likelihood of each sample under ``get_covariance()``, which is not computed."""
        features, noise = new_features(self, X), float(self.noise_variance_)
        values, mean = self.explained_variance_.astype(np.float64), self.mean_.astype(np.float64)
        variances = noise + np.maximum(values - noise, 0.0) * (values if self.whiten else 1.0)
        squares, n_others = self._project(features, self.components_.T) ** 2, len(mean) - len(values)
        if not variances.all() or (n_others and not noise):
            return np.full(len(squares), -np.inf)
        total = squares @ (1.0 / variances) + np.log(variances).sum() + len(mean) * np.log(2.0 * np.pi)
        if n_others:
            if sp.issparse(features):
                norms = features.astype(np.float64).power(2) @ np.ones(len(mean)) - features @ (2 * mean) + mean @ mean
            else:
                norms = row_norms(Matrix(features, shift=mean), np.ones(len(mean)))
            total += np.maximum(norms - squares.sum(axis=1), 0.0) / noise + n_others * np.log(noise)
        return np.asarray(-0.5 * total, np.result_type(features.dtype, self.components_.dtype))

    def _project(self, features: Any, table: Array) -> Array:
        table, mean = table.astype(np.float64), self.mean_.astype(np.float64)
        if not sp.issparse(features):
            return Matrix(features, shift=mean).times(table)
        matrix = Matrix(features, intercept=True)
        return matrix.times(np.vstack([table, -mean @ table])[matrix.columns])

    def _divisors(self) -> Array:
        """Return the deviations for whitening. Their lower limit falls with the size of the data."""
        deviations: Array = self.singular_values_ / (self.n_samples_ - 1) ** 0.5
        if not (self.whiten and deviations.any()):
            return np.ones_like(deviations)
        return np.asarray(np.maximum(deviations, np.finfo(deviations.dtype).eps * min(deviations[0], 1)))
