"""The regressions that choose their penalty: `RidgeCV`, `LassoCV`, `ElasticNetCV`, and those with a link."""

from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import partial
from numbers import Integral
from typing import Any, Self, cast

import numpy as np
from numpy.typing import ArrayLike

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators import leave_one_out
from goco_mpi.estimators.checks import check_positive
from goco_mpi.estimators.fit_folds import spread_folds
from goco_mpi.estimators.fit_input import FitInput, Targets, fit_input
from goco_mpi.estimators.generalized_linear import GammaRegressor, PoissonRegressor, TweedieRegressor
from goco_mpi.estimators.linear_model import LinearModel
from goco_mpi.estimators.linear_regression import LinearRegressor, total_weight
from goco_mpi.estimators.linear_solver import TargetFit
from goco_mpi.estimators.penalty_choice import PenaltyChoice, checked_values, falling
from goco_mpi.estimators.row_offsets import RowOffsets
from goco_mpi.estimators.scorers import RowScorer, scorer_of
from goco_mpi.linear.objectives import LeastSquares, LinearLoss
from goco_mpi.linear.paths.folds import ListedFolds
from goco_mpi.linear.paths.plan import PathPlan, PathScores
from goco_mpi.linear.paths.range_check import settled_or_moved

CRITERIA = {"r2": "r2", "neg_mean_squared_error": "loss", None: "r2"}


class _RegressionChoice(PenaltyChoice, LinearRegressor):
    """A regression. A subclass has the ``_penalised_loss`` of `PoissonRegressor` or of its own."""

    alpha_: float

    def fit(
        self,
        X: Any,  # noqa: N803
        y: Any = None,
        sample_weight: ArrayLike | None = None,
        *,
        offset: Any = None,
        exposure: Any = None,
        groups: Any = None,
        time: Any = None,
        **params: Any,
    ) -> Self:
        """Choose ``alpha`` and fit the model, with the arguments of `LogisticRegressionCV.fit`."""
        self._check_parameters()
        with self._splitting(X, y, sample_weight, groups, time, params):
            check_range = getattr(self, "_check_range", None)
            data = fit_input(self, X, y, sample_weight, self._kind_of(y), check_range, RowOffsets(offset, exposure))
            losses = [self._penalised_loss(1.0)] * int(np.prod(data.first.targets.shape[1:]))
            self.n_iter_ = self._fit(data, losses)[0].n_rounds
        return self

    def _kind_of(self, targets: Any) -> Targets:
        return "number"

    def _loss_parameters(self) -> dict[str, Any]:
        return super()._loss_parameters() | {"alpha": self.alpha_}


