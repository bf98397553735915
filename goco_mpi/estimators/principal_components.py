"""`PCA` with the attributes of scikit-learn's, from two sums over all rows."""

from __future__ import annotations

from numbers import Integral
from typing import Any, Self

import numpy as np
from numpy.typing import NDArray
from sklearn.base import BaseEstimator, ClassNamePrefixFeaturesOutMixin, TransformerMixin
from sklearn.utils.validation import check_is_fitted, validate_data

from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.training_rows import Rows, fit_sums, pieces_of_parts, pieces_of_same

Array = NDArray[np.float64]


class PCA(ClassNamePrefixFeaturesOutMixin, TransformerMixin, BaseEstimator):  # type: ignore[misc]
    """Principal component analysis, as `sklearn.decomposition.PCA`, on all ranks.

    Each rank computes the covariance of its rows, so that there may be any number of rows, but not more than a few
    thousand features.

    Parameters
    ----------
    n_components : int, float or None
        Default: as many as the data have. A number below 1 is the part of the variance that they explain.
    whiten : bool
        Whether to scale the components to a variance of 1.
    distributed : bool
        Whether each rank calls `fit` with rows of its own. By default all ranks must have the same rows.
    copy, svd_solver, tol, random_state
        Not used; accepted so that the import is all that changes in a program.

    Attributes
    ----------
    components_ : ndarray of shape (n_components, n_features)
    explained_variance_, explained_variance_ratio_, singular_values_ : ndarray of shape (n_components,)
    mean_ : ndarray of shape (n_features,)
    n_components_, n_samples_, n_features_in_ : int
    feature_names_in_ : ndarray of str
        Only if the features were a table with names.

    Examples
    --------
    >>> PCA(n_components=1).fit([[0.0, 0.0], [1.0, 2.0], [2.0, 4.0]]).components_.round(3)
    array([[0.447, 0.894]])
    """

    components_: Array
    explained_variance_: Array
    mean_: Array
    n_components_: int

    def __init__(
        self,
        n_components: float | None = None,
        *,
        whiten: bool = False,
        distributed: bool = False,
        copy: bool = True,
        svd_solver: str = "auto",
        tol: float = 0.0,
        random_state: int | None = None,
    ) -> None:
        self.copy = copy
        self.svd_solver = svd_solver
        self.tol = tol
        self.random_state = random_state
        self.n_components = n_components
        self.whiten = whiten
        self.distributed = distributed

    def __sklearn_tags__(self) -> Any:
        tags = super().__sklearn_tags__()
        tags.transformer_tags.preserves_dtype = ["float64", "float32"]
        return tags

    def fit(self, X: Any, y: Any = None) -> Self:  # noqa: N803
        """Find the components. Collective: every rank calls it.

        Raises
        ------
        ArgumentError
            If the data are not alike on all ranks, or a parameter is invalid.
        """
        sums = fit_sums()

        def check() -> Any:
            n_needed = 1 if self.distributed else 2
            return validate_data(self, X, dtype=[np.float64, np.float32], ensure_min_samples=n_needed)

        features = sums.agreed(check) if self.distributed else check()
        rows = Rows(features, np.empty(0), np.ones(len(features)))
        pieces = pieces_of_parts(sums, rows, None) if self.distributed else pieces_of_same(sums, rows, None)

        def columns(piece: int) -> Array:
            rows = pieces[piece]
            return np.append(rows.features.sum(axis=0, dtype=np.float64), rows.n_rows)

        total = sums(columns)
        n_samples = int(total[-1])
        mean = total[:-1] / n_samples

        def products(piece: int) -> Array:
            centred = pieces[piece].features - mean
            return np.asarray(centred.T @ centred)

        covariance = sums(products) / (n_samples - 1)
        most = min(n_samples, len(mean))
        n_components = most if self.n_components is None else self.n_components
        values, vectors = np.linalg.eigh(covariance)
        values = np.maximum(values[::-1], 0.0)
        if isinstance(n_components, float) and 0.0 < n_components < 1.0:
            n_components = int(np.searchsorted(np.cumsum(values) / values.sum(), n_components)) + 1
        if not (isinstance(n_components, Integral) and 1 <= n_components <= most):
            raise ArgumentError(
                f"n_components must be a whole number from 1 to {most}, or above 0 and below 1. Got {n_components!r}."
            )
        components = vectors.T[::-1][:n_components]
        largest = components[np.arange(n_components), np.abs(components).argmax(axis=1)]
        self.components_ = (components * np.sign(largest)[:, None]).astype(features.dtype)
        self.explained_variance_ = values[:n_components].astype(features.dtype)
        self.explained_variance_ratio_ = (values[:n_components] / max(values.sum(), np.finfo(float).tiny)).astype(
            features.dtype
        )
        self.singular_values_ = np.sqrt(values[:n_components] * (n_samples - 1)).astype(features.dtype)
        self.mean_ = mean.astype(features.dtype)
        self.n_components_, self.n_samples_ = int(n_components), n_samples
        return self

    def transform(self, X: Any) -> Array:  # noqa: N803
        """Return the samples in terms of the components, shape (n_samples, n_components)."""
        check_is_fitted(self)
        features = validate_data(self, X, dtype=[np.float64, np.float32], reset=False)
        result = (features - self.mean_) @ self.components_.T
        if self.whiten:
            result /= np.sqrt(np.maximum(self.explained_variance_, np.finfo(features.dtype).eps))
        return np.asarray(result)

    def inverse_transform(self, X: Any) -> Array:  # noqa: N803
        """Return samples from their components, shape (n_samples, n_features)."""
        check_is_fitted(self)
        scores = np.asarray(X)
        if self.whiten:
            scores = scores * np.sqrt(np.maximum(self.explained_variance_, np.finfo(scores.dtype).eps))
        return np.asarray(scores @ self.components_ + self.mean_)

    @property
    def _n_features_out(self) -> int:
        return self.n_components_
