"""Checks of the parameters, targets and weights of a fit. Passes over all rows run in threads."""

import math
from numbers import Real
from typing import Any

import numpy as np
from numpy.typing import ArrayLike, NDArray
from sklearn.utils import assert_all_finite, check_array, column_or_1d
from sklearn.utils.multiclass import check_classification_targets

from goco_mpi.compute import threads, vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.scaled_per_rank import SCALED_PER_RANK


def check_positive(name: str, value: Any, or_zero: bool = False) -> None:
    """Raise an error if a parameter is no number above 0."""
    if not (isinstance(value, Real) and (float(value) > 0 or (or_zero and value == 0))):
        raise ArgumentError(f"{name} must be a number above 0. Got {value!r}.")


def checked_strength(alpha: Any) -> float:
    """Return the strength of a penalty."""
    check_positive("alpha", alpha, or_zero=True)
    if math.isinf(alpha):
        raise ArgumentError("alpha must be finite. Got inf.")
    return float(alpha)


def checked_ratio(l1_ratio: Any) -> float:
    """Return the part of a penalty that is L1."""
    if not (isinstance(l1_ratio, Real) and 0.0 <= float(l1_ratio) <= 1.0):
        raise ArgumentError(f"l1_ratio must be a number from 0 to 1. Got {l1_ratio!r}.")
    return float(l1_ratio)


def check_switches(parameters: dict[str, Any]) -> None:
    """Raise an error for a switch such as the text ``"False"``, which would count as true."""
    of_models = "fit_intercept", "positive", "warm_start", "distributed", "standardize"
    for name in (*of_models, "whiten", "with_mean", "with_std", "weights_are_counts"):
        words = [SCALED_PER_RANK] if name == "distributed" else []
        if parameters.get(name) not in (None, False, True, *words):
            raise ArgumentError(f"{name} must be True or False. Got {parameters[name]!r}.")


def checked_weights(sample_weight: ArrayLike | None, n_rows: int) -> Array:
    """Return the weights of the samples, 1 by default. Equal ones take no memory until `as_floats` is called."""
    weights = np.asarray(1.0 if sample_weight is None else sample_weight)
    if weights.shape not in ((), (n_rows,)):
        raise ArgumentError(
            f"sample_weight must have one number for each of {n_rows} samples. Got shape {weights.shape}."
        )
    weights = as_floats(weights) if weights.ndim else np.broadcast_to(weights.astype(np.float64), n_rows)
    if sample_weight is not None and vectors.total(lambda part: ~((part >= 0.0) & (part < np.inf)).all(), weights):
        raise ArgumentError("sample_weight must have finite numbers that are not negative.")
    return weights


def as_floats(values: NDArray[Any]) -> Array:
    """Return contiguous float64 numbers, without a copy if they are."""
    if values.dtype == np.float64 and values.flags.c_contiguous:
        return values
    return vectors.mapped(lambda part: part.astype(np.float64), values)


def checked_targets(y: Any, n_rows: int, several: bool) -> NDArray[Any]:
    """Return an array of any type with one target per row, or perhaps ``several``."""
    if y is None:
        raise ArgumentError("This estimator requires y to be passed, but the target y is None.")
    if not isinstance(y, np.ndarray | list | tuple) and not hasattr(y, "shape"):
        y = np.asarray(y)
    y = check_array(y, dtype=None, ensure_2d=False, ensure_all_finite=False, ensure_min_samples=0, input_name="y")
    targets: NDArray[Any] = y if several and y.ndim else column_or_1d(y, warn=True)
    if len(targets) != n_rows:
        raise ArgumentError(f"X and y have inconsistent numbers of samples: {n_rows} and {len(targets)}.")
    return targets


def finite_numbers(targets: NDArray[Any]) -> Array:
    """Return the targets of a regression."""
    numbers = as_floats(targets)
    if vectors.total(lambda part: ~np.isfinite(part).all(), numbers):
        assert_all_finite(numbers, input_name="y")
    return numbers


def classes_in(labels: NDArray[Any]) -> NDArray[Any]:
    """Return the different labels in their order, or raise an error if they are no classes."""
    if not len(labels):
        return labels

    def of_part(part: slice) -> NDArray[Any]:
        own = labels[part]
        if own.dtype == object:
            return np.fromiter(set(own), object)
        is_first = own == own[0]
        two = own[[0, is_first.argmin()]]
        return two if (is_first | (own == two[1])).all() else np.unique(own)

    try:
        found = np.concatenate(threads.each(of_part, vectors.parts(len(labels))))
        assert_all_finite(found, input_name="y")
        classes = np.unique(found)
    except TypeError:
        raise ArgumentError("y must have labels of one type, and no missing ones. Leave out those rows.") from None
    # It warns if most labels that it gets are different.
    check_classification_targets(labels if 2 * len(classes) > len(labels) else np.tile(classes, 2))
    return classes
