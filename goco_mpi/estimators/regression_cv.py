"""The regressions that choose their penalty: `RidgeCV`, `LassoCV`, `ElasticNetCV`, and those with a link."""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from numbers import Integral
from typing import Any, Self

import numpy as np
from numpy.typing import ArrayLike

from goco_mpi.core.objectives import LeastSquares, LinearLoss
from goco_mpi.core.paths.plan import PathPlan, PathScores
from goco_mpi.core.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.checks import check_positive
from goco_mpi.estimators.fit_input import FitInput, fit_input
from goco_mpi.estimators.generalized_linear import GammaRegressor, PoissonRegressor, TweedieRegressor
from goco_mpi.estimators.linear_regression import LinearRegressor, total_weight
from goco_mpi.estimators.penalty_choice import PenaltyChoice, checked_criterion, checked_values, falling
from goco_mpi.estimators.row_offsets import RowOffsets

CRITERIA = {"r2": "r2", "neg_mean_squared_error": "loss", None: "r2"}


class _RegressionChoice(PenaltyChoice, LinearRegressor):
    """A regression of one target. A subclass has the ``_penalised_loss`` of `PoissonRegressor` or of its own."""

    alpha_: float

    def fit(
        self,
        X: Any,  # noqa: N803
        y: Any = None,
        sample_weight: ArrayLike | None = None,
        *,
        offset: Any = None,
        exposure: Any = None,
        groups: ArrayLike | None = None,
    ) -> Self:
        """Choose ``alpha`` and fit the model, with the arguments of `LogisticRegressionCV.fit`."""
        self._check_parameters()
        with self._splitting(X, y, groups):
            check_range = getattr(self, "_check_range", None)
            data = fit_input(self, X, y, sample_weight, "number", check_range, RowOffsets(offset, exposure))
            self.n_iter_ = self._fit(data, [self._penalised_loss(1.0)])[0].n_rounds
        return self

    def _loss_parameters(self) -> dict[str, Any]:
        return super()._loss_parameters() | {"alpha": self.alpha_}


@dataclass(eq=False, repr=False)
class RidgeCV(_RegressionChoice):
    """`Ridge` that chooses ``alpha``, as `sklearn.linear_model.RidgeCV` with folds. See also `PenaltyChoice`.

    Unlike there, the default is 5 folds, and not to leave out each row once. There is one target.

    Parameters
    ----------
    alphas : array_like
    scoring : {'r2', 'neg_mean_squared_error'}
        None is R2.

    Attributes
    ----------
    alpha_, best_score_ : float

    Examples
    --------
    >>> from sklearn.datasets import load_diabetes
    >>> RidgeCV([1e-4, 1e-3, 10.0]).fit(*load_diabetes(return_X_y=True)).alpha_
    0.0001
    """

    alphas: Any = (0.1, 1.0, 10.0)
    _: KW_ONLY
    scoring: str | None = None

    _counterpart = "Ridge"
    _has_float_intercept = True

    def _penalised_loss(self, l2: float) -> LinearLoss:
        return LinearLoss(LeastSquares.name, l2)

    def _plan(self, data: FitInput, first: partial[PathPlan]) -> PathPlan:
        strengths, _ = falling(checked_values("alphas", self.alphas))
        criterion = checked_criterion(self.scoring, CRITERIA)
        return first((0.0,), strengths, criterion=criterion, is_per_weight=False, name="alpha")

    def _take_scores(self, plan: PathPlan, scores: PathScores) -> None:
        self.alpha_, score = scores.chosen()[0], float(scores.table("score").mean(axis=0)[scores.best()])
        self.best_score_ = score if plan.criterion == "r2" else 2.0 * score


