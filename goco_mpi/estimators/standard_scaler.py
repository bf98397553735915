"""`StandardScaler` with the statistics of the rows of all ranks."""

from dataclasses import dataclass
from typing import Any, Self

import numpy as np
import scipy.sparse as sp
import sklearn.preprocessing
from numpy.typing import ArrayLike
from sklearn.utils.validation import validate_data

from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.column_moments import column_moments, without_duplicates
from goco_mpi.estimators.comm_parameter import WithComm
from goco_mpi.estimators.fit_input import fit_input, is_empty, new_features
from goco_mpi.estimators.table_input import is_source
from goco_mpi.linear.problem import EPSILON
from goco_mpi.pieces.sums import Computation

MAX_ROUNDINGS = 1e6
"""A column is constant if it deviates by one rounding error per row, but at most by this many."""


@dataclass(eq=False, repr=False, kw_only=True)
class StandardScaler(WithComm, sklearn.preprocessing.StandardScaler):  # type: ignore[misc]
    """Scales columns to mean 0 and variance 1 over all ranks. Otherwise it is `sklearn.preprocessing.StandardScaler`.

    Parameters
    ----------
    copy, with_mean, with_std : bool
    distributed : bool or 'scaled_per_rank'
        Whether each rank calls ``fit`` with rows of its own, or with none. By default all must have the same rows.
    comm : MPI.Intracomm, optional
        The ranks that fit this model together. Default: all ranks of the job. ``MPI.COMM_SELF``: this rank alone.

    Examples
    --------
    >>> StandardScaler(distributed=True).fit_transform([[1.0], [5.0]]).tolist()
    [[-1.0], [1.0]]
    """

    copy: bool = True
    with_mean: bool = True
    with_std: bool = True
    distributed: bool | str = False
    comm: Any = None

    def __sklearn_tags__(self) -> Any:
        tags = super().__sklearn_tags__()
        tags.array_api_support = False
        return tags

    def set_callbacks(self, *callbacks: Any) -> Self:
        """Refuse scikit-learn's callbacks, which would never be called."""
        raise ArgumentError("set_callbacks is not supported. Leave it out.")

    def fit(self, X: Any, y: Any = None, sample_weight: ArrayLike | None = None) -> Self:  # noqa: N803
        """Measure the columns, without values that are NaN. Collective: every rank calls it."""
        self.__dict__.pop("n_samples_seen_", None)
        return self.partial_fit(X, y, sample_weight)

    def partial_fit(self, X: Any, y: Any = None, sample_weight: ArrayLike | None = None) -> Self:  # noqa: N803
        """Add more rows to the statistics. Collective: every rank calls it."""
        if is_source(X):
            raise ArgumentError("X must be an array or a frame. To scale the rows of a file, use goco run.")
        earlier = getattr(self, "n_samples_seen_", None)
        if earlier is not None and not is_empty(X):
            validate_data(self, X, reset=False, skip_check_array=True)
        data = fit_input(self, X, None, sample_weight, "none")
        if self.with_mean and sp.issparse(data.first.features):
            raise ArgumentError("with_mean must be False for sparse features, as centring would fill them.")
        rows = data.changed(without_duplicates)
        found = data.ranks.run(Computation("scaler", lambda: column_moments(rows, allow_nan=True)))
        weights, means, variances = found.weights, found.means, found.variances
        if earlier is not None:
            weights = weights + earlier
            old_means, old_variances = (np.nan_to_num(0.0 if old is None else old) for old in (self.mean_, self.var_))
            with np.errstate(invalid="ignore"):
                new, old, step = found.weights / weights, earlier / weights, np.nan_to_num(means) - old_means
            means = old_means + new * step
            variances = old * old_variances + new * np.nan_to_num(variances) + old * new * step**2
        deviations = np.sqrt(variances)
        deviations[deviations <= np.clip(weights, 1.0, MAX_ROUNDINGS) * EPSILON * np.abs(means)] = 1.0
        self.mean_: Any = means if self.with_mean or self.with_std else None
        self.var_: Any = variances if self.with_std else None
        self.scale_ = deviations if self.with_std else None
        counts = weights.astype(np.int64) if sample_weight is None and not (weights % 1.0).any() else weights
        self.n_samples_seen_ = counts[0] if np.ptp(counts) == 0 else counts
        return self

    def transform(self, X: Any, copy: bool | None = None) -> Any:  # noqa: N803
        """Return the scaled rows of this rank."""
        return new_features(self, X) if is_empty(X) else super().transform(X, copy)
