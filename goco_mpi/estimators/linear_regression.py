"""Least squares with scikit-learn's parameters and attributes: `LinearRegression`, `Ridge`, `Lasso`, `ElasticNet`."""

import warnings
from dataclasses import KW_ONLY, dataclass, field
from typing import Any, ClassVar, Self

import numpy as np
import scipy.sparse as sp
from numpy.typing import ArrayLike
from sklearn.base import MultiOutputMixin, RegressorMixin
from sklearn.metrics import r2_score
from sklearn.utils.metadata_routing import UNUSED

from goco_mpi.compute import vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.checks import checked_ratio, checked_strength, checked_targets, finite_numbers
from goco_mpi.estimators.fit_input import FitInput, fit_input
from goco_mpi.estimators.linear_model import TOLERANCE, LinearModel
from goco_mpi.estimators.linear_solver import TargetFit
from goco_mpi.estimators.row_offsets import RowOffsets
from goco_mpi.linear.objectives import LeastSquares, LinearLoss


class LinearRegressor(RegressorMixin, LinearModel):  # type: ignore[misc]
    """A linear model whose outputs are numbers."""

    _keeps_one_column: ClassVar[bool] = False
    """Whether a target of shape (n, 1) gives predictions of that shape."""
    _has_float_intercept: ClassVar[bool] = False
    """Whether a single intercept is a ``float`` for float32 features, too."""

    def _take_params(self, table: Array, dtype: Any, target_ndim: int) -> None:
        super()._take_params(table, dtype, target_ndim)
        if len(self.coef_) == 1 and not (target_ndim == 2 and self._keeps_one_column):
            self.coef_ = self.coef_[0]
        if not self.fit_intercept:
            self.intercept_ = 0.0
        elif target_ndim == 1:
            self.intercept_ = table[-1, 0] if self._has_float_intercept else self.intercept_[0]

    def predict(self, X: Any, *, offset: Any = None, exposure: Any = None) -> Array:  # noqa: N803
        """Return the prediction for each sample. A model needs ``offset`` and ``exposure`` if its fit had them."""
        return self._outputs(X, offset, exposure)

    def score(
        self,
        X: Any,  # noqa: N803
        y: Any,
        sample_weight: ArrayLike | None = None,
        *,
        offset: Any = None,
        exposure: Any = None,
    ) -> float:
        """Return R2. With offsets, its baseline is a constant plus the offset."""
        if offset is None and exposure is None and not hasattr(self, "offsets_"):
            return float(super().score(X, y, sample_weight))
        outputs, offsets = self._outputs_and_offsets(X, offset, exposure)
        targets = finite_numbers(checked_targets(y, len(outputs), several=True))
        known = 0.0 if offsets is None else offsets
        return float(r2_score(*((own.T - known).T for own in (targets, outputs)), sample_weight=sample_weight))


def total_weight(data: FitInput) -> float:
    """Return the sum of all weights. It turns a penalty on the mean loss into one on the sum of the losses."""
    return float(data.total("weight", lambda rows, _: vectors.total(np.sum, rows.weights))[0])


@dataclass(eq=False, repr=False, kw_only=True)
class _LeastSquares(MultiOutputMixin, LinearRegressor):  # type: ignore[misc]
    positive: bool = False
    copy_X: bool = True  # noqa: N815

    def _input(
        self, features: Any, targets: Any, weights: ArrayLike | None, offsets: RowOffsets
    ) -> tuple[FitInput, int]:
        """Return the rows and the number of targets."""
        self._check_parameters()
        data = fit_input(self, features, targets, weights, "numbers", offsets=offsets)
        return data, int(np.prod(data.first.targets.shape[1:]))

    def _loss(self, **fields: Any) -> LinearLoss:
        return LinearLoss(LeastSquares.name, positive=bool(self.positive), **fields)


def _per_target(fits: list[TargetFit], name: str) -> Any:
    values = [getattr(fit, name) for fit in fits]
    return values[0] if len(values) == 1 else np.array(values)


@dataclass(eq=False, repr=False, kw_only=True)
class LinearRegression(_LeastSquares):
    """Least squares, as `sklearn.linear_model.LinearRegression`, on all ranks. See also `LinearModel`.

    Parameters
    ----------
    positive : bool
        Whether the coefficients must be at least 0.
    copy_X, n_jobs
        Not used. The features are never changed.

    Attributes
    ----------
    coef_ : ndarray of shape (n_features,) or (n_targets, n_features)
        If many are equally good: the smallest ones.
    rank_, singular_
        The rank and the singular values of up to 2,047 dense features. The rank does not depend on their units.

    Examples
    --------
    >>> LinearRegression().fit([[0.0], [1.0], [2.0]], [1.0, 3.0, 5.0]).predict([[3.0]]).round(6)
    array([7.])
    """

    max_iter: int | None = None
    n_jobs: int | None = None

    _counterpart = "LinearRegression"
    _keeps_one_column = _has_float_intercept = True

    def fit(
        self,
        X: Any,  # noqa: N803
        y: Any = None,
        sample_weight: ArrayLike | None = None,
        *,
        offset: Any = None,
        exposure: Any = None,
    ) -> Self:
        """Fit one target or several, with the arguments of `LogisticRegression.fit`."""
        data, n_targets = self._input(X, y, sample_weight, RowOffsets(offset, exposure))
        is_dense = not sp.issparse(data.first.features)
        fits = self._fit(data, [self._loss()] * n_targets, with_singular_values=is_dense)
        self.n_iter_ = _per_target(fits, "n_rounds")
        for name in ("rank_", "singular_"):
            self.__dict__.pop(name, None)
        if (values := fits[0].singular_values) is not None:
            self.rank_, self.singular_ = int(np.count_nonzero(values)), values.astype(data.dtype)
            if self.tol > TOLERANCE and (values[: self.rank_] < self.tol * values[0]).any():
                warnings.warn(
                    f"tol = {self.tol:g} only ends the fit. Unlike in scikit-learn, it cuts off no small singular "
                    "values. Use Ridge to damp them.",
                    stacklevel=2,
                )
        return self