@dataclass(eq=False, repr=False, kw_only=True)
class _NetChoice(_RegressionChoice):
    """Both penalties beside the mean loss, with the lowest held-out loss."""

    l1_ratio: Any = 0.5
    alphas: Any = 100
    eps: float | None = 1e-3

    def _plan(self, data: FitInput, first: partial[PathPlan]) -> PathPlan:
        ratios, weight = checked_values("l1_ratio", self.l1_ratio, at_most=1.0), total_weight(data)
        if self.eps is not None:
            check_positive("eps", self.eps)
            if self.eps > 1.0:
                raise ArgumentError(f"eps must be at most 1. Got {self.eps!r}.")
        strengths: Array | int = 100 if self.alphas is None else self.alphas
        if isinstance(strengths, Integral):
            check_positive("alphas", strengths)
            strengths = int(strengths)
        else:
            strengths = weight * falling(checked_values("alphas", self.alphas))[0]
        return first(tuple(ratios.tolist()), strengths, self.eps, name="alpha", shown=lambda own: own / weight)

    def _take_scores(self, plan: PathPlan, scores: PathScores) -> None:
        alphas, deviances = plan.shown(scores.strengths), 2.0 * np.moveaxis(scores.table("loss"), 0, -1)
        if not isinstance(plan.strengths, int):
            given = np.sort(checked_values("alphas", self.alphas))[::-1]
            alphas = np.broadcast_to(falling(given)[0], alphas.shape)
            self.alphas_, deviances = given, deviances[:, falling(given)[1]]
        else:
            self.alphas_ = alphas[0] if len(alphas) == 1 else alphas
        self.alpha_, self.l1_ratio_ = float(alphas[scores.best()]), scores.chosen()[1]
        self.deviance_path_ = deviances[0] if len(deviances) == 1 else deviances


@dataclass(eq=False, repr=False, kw_only=True)
class ElasticNetCV(_NetChoice):
    """`ElasticNet` that chooses its penalties, as `sklearn.linear_model.ElasticNetCV`. See also `PenaltyChoice`.

    Parameters
    ----------
    l1_ratio : float or array_like
    alphas : int or array_like
        The values of ``alpha``, or their number. They then begin where all coefficients are 0; for ``l1_ratio = 0``
        they go from 1e4 to 1e-4, divided by the sum of the weights.
    eps : float or None
        The last of these values for an L1 penalty, relative to the first. None: at most 1e-3, and so small that most
        features can take part, whatever their units.
    positive : bool
    precompute, selection, copy_X
        Not used.

    Attributes
    ----------
    alpha_, l1_ratio_, alphas_, mse_path_
        As in scikit-learn.
    """

    positive: bool = False
    precompute: Any = "auto"
    selection: str = "cyclic"
    copy_X: bool = True  # noqa: N815

    _counterpart = "ElasticNet"

    def _penalised_loss(self, l2: float) -> LinearLoss:
        return LinearLoss(LeastSquares.name, l2, positive=bool(self.positive))

    def _take_scores(self, plan: PathPlan, scores: PathScores) -> None:
        super()._take_scores(plan, scores)
        self.mse_path_ = self.__dict__.pop("deviance_path_")

    def _loss_parameters(self) -> dict[str, Any]:
        found = super()._loss_parameters()
        return found | {"l1_ratio": self.l1_ratio_} if "l1_ratio" in found else found


@dataclass(eq=False, repr=False, kw_only=True)
class LassoCV(ElasticNetCV):
    """`Lasso` that chooses ``alpha``, as `sklearn.linear_model.LassoCV`: `ElasticNetCV` with ``l1_ratio = 1``.

    Examples
    --------
    >>> from sklearn.datasets import load_diabetes
    >>> round(LassoCV(alphas=20).fit(*load_diabetes(return_X_y=True)).alpha_, 4)
    0.0031
    """

    l1_ratio: Any = field(default=1.0, init=False)

    _counterpart = "Lasso"


@dataclass(eq=False, repr=False, kw_only=True)
class _LinkedChoice(_NetChoice):
    l1_ratio: Any = 0.0
    alphas: Any = 20
    eps: float | None = None
    alpha: float = field(default=1.0, init=False)


@dataclass(eq=False, repr=False, kw_only=True)
class PoissonRegressorCV(_LinkedChoice, PoissonRegressor):
    """`PoissonRegressor` that chooses its penalties by the held-out deviance. The default is a path of 20 L2 penalties.

    The parameters and attributes are those of `ElasticNetCV`, with ``deviance_path_`` for ``mse_path_``.
    """


@dataclass(eq=False, repr=False, kw_only=True)
class GammaRegressorCV(_LinkedChoice, GammaRegressor):
    """`GammaRegressor` that chooses its penalties, as `PoissonRegressorCV`."""


@dataclass(eq=False, repr=False, kw_only=True)
class TweedieRegressorCV(_LinkedChoice, TweedieRegressor):
    """`TweedieRegressor` that chooses its penalties, as `PoissonRegressorCV`."""