@dataclass(eq=False, repr=False)
class RidgeCV(_RegressionChoice):
    """`Ridge` that chooses ``alpha``, as `sklearn.linear_model.RidgeCV`. See also `PenaltyChoice`.

    By default each row is left out once. For a file, with ``distributed``, and for rows that would take one rank more
    than some seconds, the default is 5 folds that are spread evenly over the rows.

    Parameters
    ----------
    alphas : array_like
        If the default values clearly miss the best one, others are tried, unless ``store_cv_results`` is set.
    scoring : str or scorer, optional
        None is minus the squared error, and R2 if ``cv`` is given. Other scores need all rows on each rank.
    gcv_mode, store_cv_results, alpha_per_target
        As in scikit-learn. The last two, and several targets, need all rows on each rank.
    store_cv_values : bool
        The name of ``store_cv_results`` up to scikit-learn 1.6.

    Attributes
    ----------
    alpha_, best_score_, cv_results_
        As in scikit-learn.

    Examples
    --------
    >>> from sklearn.datasets import load_diabetes
    >>> RidgeCV([1e-4, 1e-3, 10.0]).fit(*load_diabetes(return_X_y=True)).alpha_
    0.001
    """

    alphas: Any = (0.1, 1.0, 10.0)
    _: KW_ONLY
    scoring: Any = None
    gcv_mode: str | None = None
    store_cv_results: bool | None = False
    alpha_per_target: bool = False
    store_cv_values: Any = "deprecated"

    _counterpart = "Ridge"
    _has_float_intercept = True

    def _penalised_loss(self, l2: float) -> LinearLoss:
        return LinearLoss(LeastSquares.name, l2)

    def _kind_of(self, targets: Any) -> Targets:
        return "numbers" if np.asarray(targets).shape[1:] > (1,) and not self.distributed else "number"

    @property
    def _stores_results(self) -> bool:
        return bool(self.store_cv_results) or self.store_cv_values is True

    def _solve(
        self, data: FitInput, losses: Sequence[LinearLoss], with_singular_values: bool = False
    ) -> list[TargetFit]:
        """See `PenaltyChoice`. For several targets scikit-learn chooses, and there is no ``path_``."""
        for name in ("cv_results_", "cv_values_", "path_"):
            self.__dict__.pop(name, None)
        if (self._stores_results or self.alpha_per_target) and (self.cv is not None or self._has_own_folds(data)):
            raise ArgumentError(
                f"{'store_cv_results' if self._stores_results else 'alpha_per_target'} = True leaves out each row. "
                "That needs all rows on each rank, and none of cv, groups, time and weights_are_counts. Leave it out."
            )
        if len(losses) == 1:
            return super()._solve(data, losses)
        if self._has_own_folds(data) or isinstance(self.cv, float):
            raise ArgumentError("Several targets need the folds of scikit-learn. Pass a splitter, or fit each alone.")
        splits = None if self.cv is None else cast("ListedFolds", self._folds(data)).splits
        self._ask_scikit_learn(data, losses[0], checked_values("alphas", self.alphas), splits)
        chosen = [replace(losses[0], l2=alpha) for alpha in np.broadcast_to(self.alpha_, len(losses)).tolist()]
        self._prepared = data.preparation
        return LinearModel._solve(self, data, chosen)

    def _plan(self, data: FitInput, loss: LinearLoss, first: partial[PathPlan]) -> PathPlan:
        strengths, _ = falling(alphas := checked_values("alphas", self.alphas))
        first = partial(first, l1_ratios=(0.0,), strengths=strengths, is_per_weight=False, name="alpha")
        is_default = isinstance(self.alphas, tuple) and self.alphas == RidgeCV.alphas
        first = partial(first, is_default_range=is_default and not self._stores_results)
        if self.cv is not None:
            return first(self._folds(data), **self._criterion(data, self.scoring, CRITERIA))
        plan = first(spread_folds(None), **self._criterion(data, self.scoring, CRITERIA | {None: "loss"}))
        if data.whole is None or self._has_own_folds(data):
            return plan
        if not (
            self._stores_results or (strengths.all() and leave_one_out.is_affordable(data.whole(), len(strengths)))
        ):
            return plan
        known = cast("PathScores", self._ask_scikit_learn(data, loss, alphas))
        if not np.isfinite(known.table("score")).any():  # a tiny penalty lets the model pass through all rows
            return plan
        while not (moved := data.on_time.from_root(partial(settled_or_moved, known, plan))).is_scored:
            known = cast("PathScores", self._ask_scikit_learn(data, loss, moved.strengths[0]))
            known = replace(known, n_moves=moved.n_moves, first_loss=moved.first_loss)
        return replace(plan, folds=ListedFolds([(np.arange(0), np.arange(0))]), known=known)

    def _ask_scikit_learn(
        self, data: FitInput, loss: LinearLoss, alphas: Array, splits: Any = None
    ) -> PathScores | None:
        """Set the attributes of its choice, and return the scores if there is one target. Collective."""

        def choose() -> tuple[dict[str, Any], PathScores | None]:
            assert data.whole is not None
            rows = data.whole()
            scorer = None if self.scoring is None else RowScorer(scorer_of(self.scoring), rows, self._arguments)
            switches = {name: bool(getattr(self, name)) for name in ("fit_intercept", "alpha_per_target")}
            found, scores = leave_one_out.chosen_by_scikit_learn(
                rows, loss.scales, scorer, alphas, cv=splits, gcv_mode=self.gcv_mode, **switches
            )
            results = found.pop("cv_results_", None)
            if self._stores_results:
                shape = *np.asarray(self._arguments.targets).shape, len(alphas)
                found |= dict.fromkeys(("cv_results_", "cv_values_"), results.reshape(shape))
            return found, scores

        attributes, scores = data.on_time.from_root(choose, any_error=True)
        self.__dict__.update(attributes)
        return scores

    def _take_scores(self, plan: PathPlan, scores: PathScores) -> None:
        self.alpha_ = scores.chosen()[0]
        if plan.known is None:
            score = float(scores.total("score")[scores.best()]) / (int(scores.has_numbers("score").sum()) or np.nan)
            self.best_score_ = 2.0 * score if plan.criterion == "loss" else score


