"""Regression of counts and amounts with a link: `PoissonRegressor`, `GammaRegressor` and `TweedieRegressor`."""

import math
from abc import ABC, abstractmethod
from dataclasses import dataclass, replace
from numbers import Real
from typing import Any, Self

import numpy as np
from numpy.typing import ArrayLike

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError, InputError
from goco_mpi.estimators import checks
from goco_mpi.estimators.fit_input import fit_input
from goco_mpi.estimators.linear_regression import LinearRegression, LinearRegressor, total_weight
from goco_mpi.estimators.row_offsets import RowOffsets, without_unexposed
from goco_mpi.linear.objectives import LeastSquares, LinearLoss, Objective
from goco_mpi.linear.scores import best_constant


@dataclass(eq=False, repr=False, kw_only=True)
class _LinkedRegressor(LinearRegressor, ABC):
    alpha: float = 1.0
    l1_ratio: float = 0.0
    solver: str = "lbfgs"

    @abstractmethod
    def _penalised_loss(self, l2: float) -> LinearLoss:
        """Return the function to minimise, with this penalty."""

    def _loss(self) -> Objective:
        try:
            return self._penalised_loss(0.0).objective(1, intercept=False)
        except InputError as error:
            raise ArgumentError(str(error).replace("model.", "")) from None

    def __sklearn_tags__(self) -> Any:
        tags = super().__sklearn_tags__()
        try:
            self._check_range(np.array([-1.0]))
        except ArgumentError:
            tags.target_tags.positive_only = True
        return tags

    def _check_range(self, targets: Array) -> None:
        if (error := self._loss().target_error(targets)) is not None:
            raise ArgumentError(f"y {error}")

    def fit(
        self,
        X: Any,  # noqa: N803
        y: Any = None,
        sample_weight: ArrayLike | None = None,
        *,
        offset: Any = None,
        exposure: Any = None,
    ) -> Self:
        """Fit the model, with the arguments of `LogisticRegression.fit`."""
        self._check_parameters()
        self._loss()
        alpha, ratio = checks.checked_strength(self.alpha), checks.checked_ratio(self.l1_ratio)
        data = fit_input(self, X, y, sample_weight, "number", self._check_range, RowOffsets(offset, exposure))
        strength = alpha * total_weight(data)
        loss = replace(self._penalised_loss(strength * (1.0 - ratio)), l1=strength * ratio)
        self.n_iter_ = self._fit(data, [loss])[0].n_rounds
        return self

    def predict(self, X: Any, *, offset: Any = None, exposure: Any = None) -> Array:  # noqa: N803
        """Return the expected target of each sample. A model needs ``offset`` and ``exposure`` if its fit had them."""
        return self._loss().inverse_link(self._outputs(X, offset, exposure))

    def score(
        self,
        X: Any,  # noqa: N803
        y: Any,
        sample_weight: ArrayLike | None = None,
        *,
        offset: Any = None,
        exposure: Any = None,
    ) -> float:
        """Return D2, the part of the deviance that the model explains. With an exposure, its baseline is one rate."""
        outputs, offsets = self._outputs_and_offsets(X, offset, exposure)
        loss, outputs = self._loss(), checks.as_floats(outputs)
        targets = checks.finite_numbers(checks.checked_targets(y, len(outputs), several=False))
        self._check_range(targets)
        weights = checks.checked_weights(sample_weight, len(targets))
        weights, offsets = without_unexposed(targets, weights, offsets)
        constant = best_constant(loss, targets, weights, offsets)
        if offsets is not None:
            outputs = np.where(weights > 0.0, outputs, constant)
        return float(1.0 - (weights @ loss.losses(outputs, targets)) / (weights @ loss.losses(constant, targets)))

    def _new_counterpart(self) -> Any:
        model = super()._new_counterpart()
        return model.fit(np.zeros((2, 1)), np.ones(2))  # only a fit gives it its link


class PoissonRegressor(_LinkedRegressor):
    """Regression of counts, as `sklearn.linear_model.PoissonRegressor`, on all ranks. See also `LinearModel`.

    Parameters
    ----------
    alpha : float
        Strength of both penalties together, beside half the mean deviance.
    l1_ratio : float
        The part of the L1 penalty, which makes coefficients exactly 0. The rest is L2.
    solver
        Not used.

    Examples
    --------
    >>> PoissonRegressor(alpha=0.0).fit([[0.0], [1.0], [2.0]], [1, 2, 4]).predict([[3.0]]).round(6)
    array([8.])
    """

    _counterpart = "PoissonRegressor"

    def _penalised_loss(self, l2: float) -> LinearLoss:
        return LinearLoss("poisson", l2)


class GammaRegressor(_LinkedRegressor):
    """Regression of amounts above 0, as `sklearn.linear_model.GammaRegressor`. See `PoissonRegressor`."""

    _counterpart = "GammaRegressor"

    def _penalised_loss(self, l2: float) -> LinearLoss:
        return LinearLoss("gamma", l2)


@dataclass(eq=False, repr=False, kw_only=True)
class TweedieRegressor(_LinkedRegressor):
    """Regression with a Tweedie deviance, as `sklearn.linear_model.TweedieRegressor`. See also `PoissonRegressor`.

    Parameters
    ----------
    power : float
        The variance grows with this power of the mean. Values between 1 and 2 suit amounts that are often 0.
    link : {'auto', 'log', 'identity'}
        ``'auto'`` is the logarithm for a power above 0.
    """

    power: float = 0.0
    link: str = "auto"

    _counterpart = "TweedieRegressor"

    def _penalised_loss(self, l2: float) -> LinearLoss:
        if not (isinstance(self.power, Real) and math.isfinite(self.power)):
            raise ArgumentError(f"power must be a number. Got {self.power!r}.")
        return LinearLoss("tweedie", l2, options={"power": float(self.power), "link": self.link})


@dataclass(eq=False, repr=False, kw_only=True)
class LossRegressor(_LinkedRegressor):
    """Regression with any ``model.kind`` and its options, so that a new loss needs no estimator of its own."""

    kind: str = "poisson"
    options: dict[str, Any] | None = None

    def _penalised_loss(self, l2: float) -> LinearLoss:
        return LinearLoss(self.kind, l2, options=self.options or {})

    def _new_counterpart(self) -> Any:
        raise ArgumentError(f"scikit-learn has no model for the loss {self.kind!r}. Use coef_ and intercept_.")


def regressor_for(kind: str, **options: Any) -> LinearRegressor:
    """Return a new estimator that predicts with the link of a loss."""
    known: dict[str, type[LinearRegressor]] = {
        LeastSquares.name: LinearRegression,
        "poisson": PoissonRegressor,
        "gamma": GammaRegressor,
        "tweedie": TweedieRegressor,
    }
    return known[kind](**options) if kind in known else LossRegressor(kind=kind, options=options)
