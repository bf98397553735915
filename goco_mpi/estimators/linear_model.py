"""The common part of the linear models: from rows to parameters, and from parameters to attributes.

The estimators are dataclasses. A parameter that an older pickle lacks therefore has its default.
"""

import copy
import warnings
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, ClassVar

import numpy as np
import scipy.sparse as sp
from numpy.typing import NDArray
from sklearn.base import BaseEstimator
from sklearn.exceptions import ConvergenceWarning
from sklearn.utils.extmath import safe_sparse_dot
from sklearn.utils.validation import check_is_fitted

from goco_mpi.compute.vectors import Array
from goco_mpi.data.named_warnings import explained
from goco_mpi.errors import ArgumentError, InputError, out_of_memory
from goco_mpi.estimators import standard_error_fits
from goco_mpi.estimators.checks import check_positive
from goco_mpi.estimators.comm_parameter import WithComm
from goco_mpi.estimators.contrasts import columns_of
from goco_mpi.estimators.fit_input import FitInput, is_empty, new_features
from goco_mpi.estimators.fit_preparation import deviations, preparation_of, with_categories, with_lacking_outcomes
from goco_mpi.estimators.fit_progress import FitProgress
from goco_mpi.estimators.linear_solver import UNFINISHED, TargetFit, solve
from goco_mpi.estimators.row_offsets import NO_OFFSETS, RowOffsets, take_roles
from goco_mpi.estimators.table_input import with_encoding
from goco_mpi.linear.covariance import Covariance
from goco_mpi.linear.objectives import LinearLoss
from goco_mpi.linear.objectives.base import offset_error
from goco_mpi.linear.paths.plan import PathPlan
from goco_mpi.linear.preparation import Preparation
from goco_mpi.record import memory

TOLERANCE = 1e-9
MAX_ITERATIONS = 1000
LARGE_COEFFICIENT = 10.0
"""Size of a coefficient from which arrays are searched for values without events."""


