"""`Ridge` and `LinearRegression` with scikit-learn's parameters, loss and attributes.

Parameters of scikit-learn that only choose a solver, or how it works, are accepted and not used.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any, Self, TypeVar

import numpy as np
import sklearn.linear_model
from numpy.typing import ArrayLike, NDArray
from sklearn.base import RegressorMixin

from goco_mpi.core.objectives import LeastSquares
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.linear_model import TOLERANCE, LinearModel, check_positive, checked_weights, with_attributes
from goco_mpi.estimators.training_rows import Rows, fit_sums

if TYPE_CHECKING:
    pass

Array = NDArray[np.float64]

T = TypeVar("T")


class _LinearRegressor(RegressorMixin, LinearModel):  # type: ignore[misc]
    """A linear model whose outputs are numbers."""

    positive: bool

    def fit(self, X: Any, y: Any = None, sample_weight: ArrayLike | None = None) -> Self:  # noqa: N803
        """Fit the model. Collective: every rank calls it.

        Parameters
        ----------
        X : array_like or path
            Features, or a file or shard store with all data, in any format of ``data.source``.
        y : array_like or str
            Targets, or for a file the name of their column, as ``data.target``.
        sample_weight : array_like, optional

        Raises
        ------
        ArgumentError
            If the data are not alike on all ranks, or a parameter is invalid.
        """
        self._check_parameters()
        penalty = self._penalty()
        if self.positive:
            raise ArgumentError("positive = True is not supported. Leave it out.")
        sums = fit_sums()
        if isinstance(X, str | Path):
            found = self._read(sums, X, y, sample_weight)
            if found.words is not None:
                raise ArgumentError(f"y must be a column of numbers. Got words, such as {str(found.words[0])!r}.")
            pieces, dtype = found.pieces, next(iter(found.pieces.values())).features.dtype
        else:

            def check() -> tuple[Any, Array, Array]:
                features, targets = self._training_data(X, y, y_numeric=True)
                return features, targets.astype(np.float64), checked_weights(sample_weight, len(targets))

            features, targets, weights = self._checked(sums, check)
            pieces, dtype = self._pieces(sums, Rows(features, targets, weights)), features.dtype
        solution = self._solve(sums, pieces, LeastSquares.name, None, penalty)
        self.coef_ = solution.coefficients[0].astype(dtype)
        self.intercept_ = float(solution.intercepts[0]) if self.fit_intercept else 0.0
        self.n_iter_ = solution.n_rounds
        return self

    def _penalty(self) -> float:
        """Return the strength of the L2 penalty."""
        return 0.0

    def predict(self, X: Any) -> Array:  # noqa: N803
        """Return the output for each sample."""
        return self._outputs(X)


class Ridge(_LinearRegressor):
    """Linear regression with an L2 penalty, as `sklearn.linear_model.Ridge`, on all ranks.

    Parameters
    ----------
    alpha : float
        Strength of the penalty. The intercept is not penalised.
    fit_intercept, tol, max_iter, random_state, distributed
        As for `LogisticRegression`.
    positive : bool
        Must be False.
    solver, copy_X
        Not used. The features are never changed.

    Attributes
    ----------
    coef_ : ndarray of shape (n_features,)
    intercept_ : float
    n_iter_ : int
    n_features_in_ : int
    feature_names_in_ : ndarray of str
        Only if the features were a table with names.

    Examples
    --------
    >>> Ridge(alpha=1.0).fit([[0.0], [1.0], [2.0]], [0.0, 2.0, 4.0]).coef_.round(6)
    array([1.333333])
    """

    def __init__(
        self,
        alpha: float = 1.0,
        *,
        fit_intercept: bool = True,
        tol: float = TOLERANCE,
        max_iter: int | None = None,
        random_state: int | None = None,
        distributed: bool = False,
        positive: bool = False,
        solver: str | None = None,
        copy_X: bool = True,  # noqa: N803
    ) -> None:
        self.alpha = alpha
        self.fit_intercept = fit_intercept
        self.tol = tol
        self.max_iter = max_iter
        self.random_state = random_state
        self.distributed = distributed
        self.positive = positive
        self.solver = solver
        self.copy_X = copy_X

    def _penalty(self) -> float:
        if self.alpha != 0:
            check_positive("alpha", self.alpha)
        return float(self.alpha)

    def to_sklearn(self) -> sklearn.linear_model.Ridge:
        """Return a fitted model of scikit-learn's own class, for tools that need it."""
        return with_attributes(sklearn.linear_model.Ridge(self.alpha, fit_intercept=self.fit_intercept), self)


class LinearRegression(_LinearRegressor):
    """Linear regression by least squares, as `sklearn.linear_model.LinearRegression`, on all ranks.

    Parameters
    ----------
    fit_intercept, tol, max_iter, random_state, distributed
        As for `LogisticRegression`.
    positive : bool
        Must be False.
    copy_X, n_jobs
        Not used. The features are never changed.

    Attributes
    ----------
    coef_ : ndarray of shape (n_features,)
        If many are equally good: the smallest ones.
    intercept_ : float
    n_iter_ : int
    n_features_in_ : int
    feature_names_in_ : ndarray of str
        Only if the features were a table with names.

    Examples
    --------
    >>> LinearRegression().fit([[0.0], [1.0], [2.0]], [1.0, 3.0, 5.0]).predict([[3.0]]).round(6)
    array([7.])
    """

    def __init__(
        self,
        *,
        fit_intercept: bool = True,
        tol: float = TOLERANCE,
        max_iter: int | None = None,
        random_state: int | None = None,
        distributed: bool = False,
        positive: bool = False,
        copy_X: bool = True,  # noqa: N803
        n_jobs: int | None = None,
    ) -> None:
        self.fit_intercept = fit_intercept
        self.tol = tol
        self.max_iter = max_iter
        self.random_state = random_state
        self.distributed = distributed
        self.positive = positive
        self.copy_X = copy_X
        self.n_jobs = n_jobs

    def to_sklearn(self) -> sklearn.linear_model.LinearRegression:
        """Return a fitted model of scikit-learn's own class, for tools that need it."""
        return with_attributes(sklearn.linear_model.LinearRegression(fit_intercept=self.fit_intercept), self)
