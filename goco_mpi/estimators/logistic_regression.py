"""`LogisticRegression` with scikit-learn's parameters, loss and attributes."""

import warnings
from dataclasses import KW_ONLY, dataclass, replace
from typing import Any, Self

import numpy as np
import scipy.sparse as sp
from numpy.typing import ArrayLike, NDArray
from scipy import special
from sklearn.base import ClassifierMixin
from sklearn.metrics import accuracy_score
from sklearn.utils import compute_class_weight
from sklearn.utils.extmath import safe_sparse_dot
from sklearn.utils.validation import check_is_fitted

from goco_mpi.compute import vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.checks import check_positive, checked_ratio
from goco_mpi.estimators.fit_input import FitInput, fit_input, new_features
from goco_mpi.estimators.linear_model import LinearModel
from goco_mpi.estimators.row_offsets import RowOffsets
from goco_mpi.linear.objectives import LinearLoss, Logistic, Softmax
from goco_mpi.linear.objectives.passes import MAX_OUTPUTS, MIN_GROUP
from goco_mpi.linear.scores import predicted_classes


@dataclass(eq=False, repr=False)
class LogisticRegression(ClassifierMixin, LinearModel):  # type: ignore[misc]
    """Two or more classes, as `sklearn.linear_model.LogisticRegression`, on all ranks. See also `LinearModel`.

    Parameters
    ----------
    penalty : {'l2', 'l1', 'elasticnet', None}
        ``'l1'`` means ``l1_ratio = 1``, and None means ``C = inf``. Otherwise ``l1_ratio`` decides.
    C : float
        Inverse of the strength of the penalty.
    alpha : float
        That strength. Set only one of both.
    l1_ratio : float
        The part of the L1 penalty, which makes coefficients exactly 0. The rest is L2.
    class_weight : dict, 'balanced' or None
        Weights of the classes, by label. ``'balanced'``: inverse to their frequencies on all ranks.
    solver : str or None
        ``'goco'``: see `LinearModel`. ``'liblinear'``: the intercept of two classes is penalised, too.
    intercept_scaling : float
        With ``'liblinear'``, the intercept is divided by it for the penalty.
    multi_class : {'auto', 'multinomial', 'ovr'}
        As up to scikit-learn 1.7. ``'multinomial'`` halves the L2 penalty of two classes. ``'ovr'`` is only for two.
    n_jobs, dual
        Not used.

    Attributes
    ----------
    classes_ : ndarray of shape (n_classes,)
    coef_ : ndarray of shape (1 or n_classes, n_features)
    intercept_ : ndarray of shape (1 or n_classes,)

    Examples
    --------
    >>> from sklearn.datasets import load_iris
    >>> X, y = load_iris(return_X_y=True)
    >>> LogisticRegression().fit(X, y).score(X, y) > 0.95
    True
    """

    penalty: str | None = "l2"
    _: KW_ONLY
    C: float = 1.0
    l1_ratio: float | None = 0.0
    class_weight: dict[Any, float] | str | None = None
    intercept_scaling: float = 1.0
    n_jobs: int | None = None
    dual: bool = False
    alpha: float = 1.0
    multi_class: str = "auto"

    _counterpart = "LogisticRegression"

    def fit(
        self,
        X: Any,  # noqa: N803
        y: Any = None,
        sample_weight: ArrayLike | None = None,
        *,
        offset: Any = None,
        exposure: Any = None,
    ) -> Self:
        """Fit the model. Collective: every rank calls it.

        Parameters
        ----------
        X : array_like, sparse matrix, frame, path or dict
            Features; or a file or shard store with all data, as ``data.source`` or as the keys of ``[data]``.
        y : array_like or str
            Targets, or for a file the name of their column, as ``data.target``.
        sample_weight : array_like, optional
        offset : array_like, float or str, optional
            Added to the output of each sample; here to the log odds of the second of two classes. For a frame or a
            file it may be the name of a column, which is then no feature. New samples need it too.
        exposure : like ``offset``
            Only for a regression with a log link: the expected target is proportional to it.

        Raises
        ------
        ValueError
            If the data are not alike on all ranks, or a parameter is invalid.
        """
        self._check_parameters()
        self._penalty()
        if self.penalty == "l1" and 0.0 < (self.l1_ratio or 0.0) < 1.0:
            warnings.warn(f"penalty = 'l1' overrides l1_ratio = {self.l1_ratio}. Leave out one of them.", stacklevel=2)
        data = fit_input(self, X, y, sample_weight, "classes", offsets=RowOffsets(offset, exposure))
        n_classes = len(self.classes_)
        if n_classes < 2:
            raise ArgumentError(f"y must have at least two classes. Got one class: {self.classes_.tolist()}.")
        if self.multi_class == "ovr" and n_classes > 2:
            raise ArgumentError(f"multi_class = 'ovr' needs two classes. Got {n_classes}. Use OneVsRestClassifier.")
        inverse, ratio = self._penalty(n_classes)
        kind = Logistic.name if n_classes == 2 else Softmax.name
        loss = LinearLoss(kind, (1.0 - ratio) / inverse, ratio / inverse, n_classes=n_classes)
        if self.solver == "liblinear" and n_classes > 2:
            warnings.warn(
                "solver = 'liblinear' is for two classes, and this fit is multinomial. Leave out solver, or use "
                "OneVsRestClassifier.",
                stacklevel=2,
            )
        elif self.solver == "liblinear" and self.fit_intercept:
            check_positive("intercept_scaling", _given(self.intercept_scaling))
            loss = replace(loss, intercept_scaling=_given(self.intercept_scaling))
        (fit,) = self._fit(data if self.class_weight is None else self._weighted(data), [loss])
        self.n_iter_ = np.array([fit.n_rounds], dtype=np.int32)
        return self

    def _penalty(self, n_classes: int = 0) -> tuple[float, float]:
        """Return ``C`` and ``l1_ratio``, as ``alpha``, ``penalty`` and ``multi_class`` change them."""
        if self.penalty not in ("l2", "l1", "elasticnet", "deprecated", None):
            raise ArgumentError(f"penalty must be 'l2', 'l1', 'elasticnet' or None. Got {self.penalty!r}.")
        if self.multi_class not in ("auto", "multinomial", "ovr", "deprecated"):
            raise ArgumentError(f"multi_class must be 'auto', 'multinomial' or 'ovr'. Got {self.multi_class!r}.")
        inverse = self._inverse_strength()
        ratio = checked_ratio(0.0 if self.l1_ratio is None and self.penalty != "elasticnet" else self.l1_ratio)
        ratio = 1.0 if self.penalty == "l1" else ratio
        if self.multi_class == "multinomial" and n_classes == 2:  # each class has half of the coefficients
            inverse, ratio = 2.0 * inverse / (1.0 + ratio), 2.0 * ratio / (1.0 + ratio)
        return np.inf if self.penalty is None else inverse, ratio

    def _without_penalty(self) -> str:
        return "set penalty = None" * (self._penalty()[0] < np.inf)

    def _inverse_strength(self) -> float:
        check_positive("C", inverse := _given(self.C))
        check_positive("alpha", self.alpha, or_zero=True)
        if self.alpha == 1.0:
            return float(inverse)
        if inverse != 1.0:
            raise ArgumentError(f"Only one of C and alpha = 1 / C may be set. Got {self.C} and {self.alpha}.")
        if self.alpha == np.inf:
            raise ArgumentError("alpha must be finite. Got inf.")
        return 1.0 / float(self.alpha) if self.alpha else np.inf

    def _weighted(self, data: FitInput) -> FitInput:
        """Return the rows with the weights of their classes."""

        def classes(targets: Array) -> NDArray[np.intp]:
            return np.asarray(np.maximum(targets, 0.0), np.intp)

        def counts(targets: Array, weights: Array) -> Any:
            return np.bincount(classes(targets), weights, len(self.classes_))

        if self.class_weight == "balanced":
            totals = data.total("class weights", lambda rows, _: vectors.total(counts, rows.targets, rows.weights))
            factors = totals.mean() / np.where(totals > 0.0, totals, np.inf)
        else:
            factors = compute_class_weight(self.class_weight, classes=self.classes_, y=self.classes_)
            if not (((factors >= 0.0) & (factors < np.inf)).all() and factors.any()):
                raise ArgumentError(f"class_weight must have finite numbers above 0. Got {self.class_weight}.")

        def weigh(targets: Array, weights: Array) -> Any:
            return weights * factors[classes(targets)]

        return data.changed(lambda rows: replace(rows, weights=vectors.mapped(weigh, rows.targets, rows.weights)))

    def _take_params(self, table: Array, dtype: Any, target_ndim: int) -> None:
        """Keep the difference of a softmax of two classes, as scikit-learn does."""
        super()._take_params(np.diff(table) if table.shape[1] == 2 else table, dtype, target_ndim)

    def decision_function(self, X: Any, *, offset: Any = None) -> Array:  # noqa: N803
        """Return the output for each class; with two classes only that of the second one."""
        outputs = self._outputs(X, offset)
        return outputs[:, 0] if outputs.ndim == 2 and outputs.shape[1] == 1 else outputs

    def _decisions(self, x: Any, offset: Any) -> Array:
        """Call `decision_function`, which a subclass may have without the argument ``offset``."""
        return self.decision_function(x) if offset is None else self.decision_function(x, offset=offset)

    def predict(self, X: Any, *, offset: Any = None) -> NDArray[Any]:  # noqa: N803
        """Return the most probable class of each sample."""
        has_own_outputs = type(self).decision_function is LogisticRegression.decision_function
        if len(getattr(self, "classes_", ())) > MIN_GROUP and offset is None and has_own_outputs:
            numbers = self._most_probable(new_features(self, X))
        else:
            numbers = predicted_classes(self._decisions(X, offset))
        found: NDArray[Any] = self.classes_[numbers]
        return found

    def _most_probable(self, features: Any) -> NDArray[np.intp]:
        """Return the number of each row's class, without an array of all rows times classes."""
        numbers, length = np.empty(features.shape[0], np.intp), max(1, MAX_OUTPUTS // len(self.classes_))
        table = self.coef_.T if sp.issparse(self.coef_) else np.ascontiguousarray(self.coef_.T)
        for start in range(0, len(numbers), length):
            outputs = safe_sparse_dot(features[start : start + length], table, dense_output=True)
            numbers[start : start + length] = (outputs + self.intercept_).argmax(axis=1)
        return numbers

    def predict_proba(self, X: Any, *, offset: Any = None) -> Array:  # noqa: N803
        """Return the probability of each class, shape (n_samples, n_classes)."""
        return self._per_class(X, offset, special.expit, special.softmax)

    def predict_log_proba(self, X: Any, *, offset: Any = None) -> Array:  # noqa: N803
        """Return the logarithm of the probability of each class, which does not underflow."""
        return self._per_class(X, offset, special.log_expit, special.log_softmax)

    def score(self, X: Any, y: Any, sample_weight: ArrayLike | None = None, *, offset: Any = None) -> float:  # noqa: N803
        """Return the accuracy."""
        predicted = self.predict(X) if offset is None else self.predict(X, offset=offset)  # a subclass may lack it
        return float(accuracy_score(y, predicted, sample_weight=sample_weight))

    def _per_class(self, features: Any, offset: Any, of_two: Any, of_many: Any) -> Array:
        outputs = self._decisions(features, offset)
        return np.asarray(of_two(np.column_stack([-outputs, outputs])) if outputs.ndim == 1 else of_many(outputs, 1))

    def sparsify(self) -> Self:
        """Store ``coef_`` as a CSR matrix."""
        check_is_fitted(self)
        self.coef_ = sp.csr_matrix(self.coef_)
        return self

    def densify(self) -> Self:
        """Store ``coef_`` as an array."""
        check_is_fitted(self)
        self.coef_ = self.coef_.toarray() if sp.issparse(self.coef_) else self.coef_
        return self

    def _loss_parameters(self) -> dict[str, Any]:
        inverse, ratio = self._penalty(len(self.classes_))
        found: dict[str, Any] = {"alpha": 1.0 / inverse, "class_weight": self.class_weight}
        if ratio:
            found |= {"l1_ratio": ratio, "solver": "saga"}
        if self.solver == "liblinear" and len(self.classes_) == 2:
            found["solver"] = self.solver
            if _given(self.intercept_scaling) != 1.0:  # scikit-learn warns of any value
                found["intercept_scaling"] = self.intercept_scaling
        return found


def _given(value: Any) -> Any:
    """Return 1 for the text that ``get_params`` of scikit-learn has in the place of that default."""
    return 1.0 if isinstance(value, str) and value == "deprecated" else value
