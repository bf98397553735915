"""`LogisticRegression` with scikit-learn's parameters, loss and attributes.

Parameters of scikit-learn that only choose a solver, or how it works, are accepted and not used.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self, TypeVar

import numpy as np
import sklearn.linear_model
from numpy.typing import ArrayLike, NDArray
from sklearn.base import ClassifierMixin
from sklearn.utils import compute_class_weight
from sklearn.utils.multiclass import check_classification_targets

from goco_mpi.core import threads, vectors
from goco_mpi.core.objectives import Logistic, Softmax
from goco_mpi.core.objectives.logistic import expit
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.linear_model import (
    MAX_ITERATIONS,
    TOLERANCE,
    LinearModel,
    check_positive,
    checked_weights,
    with_attributes,
)
from goco_mpi.estimators.training_rows import Rows, fit_sums
from goco_mpi.mpi.standby.job_sums import JobSums

if TYPE_CHECKING:
    pass

Array = NDArray[np.float64]

T = TypeVar("T")


class LogisticRegression(ClassifierMixin, LinearModel):  # type: ignore[misc]
    """Logistic regression with two or more classes, as `sklearn.linear_model.LogisticRegression`, on all ranks.

    Parameters
    ----------
    C : float
        Inverse of the strength of the L2 penalty. The intercept is not penalised.
    penalty : {'l2', None}
        Whether there is a penalty.
    fit_intercept : bool
    class_weight : dict, 'balanced' or None
        Weights of the classes, by label. ``'balanced'``: inverse to their frequencies.
    tol : float
        The fit ends when the estimated remaining error is ``tol``^2 of the loss, in any units of the features.
    max_iter : int
        Largest number of gradients on all rows.
    random_state : int or None
        For the sample of rows with which the solver estimates the Hessian. The default is 0.
    distributed : bool
        Whether each rank calls `fit` with rows of its own. By default all ranks must have the same rows.
    solver, n_jobs, verbose, dual, intercept_scaling, warm_start
        Not used; accepted so that the import is all that changes in a program.

    Attributes
    ----------
    classes_ : ndarray of shape (n_classes,)
    coef_ : ndarray of shape (1 or n_classes, n_features)
    intercept_ : ndarray of shape (1 or n_classes,)
    n_iter_ : ndarray of shape (1,)
    n_features_in_ : int
    feature_names_in_ : ndarray of str
        Only if the features were a table with names.

    Examples
    --------
    >>> from sklearn.datasets import load_iris
    >>> X, y = load_iris(return_X_y=True)
    >>> LogisticRegression().fit(X, y).score(X, y) > 0.95
    True
    """

    classes_: NDArray[Any]

    def __init__(
        self,
        penalty: str | None = "l2",
        *,
        C: float = 1.0,  # noqa: N803 - scikit-learn's name
        fit_intercept: bool = True,
        class_weight: dict[Any, float] | str | None = None,
        tol: float = TOLERANCE,
        max_iter: int = MAX_ITERATIONS,
        random_state: int | None = None,
        distributed: bool = False,
        solver: str | None = None,
        n_jobs: int | None = None,
        verbose: int = 0,
        dual: bool = False,
        intercept_scaling: float = 1.0,
        warm_start: bool = False,
    ) -> None:
        self.dual = dual
        self.intercept_scaling = intercept_scaling
        self.warm_start = warm_start
        self.penalty = penalty
        self.C = C
        self.fit_intercept = fit_intercept
        self.class_weight = class_weight
        self.tol = tol
        self.max_iter = max_iter
        self.random_state = random_state
        self.distributed = distributed
        self.solver = solver
        self.n_jobs = n_jobs
        self.verbose = verbose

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
        if self.penalty not in ("l2", None):
            raise ArgumentError(f"penalty must be 'l2' or None: the loss must be smooth. Got {self.penalty!r}.")
        check_positive("C", self.C)
        sums = fit_sums()
        if isinstance(X, str | Path):
            found = self._read(sums, X, y, sample_weight)
            own = np.unique(np.concatenate([rows.targets for rows in found.pieces.values()]))
            values = np.unique(np.concatenate(sums.gather(own)))
            check_classification_targets(values)
            self.classes_ = _labels(values) if found.words is None else found.words[values.astype(np.intp)]
            pieces, dtype = found.pieces, next(iter(found.pieces.values())).features.dtype
            pieces = {
                piece: replace(rows, targets=np.searchsorted(values, rows.targets).astype(np.float64))
                for piece, rows in pieces.items()
            }
        else:

            def check() -> tuple[Any, NDArray[Any], NDArray[Any], Array]:
                features, labels = self._training_data(X, y)
                return features, labels, _classes(labels), checked_weights(sample_weight, len(labels))

            features, labels, own, weights = self._checked(sums, check)
            found_classes = [part for part in sums.gather(own) if len(part)] if self.distributed else []
            self.classes_ = np.unique(np.concatenate(found_classes or [own]))
            if len(self.classes_) == 2:
                numbers = vectors.mapped(lambda part: part == self.classes_[1], labels)
            else:
                numbers = vectors.mapped(self.classes_.searchsorted, labels)
            pieces = self._pieces(sums, Rows(features, numbers, weights))
            dtype = features.dtype
        n_classes = len(self.classes_)
        if n_classes < 2:
            raise ArgumentError(f"y must have at least two classes. Got one class: {self.classes_.tolist()}.")
        if self.class_weight is not None:
            by_class = self._class_weights(sums, pieces)
            pieces = {
                piece: replace(rows, weights=rows.weights * by_class[rows.targets.astype(np.intp)])
                for piece, rows in pieces.items()
            }
        kind = Softmax.name
        if n_classes == 2:
            kind = Logistic.name
            pieces = {
                piece: replace(rows, targets=vectors.mapped(lambda part: 2.0 * part - 1.0, rows.targets))
                for piece, rows in pieces.items()
            }
        solution = self._solve(sums, pieces, kind, n_classes, 0.0 if self.penalty is None else 1.0 / self.C)
        self.coef_ = solution.coefficients.astype(dtype)
        self.intercept_ = solution.intercepts if self.fit_intercept else np.zeros(len(self.coef_))
        self.n_iter_ = np.array([solution.n_rounds], dtype=np.int32)
        return self

    def _class_weights(self, sums: JobSums, pieces: Mapping[int, Rows]) -> Array:
        """Return the weight of each class."""
        if self.class_weight != "balanced":
            return np.asarray(compute_class_weight(self.class_weight, classes=self.classes_, y=self.classes_))

        def counts(piece: int) -> Array:
            rows = pieces[piece]
            return np.bincount(rows.targets.astype(np.intp), rows.weights, len(self.classes_)).astype(np.float64)

        totals = sums(counts)
        return np.asarray(totals.sum() / (len(totals) * np.maximum(totals, np.finfo(np.float64).tiny)))

    def decision_function(self, X: Any) -> Array:  # noqa: N803
        """Return the output for each class; with two classes only that of the second one."""
        outputs = self._outputs(X)
        return outputs[:, 0] if outputs.shape[1] == 1 else outputs

    def predict(self, X: Any) -> NDArray[Any]:  # noqa: N803
        """Return the most probable class of each sample."""
        outputs = self.decision_function(X)
        numbers = (outputs > 0).astype(np.intp) if outputs.ndim == 1 else outputs.argmax(axis=1)
        found: NDArray[Any] = self.classes_[numbers]
        return found

    def predict_proba(self, X: Any) -> Array:  # noqa: N803
        """Return the probability of each class, shape (n_samples, n_classes)."""
        outputs = self.decision_function(X)
        if outputs.ndim == 1:
            return np.column_stack([expit(-outputs), expit(outputs)])
        outputs = np.exp(outputs - outputs.max(axis=1, keepdims=True))
        return np.asarray(outputs / outputs.sum(axis=1, keepdims=True))

    def predict_log_proba(self, X: Any) -> Array:  # noqa: N803
        """Return the logarithm of the probability of each class."""
        return np.asarray(np.log(self.predict_proba(X)))

    def to_sklearn(self) -> sklearn.linear_model.LogisticRegression:
        """Return a fitted model of scikit-learn's own class, for tools that need it."""
        strength = np.inf if self.penalty is None else self.C
        model = sklearn.linear_model.LogisticRegression(
            C=strength, fit_intercept=self.fit_intercept, class_weight=self.class_weight
        )
        return with_attributes(model, self)


def _classes(labels: NDArray[Any]) -> NDArray[Any]:
    """Return the different labels in their order, or raise an error if they are no classes."""
    if not len(labels):
        return labels
    if labels.dtype.kind not in "biu" or len(labels) <= vectors.PART_LENGTH:
        check_classification_targets(labels)

    def of_part(part: slice) -> NDArray[Any]:
        own = labels[part]
        others = own[own != own[0]]
        return np.concatenate([own[:1], others[:1] if (others == others[:1]).all() else np.unique(others)])

    return np.unique(np.concatenate(threads.each(of_part, vectors.parts(len(labels)))))


def _labels(values: Array) -> NDArray[Any]:
    """Return labels that are whole numbers as integers."""
    return values.astype(np.int64) if (values == np.round(values)).all() else values
