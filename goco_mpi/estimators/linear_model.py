"""The common part of the linear models: checks of the data, and the distribution of the rows."""

from __future__ import annotations

import warnings
from collections.abc import Callable
from numbers import Integral
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import numpy as np
from numpy.typing import ArrayLike, NDArray
from sklearn.base import BaseEstimator
from sklearn.exceptions import ConvergenceWarning
from sklearn.utils.validation import check_is_fitted, validate_data

from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.linear_solver import Solution, Task, solve
from goco_mpi.estimators.training_rows import FileRows, Rows, pieces_of_file, pieces_of_parts, pieces_of_same
from goco_mpi.mpi.standby.job_sums import JobSums

if TYPE_CHECKING:
    from sklearn.utils import Tags

Array = NDArray[np.float64]

T = TypeVar("T")

TOLERANCE = 1e-9
MAX_ITERATIONS = 1000


class LinearModel(BaseEstimator):  # type: ignore[misc]  # scikit-learn has no types
    """The common part: checks of the data, and the distribution of the rows."""

    fit_intercept: bool
    max_iter: int | None
    tol: float
    random_state: int | None
    distributed: bool
    coef_: Array
    feature_names_in_: NDArray[Any]
    intercept_: Any

    def __sklearn_tags__(self) -> Tags:
        tags = super().__sklearn_tags__()
        tags.input_tags.sparse = True
        return tags

    def _check_parameters(self) -> None:
        """Raise an error if a parameter is out of range."""
        for name in ("tol", "max_iter"):
            value = getattr(self, name)
            if not (value is None and name == "max_iter"):
                check_positive(name, value)

    def _features(self, features: Any, *, reset: bool = False, **checks: Any) -> Any:
        """Return checked features, or features and targets."""
        return validate_data(self, features, reset=reset, accept_sparse="csr", dtype=[np.float64, np.float32], **checks)

    def _training_data(self, features: Any, targets: Any, **checks: Any) -> Any:
        """Return checked features and targets. The solver's first sum finds features that are not finite."""
        fewest = 0 if self.distributed else 1
        return self._features(
            features, y=targets, reset=True, ensure_all_finite=False, ensure_min_samples=fewest, **checks
        )

    def _read(self, sums: JobSums, source: str | Path, target: Any, sample_weight: ArrayLike | None) -> FileRows:
        """Return the rows of a file, and store the names of its columns."""
        if sample_weight is not None or self.distributed:
            other = "distributed = True" if self.distributed else "sample_weight"
            raise ArgumentError(f"{other} does not go with the path of a file. Leave it out, or pass arrays.")
        if not (target is None or isinstance(target, str | Path)):
            raise ArgumentError("y must be the name of the target column if X is the path of a file, such as 'price'.")
        found = pieces_of_file(sums, str(source), None if target is None else str(target))
        self.n_features_in_ = found.n_features
        if hasattr(self, "feature_names_in_"):
            del self.feature_names_in_
        if found.feature_names is not None:
            self.feature_names_in_ = np.array(found.feature_names, dtype=object)
        return found

    def _checked(self, sums: JobSums, check: Callable[[], T]) -> T:
        """Return the result of a check of the data. If each rank has its own rows, an error on one is one on all."""
        return sums.agreed(check) if self.distributed else check()

    def _pieces(self, sums: JobSums, rows: Rows) -> dict[int, Rows]:
        """Return the pieces that this rank holds of the rows that were passed to ``fit``."""
        names = ("penalty", "C", "alpha", "fit_intercept", "tol", "max_iter")
        settings = {name: getattr(self, name) for name in names if hasattr(self, name)}
        by_class = getattr(self, "class_weight", None)
        settings["class_weight"] = sorted(by_class.items(), key=repr) if isinstance(by_class, dict) else by_class
        settings["columns"] = getattr(self, "feature_names_in_", np.empty(0)).tolist()
        return pieces_of_parts(sums, rows, settings) if self.distributed else pieces_of_same(sums, rows, settings)

    def _solve(
        self, sums: JobSums, pieces: dict[int, Rows], kind: str, n_classes: int | None, penalty: float
    ) -> Solution:
        """Fit the model to the rows."""
        seed = int(self.random_state) if isinstance(self.random_state, Integral) else 0
        task = Task(kind, n_classes, penalty, self.fit_intercept, self.tol, self.max_iter or MAX_ITERATIONS, seed)
        solution = solve(sums, pieces, task)
        if solution.warning is not None:
            warnings.warn(solution.warning, ConvergenceWarning, stacklevel=3)
        return solution

    def _outputs(self, features: Any) -> Array:
        check_is_fitted(self)
        features = self._features(features)
        return np.asarray(features @ self.coef_.T + self.intercept_)


def check_positive(name: str, value: Any) -> None:
    """Raise an error if a parameter is no number above 0."""
    if not isinstance(value, int | float | np.number) or not value > 0:
        raise ArgumentError(f"{name} must be a number above 0. Got {value!r}.")


def checked_weights(sample_weight: ArrayLike | None, n_rows: int) -> Array:
    """Return the weights of the samples, 1 by default."""
    if sample_weight is None:
        return np.ones(n_rows)
    weights = np.asarray(sample_weight, dtype=np.float64)
    if weights.ndim == 0:
        weights = np.full(n_rows, float(weights))
    if weights.shape != (n_rows,):
        raise ArgumentError(
            f"sample_weight must have one number for each of {n_rows} samples. Got shape {weights.shape}."
        )
    if not (np.isfinite(weights) & (weights >= 0.0)).all():
        raise ArgumentError("sample_weight must have finite numbers that are not negative.")
    return weights


def with_attributes(model: Any, fitted: LinearModel) -> Any:
    """Return the model with the attributes of a fitted one."""
    check_is_fitted(fitted)
    for name, value in vars(fitted).items():
        if name.endswith("_") and not name.startswith("_"):
            setattr(model, name, value)
    return model