@dataclass(eq=False, repr=False)
class Ridge(_LeastSquares):
    """Least squares with an L2 penalty, as `sklearn.linear_model.Ridge`, on all ranks. See also `LinearModel`.

    Parameters
    ----------
    alpha : float or array_like of shape (n_targets,)
        Strength of the penalty. The intercept is not penalised.
    positive : bool
        Whether the coefficients must be at least 0.
    solver : str or None
        See `LinearModel`. ``solver_`` is ``'goco'`` or ``'lbfgs'``.
    copy_X
        Not used.

    Examples
    --------
    >>> Ridge(alpha=1.0).fit([[0.0], [1.0], [2.0]], [0.0, 2.0, 4.0]).coef_.round(6)
    array([1.333333])
    """

    alpha: ArrayLike = 1.0
    _: KW_ONLY
    max_iter: int | None = None

    _counterpart = "Ridge"
    _has_float_intercept = True

    def fit(
        self,
        X: Any,  # noqa: N803
        y: Any = None,
        sample_weight: ArrayLike | None = None,
        *,
        offset: Any = None,
        exposure: Any = None,
    ) -> Self:
        """Fit one target or several, with the arguments of `LogisticRegression.fit`."""
        losses = [self._loss(l2=checked_strength(alpha)) for alpha in np.ravel(self.alpha).tolist()]
        data, n_targets = self._input(X, y, sample_weight, RowOffsets(offset, exposure))
        if len(losses) not in (1, n_targets):
            raise ArgumentError(f"alpha must be one number, or one for each of {n_targets} targets. Got {len(losses)}.")
        self.n_iter_ = _per_target(self._fit(data, losses * (n_targets // len(losses))), "n_rounds")
        self.solver_ = "goco" if self.solver == "goco" else "lbfgs"
        return self


@dataclass(eq=False, repr=False)
class ElasticNet(_LeastSquares):
    """Least squares with L1 and L2 penalties, as `sklearn.linear_model.ElasticNet`. See also `LinearModel`.

    Parameters
    ----------
    alpha : float
        Strength of both penalties together, beside half the mean squared error.
    l1_ratio : float
        The part of the L1 penalty, which makes coefficients exactly 0.
    positive : bool
        Whether the coefficients must be at least 0.
    precompute, selection, copy_X
        Not used.

    Attributes
    ----------
    dual_gap_ : float or ndarray of shape (n_targets,)
        The solver's estimate of the remaining error. It is no bound.
    """

    alpha: float = 1.0
    _: KW_ONLY
    l1_ratio: float = 0.5
    precompute: Any = False
    selection: str = "cyclic"

    _counterpart = "ElasticNet"
    __metadata_request__fit = {"check_input": UNUSED}  # noqa: RUF012

    def fit(
        self,
        X: Any,  # noqa: N803
        y: Any = None,
        sample_weight: ArrayLike | None = None,
        check_input: bool = True,
        *,
        offset: Any = None,
        exposure: Any = None,
    ) -> Self:
        """Fit one target or several, with the arguments of `LogisticRegression.fit`. The input is always checked."""
        alpha, ratio = checked_strength(self.alpha), checked_ratio(self.l1_ratio)
        data, n_targets = self._input(X, y, sample_weight, RowOffsets(offset, exposure))
        weight = total_weight(data)
        loss = self._loss(l2=weight * alpha * (1.0 - ratio), l1=weight * alpha * ratio)
        fits = self._fit(data, [loss] * n_targets)
        self.n_iter_ = np.asarray(_per_target(fits, "n_rounds")).tolist()
        self.dual_gap_ = _per_target(fits, "gap") / weight
        return self

    @property
    def sparse_coef_(self) -> Any:
        """The coefficients as a CSR matrix with one row per target."""
        return sp.csr_matrix(np.atleast_2d(self.coef_))


@dataclass(eq=False, repr=False)
class Lasso(ElasticNet):
    """Least squares with an L1 penalty, as `sklearn.linear_model.Lasso`: `ElasticNet` with ``l1_ratio = 1``.

    Examples
    --------
    >>> Lasso(alpha=0.5).fit([[-1.0, 0.1], [1.0, 0.2]], [0.0, 4.0]).coef_.round(6).tolist()
    [1.5, 0.0]
    """

    l1_ratio: float = field(default=1.0, init=False)

    _counterpart = "Lasso"
