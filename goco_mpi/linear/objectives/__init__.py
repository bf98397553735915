"""The losses and penalties of linear models on weighted rows of data.

Features are dense or CSR, and float64 or float32. `goco_mpi.linear.objectives.base` has the code that all models share.
"""

from dataclasses import dataclass, field
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import InputError, check_one_of
from goco_mpi.linear.objectives.base import Objective
from goco_mpi.linear.objectives.curvature import curvature, extreme_curvatures
from goco_mpi.linear.objectives.least_squares import LeastSquares
from goco_mpi.linear.objectives.logistic import Logistic
from goco_mpi.linear.objectives.penalties import Penalty
from goco_mpi.linear.objectives.softmax import Softmax
from goco_mpi.linear.objectives.tweedie import Gamma, Poisson, Tweedie
from goco_mpi.linear.objectives.weighted_rows import BLOCK_BYTES, WeightedRows

__all__ = [
    "BLOCK_BYTES",
    "KINDS",
    "LeastSquares",
    "LinearLoss",
    "Logistic",
    "Objective",
    "Penalty",
    "Softmax",
    "WeightedRows",
    "build",
    "curvature",
    "extreme_curvatures",
    "has_log_link",
    "is_regression",
    "score_name",
]

_CLASSES: dict[str, type[Objective]] = {
    model.name: model for model in (LeastSquares, Logistic, Softmax, Poisson, Gamma, Tweedie)
}
KINDS = tuple(_CLASSES)


def is_regression(kind: str) -> bool:
    """Return whether the targets of a kind of model are numbers, and not classes."""
    return _CLASSES[kind].is_regression


def has_log_link(kind: str) -> bool:
    """Return whether a kind of model predicts the exponential of its output, unless it has another ``link``."""
    return issubclass(_CLASSES[kind], Tweedie)


def score_name(kind: str) -> str:
    """Return the name of the test score of a kind of model."""
    return _CLASSES[kind].score_name


@dataclass(frozen=True)
class LinearLoss:
    """The loss and the penalty of a linear model, before its number of features is known.

    Attributes
    ----------
    kind, n_classes, options, positive
        See `build`.
    l2, l1 : float
        Strengths of the penalties (l2 / 2) ||coefficients||^2 + l1 |coefficients|, beside the weighted losses.
    intercept_scaling : float
        The intercept, divided by this number, has the penalties of a coefficient.
    scales : ndarray of shape (n_features,) or None
        The penalties are those of features that are divided by these numbers.
    """

    kind: str
    l2: float = 0.0
    l1: float = 0.0
    positive: bool = False
    n_classes: int | None = None
    options: dict[str, Any] = field(default_factory=dict)
    intercept_scaling: float = np.inf
    scales: Array | None = None

    def objective(self, n_features: int, intercept: bool, block_bytes: int | None = None) -> Objective:
        """Return the objective for so many features, and perhaps a last column for the intercept."""
        factors = np.ones(n_features + intercept)
        factors[:n_features] = 1.0 if self.scales is None else self.scales
        factors[n_features:] = 1.0 / self.intercept_scaling
        l2, l1 = self.l2 * factors**2, self.l1 * factors if self.l1 else 0.0
        positive = self.positive and np.arange(len(l2)) < n_features
        found = build(self.kind, len(l2), l2, self.n_classes, block_bytes, l1=l1, positive=positive, **self.options)
        found.settings = self
        return found


def build(
    kind: str,
    n_features: int,
    l2: float | Array,
    n_classes: int | None,
    block_bytes: int | None = None,
    *,
    l1: float | Array = 0.0,
    positive: bool | NDArray[np.bool_] = False,
    **options: Any,
) -> Objective:
    """Build an objective by name.

    Parameters
    ----------
    kind : str
        One of `KINDS`.
    n_features : int
    l2 : float or ndarray of shape (n_features,)
        Strength of the L2 penalty, for all features or for each of them.
    n_classes : int or None
        Number of classes; None if the targets are real numbers.
    block_bytes : int, optional
        Bytes of features in a block of rows, which should fit into the cache. Default: `BLOCK_BYTES`.
    l1, positive : like ``l2``
        Strength of the L1 penalty, and whether a coefficient must be at least 0.
    **options
        Of the loss: ``power`` and ``link`` for 'tweedie'.

    Raises
    ------
    InputError
        If the kind is unknown, or does not support the number of classes.
    """
    check_one_of("model.kind", kind, KINDS)
    objective = _build(kind, n_features, l2, n_classes, options)
    if np.any(l1) or np.any(positive):
        spread = objective.per_parameter
        objective.penalty = Penalty(objective.strengths, spread(l1), spread(positive) > 0.0)
    if block_bytes is not None:
        objective.block_bytes = block_bytes
    return objective


def _build(kind: str, n_features: int, l2: float | Array, n_classes: int | None, options: dict[str, Any]) -> Objective:
    if is_regression(kind):
        return _CLASSES[kind](n_features, l2, **options)
    if n_classes is None:
        raise InputError(
            f"model.kind = '{kind}' needs whole-number class labels as targets, and these are real "
            "numbers. Use 'least_squares'."
        )
    if n_classes < 2:
        raise InputError(f"model.kind = '{kind}' needs at least two classes. Got {n_classes}.")
    if kind == Softmax.name:
        return Softmax(n_features, l2, n_classes)
    if n_classes != 2:
        raise InputError(f"model.kind = '{kind}' needs two classes. Got {n_classes}. Use 'softmax'.")
    return _CLASSES[kind](n_features, l2, **options)