@dataclass(eq=False, repr=False, kw_only=True)
class _NetChoice(_RegressionChoice):
    """Both penalties beside the mean loss, with the lowest held-out loss."""

    l1_ratio: Any = 0.5
    alphas: Any = 100
    eps: float | None = 1e-3

    def _plan(self, data: FitInput, loss: LinearLoss, first: partial[PathPlan]) -> PathPlan:
        ratios, weight = checked_values("l1_ratio", self.l1_ratio, at_most=1.0), total_weight(data)
        if self.eps is not None:
            check_positive("eps", self.eps)
            if self.eps > 1.0:
                raise ArgumentError(f"eps must be at most 1. Got {self.eps!r}.")
        strengths: Array | int = self._alphas()
        if isinstance(strengths, Integral):
            check_positive("alphas", strengths)
            strengths = int(strengths)
        else:
            strengths = weight * falling(checked_values("alphas", self.alphas))[0]
        return first(
            self._folds(data),
            l1_ratios=tuple(ratios.tolist()),
            strengths=strengths,
            depth=self.eps,
            is_default_range=np.array_equal(strengths, _NetChoice.alphas) and self.eps == _NetChoice.eps,
            name="alpha",
            shown=lambda own: own / weight,
            range_key="eps or alphas" if isinstance(strengths, int) and self.eps and ratios.all() else "alphas",
        )

    def _alphas(self) -> Any:
        return 100 if self.alphas is None else self.alphas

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
        their range follows from the data.
    n_alphas : int
        That number, as it is named up to scikit-learn 1.8.
    eps : float or None
        The last of these values for an L1 penalty, relative to the first. None: the range follows from the data, and
        moves if it misses the best value. With the default ``alphas`` and ``eps``, it moves after a clear miss.
    positive : bool
    precompute, selection, copy_X
        Not used.

    Attributes
    ----------
    alpha_, l1_ratio_, alphas_, mse_path_, dual_gap_
        As in scikit-learn.
    """

    positive: bool = False
    precompute: Any = "auto"
    selection: str = "cyclic"
    copy_X: bool = True  # noqa: N815
    n_alphas: Any = 100

    _counterpart = "ElasticNet"

    def _alphas(self) -> Any:
        if np.ndim(self.alphas) or self.alphas not in (100, None, "warn"):
            return self.alphas
        return 100 if self.n_alphas == "deprecated" else self.n_alphas

    def _penalised_loss(self, l2: float) -> LinearLoss:
        return LinearLoss(LeastSquares.name, l2, positive=bool(self.positive))

    def _take_scores(self, plan: PathPlan, scores: PathScores) -> None:
        super()._take_scores(plan, scores)
        self.mse_path_ = self.__dict__.pop("deviance_path_")

    def _solve(
        self, data: FitInput, losses: Sequence[LinearLoss], with_singular_values: bool = False
    ) -> list[TargetFit]:
        fits = super()._solve(data, losses)
        self.dual_gap_ = fits[0].gap / total_weight(data)
        return fits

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