@dataclass(eq=False, repr=False, kw_only=True)
class LinearModel(WithComm, BaseEstimator):  # type: ignore[misc]  # scikit-learn has no types
    """The parameters of all linear models.

    Parameters
    ----------
    fit_intercept : bool
    tol : float
        The fit ends when the estimated remaining error is ``tol``^2 of the loss, in any units of the features.
    max_iter : int or None
        Largest number of gradients on all rows. None is 1,000.
    warm_start : bool
        Whether to start from ``coef_`` and ``intercept_``.
    distributed : bool or 'scaled_per_rank'
        Whether each rank calls ``fit`` with rows of its own, or with none. By default all must have the same rows.
        Scale such rows with `goco_mpi.StandardScaler`, as scikit-learn's only sees those of one rank.
        Features that each rank has scaled alone are refused, unless this is 'scaled_per_rank'.
    comm : MPI.Intracomm, optional
        The ranks that fit this model together. Default: all ranks of the job. ``MPI.COMM_SELF``: this rank alone.
    out : path, optional
        A directory for checkpoints, ``goco watch`` and ``goco report``. The same fit continues where it has stopped.
    verbose : int
        Whether rank 0 prints the loss of each iteration.
    random_state
        Not used.
    solver : str or None
        ``'goco'``: exact GOCO, for up to 1,000 parameters without an L1 penalty. Its iterations are rounds of gossip.
        Any other value: L-BFGS with exact sums, which always takes the same steps.
    standardize : bool
        Whether the penalty is that of features with the standard deviation 1. ``coef_`` stays in the units of the data.
    bins : list of str or dict, optional
        Columns of a frame or a table whose numbers become categories, as ``data.bins``.
    pairs : list of (str, str), optional
        Columns whose combinations are further categories, as ``data.pairs``.
    standard_errors : {'classical', 'robust'}, optional
        Compute them after the fit, which must have no penalty, one output, and at most 2,048 features.
    weights_are_counts : bool, optional
        Whether a weight counts equal observations, and is not the precision of one. Standard errors depend on that.

    Attributes
    ----------
    coef_, intercept_, n_iter_, n_features_in_, feature_names_in_
        As in scikit-learn.
    offsets_ : dict
        Only after a fit with ``offset`` or ``exposure``: for each of them the name of its column, or None.
    standard_errors_, intercept_error_, covariance_
        Only with ``standard_errors``: those of ``coef_`` and ``intercept_``, and their covariance with the intercept
        last. An error is NaN without an estimate, as for a category that has no base. See `coef_table`.
    """

    fit_intercept: bool = True
    tol: float = TOLERANCE
    max_iter: int | None = MAX_ITERATIONS
    warm_start: bool = False
    distributed: bool | str = False
    comm: Any = None
    out: str | Path | None = None
    verbose: int = 0
    random_state: int | None = None
    solver: str | None = None
    standardize: bool = False
    bins: Any = None
    pairs: Any = None
    standard_errors: str | None = None
    weights_are_counts: bool | None = None

    _counterpart: ClassVar[str]
    """The name of the same model in `sklearn.linear_model`."""

    def __sklearn_tags__(self) -> Any:
        tags = super().__sklearn_tags__()
        tags.input_tags.sparse = True
        return tags

    def __sklearn_is_fitted__(self) -> bool:
        return hasattr(self, "coef_")

    def _check_parameters(self) -> None:
        """Raise an error if a parameter is out of range, before any rows are read."""
        if self.tol is not None or type(self).tol is not None:
            check_positive("tol", self.tol, or_zero=True)
        if self.max_iter is not None:
            check_positive("max_iter", self.max_iter, or_zero=True)
        if not isinstance(self.out, str | Path | None) or self.out == "":
            raise ArgumentError(f"out must be the path of a directory, or None. Got {self.out!r}.")
        if self.standard_errors is not None:
            standard_error_fits.check_parameters(self, self._without_penalty())

    def _without_penalty(self) -> str:
        """Return the change of the parameters that removes the penalty; empty if there is none."""
        changes = {
            "set alpha = 0": getattr(self, "alpha", 0.0),
            "set positive = False": getattr(self, "positive", False),
        }
        return ", and ".join(change for change, value in changes.items() if np.any(value))

    def _fit(self, data: FitInput, losses: Sequence[LinearLoss], **options: Any) -> list[TargetFit]:
        """Fit the model to the rows, with one loss for each target, and set its attributes."""
        n_classes = losses[0].n_classes or 0
        n_outputs = n_classes if n_classes > 2 else len(losses)
        memory.check_model(data.n_features, n_outputs, memory.VECTORS_OF_FIT, data.on_time.gather)
        if data.offsets and (error := offset_error(losses[0].objective(1, False), "exposure" in data.offsets)):
            raise ArgumentError(error)
        for name in ("_covariance", "covariance_", "standard_errors_", "intercept_error_"):
            self.__dict__.pop(name, None)
        if self.standard_errors is not None:
            standard_error_fits.check_rows(self, data, losses)
        if self.standardize or data.standardize:
            scales = deviations(data)
            losses = [replace(loss, scales=scales) for loss in losses]
        intercept, plain = bool(self.fit_intercept), preparation_of(self, data)
        prepared = plain if plain.encoding is None else with_categories(plain, self, data, losses[0])
        data = replace(data, preparation=prepared)
        try:
            found = self._solve(data, losses, **options)
        except MemoryError as failure:
            raise out_of_memory(failure) from None
        table, prepared = np.hstack([fit.table for fit in found]), self._final_preparation(data, losses[0], found)
        if prepared.encoding is not plain.encoding:
            self.encoding_: Any = self.encoding_.from_array(prepared.encoding)
        self._take_params(prepared.final_table(table, intercept)[: len(table)], data.dtype, data.first.targets.ndim)
        take_roles(self, data.offsets)
        self._take_errors(getattr(self, "_covariance", None))
        for doubt in doubts(found, prepared):
            warnings.warn(doubt, ConvergenceWarning, stacklevel=3)
        return found

    def _final_preparation(self, data: FitInput, loss: LinearLoss, found: Sequence[TargetFit]) -> Preparation:
        """Return the preparation to save. Arrays are only checked for values without events if the fit is suspect."""
        largest = max(np.abs(fit.table).max() for fit in found)
        if data.preparation.encoding is None and (found[0].warning is not None or largest > LARGE_COEFFICIENT):
            return with_lacking_outcomes(data.preparation, self, data, loss)
        return data.preparation

    def _solve(
        self, data: FitInput, losses: Sequence[LinearLoss], with_singular_values: bool = False
    ) -> list[TargetFit]:
        """Return the optimum of each loss for these rows."""
        n_classes, intercept = losses[0].n_classes or 0, bool(self.fit_intercept)
        start = self._start(n_classes if n_classes > 2 else len(losses), data.n_features)
        max_rounds = MAX_ITERATIONS if self.max_iter is None else self.max_iter
        with self._progress(data, losses, max_rounds) as progress:
            found = solve(
                data,
                losses,
                start,
                progress,
                intercept=intercept,
                tolerance=TOLERANCE if self.tol is None else self.tol,
                max_rounds=max_rounds,
                with_singular_values=with_singular_values,
                by_gossip=self.solver == "goco",
            )
            table, prepared = np.hstack([fit.table for fit in found]), data.preparation
            if self.standard_errors is not None and found[0].warning != UNFINISHED.format(max_rounds):
                prepared = standard_error_fits.with_covariance(self, data, losses[0], table)
                self._covariance: Any = Covariance.stored(prepared)
            progress.finish(table, doubts(found, prepared), prepared)
        return found

    def _progress(
        self, data: FitInput, losses: Sequence[LinearLoss], max_rounds: int, path: PathPlan | None = None
    ) -> FitProgress:
        if self.out is None:
            return FitProgress(data, bool(self.verbose), path)
        from goco_mpi.estimators.fit_run import FitRun

        return FitRun(self, data, losses, max_rounds, path)

    def _start(self, n_outputs: int, n_features: int) -> Array | None:
        """Return the parameters of a warm start, as `_take_params` takes them."""
        if not self.warm_start or getattr(self, "coef_", None) is None:
            return None
        table = np.atleast_2d(self.coef_.toarray() if sp.issparse(self.coef_) else self.coef_)
        if table.shape != (n_outputs, n_features):
            warnings.warn(
                f"warm_start needs coef_ of shape {(n_outputs, n_features)}. Got {table.shape}. The fit starts at 0.",
                stacklevel=5,
            )
            return None
        intercepts = [np.broadcast_to(getattr(self, "intercept_", 0.0), n_outputs)] if self.fit_intercept else []
        return np.vstack([table.T, *intercepts], dtype=np.float64)

    def _take_params(self, table: Array, dtype: Any, target_ndim: int) -> None:
        """Set the attributes from a table with a row for each feature and the intercept, and a column per output."""
        n_features = len(table) - bool(self.fit_intercept)
        self.coef_: Any = np.array(table[:n_features].T, dtype, order="C")
        self.intercept_: Any = table[n_features:].sum(axis=0).astype(dtype)

    def _take_errors(self, covariance: Covariance | None) -> None:
        """Set the attributes of the standard errors, if there are any, in the shapes of the coefficients."""
        if covariance is None:
            return
        self._covariance, errors = covariance, covariance.errors()
        self.standard_errors_ = errors[:-1].reshape(self.coef_.shape)
        self.intercept_error_ = errors[-1:] if np.ndim(self.intercept_) else float(errors[-1])
        self.covariance_ = covariance.root @ covariance.root.T

    def coef_table(self, base: str | Sequence[str] = ()) -> dict[str, NDArray[Any]]:
        """Return the coefficients of a fit with ``standard_errors``, as the columns of a data frame.

        Parameters
        ----------
        base : str or sequence of str
            Categories such as ``"city=Rome"``, to which the others of their column are relative. By default that is
            the first one with which the most contrasts have an estimate, unless it has under 10 rows.

        Returns
        -------
        dict of str to ndarray
            ``name``, ``coefficient``, ``standard_error``, and the ends ``lower`` and ``upper`` of the 95 % interval.
            The intercept comes first. The last three are NaN without an estimate.
        """
        check_is_fitted(self)
        if not hasattr(self, "_covariance"):
            raise ArgumentError(
                "coef_table needs a fit that has converged, with standard_errors = 'classical' or 'robust'."
            )
        try:
            return columns_of(self, [base] if isinstance(base, str) else base)
        except InputError as error:
            raise ArgumentError(str(error)) from None

    def _outputs(self, x: Any, offset: Any = None, exposure: Any = None) -> Array:
        return self._outputs_and_offsets(x, offset, exposure)[0]

    def _outputs_and_offsets(self, x: Any, offset: Any, exposure: Any) -> tuple[Array, Array | None]:
        """Return the outputs of new rows, and the offsets in them."""
        check_is_fitted(self)
        given = NO_OFFSETS
        if not (self.distributed and is_empty(x)):
            given = RowOffsets(offset, exposure).for_model(getattr(self, "offsets_", {}), x)
        features = new_features(self, given.without_columns(x, getattr(self, "feature_names_in_", ())))
        outputs: Array = safe_sparse_dot(features, self.coef_.T, dense_output=True)
        outputs += self.intercept_
        if (offsets := given.total(x, len(outputs), self)) is not None:
            outputs += offsets if outputs.ndim == 1 else offsets[:, None]
        return outputs, offsets

    def _loss_parameters(self) -> dict[str, Any]:
        """Return the parameters with which scikit-learn's class minimises the same function."""
        names = ("alpha", "l1_ratio", "positive", "power", "link")
        return {name: value for name, value in self.get_params().items() if name in names}

    def to_sklearn(self) -> Any:
        """Return a fitted model of scikit-learn's own class; in a pipeline, if columns of a table are encoded."""
        check_is_fitted(self)
        model = self._new_counterpart()
        for name, value in vars(self).items():
            if name.endswith("_") and not name.startswith("_"):
                setattr(model, name, copy.copy(value))
        return with_encoding(model)

    def _new_counterpart(self) -> Any:
        import sklearn.linear_model

        kind = getattr(sklearn.linear_model, self._counterpart)
        return kind(fit_intercept=self.fit_intercept, **self._loss_parameters())


def doubts(found: Sequence[TargetFit], prepared: Preparation) -> list[str]:
    """Return the different warnings about some fits, with the names of their columns."""
    return list(dict.fromkeys(filter(None, (explained(fit.warning, prepared) for fit in found))))
