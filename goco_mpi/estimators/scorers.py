"""Score the fits of a path with a scorer of scikit-learn. That needs all held-out rows in one process."""

import copy
import inspect
import warnings
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np
import scipy.sparse as sp
from sklearn.metrics import get_scorer

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.fit_folds import FitArguments
from goco_mpi.linear.objectives import WeightedRows


def scorer_of(scoring: Any, classes: Any = None) -> Any:
    """Return the scorer for ``scoring``. Its metric gets all ``classes``, as some rows may lack one."""
    try:
        scorer = get_scorer(scoring)
    except ValueError:
        rule = "one of sklearn.metrics.get_scorer_names(), or a scorer"
        raise ArgumentError(f"scoring must be {rule}. Got {scoring!r}.") from None
    if classes is None or not hasattr(scorer, "_score_func"):
        return scorer
    known, scorer = inspect.signature(scorer._score_func).parameters, copy.copy(scorer)
    if "labels" in known:
        scorer._kwargs = {"labels": classes} | scorer._kwargs
    if "pos_label" in known and len(classes) == 2 and ("labels" in known or 1 not in classes.tolist()):
        scorer._kwargs = {"pos_label": classes[1]} | scorer._kwargs
    return scorer


@dataclass(frozen=True, eq=False)
class RowScorer:
    """A scorer with all ``rows`` of a fit."""

    scorer: Callable[..., float]
    rows: WeightedRows
    arguments: FitArguments

    def of_fit(self, model: Any, parts: Array, params: Array) -> float:
        """Return `PathPlan.scorer`, given a ``model`` of scikit-learn. An offset is the last feature of that model."""
        numbers, model, n_features = np.flatnonzero(parts), copy.copy(model), self.rows.features.shape[1]
        x, y = self.rows.features[numbers], self.rows.targets[numbers]
        table = params.reshape(n_features + model.fit_intercept, -1)
        model.coef_, model.intercept_ = table[:n_features].T, table[n_features:].sum(axis=0)
        if self.rows.offsets is not None:
            x = (sp.hstack if sp.issparse(x) else np.hstack)([x, self.rows.offsets[numbers, None]])
            model.coef_ = np.append(model.coef_, 1.0)[None]
        if hasattr(model, "classes_"):
            y = model.classes_[np.maximum(y, 0.0).astype(np.intp)]
        else:
            model.coef_, model.intercept_ = model.coef_[0], model.intercept_[0]
        return self.of_rows(model, x, y, parts)

    def of_rows(self, model: Any, x: Any, y: Any, parts: Array) -> float:
        """Return the score of the rows whose ``parts`` are above 0, with their weights and routed arguments."""
        numbers, routed, others = np.flatnonzero(parts), self.arguments.of_scorer, {}
        known = inspect.signature(getattr(self.scorer, "_score_func", self.scorer)).parameters
        if "force_finite" in known and not np.ptp(y):  # such a metric makes up a value for equal targets
            return np.nan
        for name, value in (routed or {}).items():
            others[name] = np.asarray(value)[numbers] if np.shape(value)[:1] == parts.shape else value
        if "sample_weight" in others:
            others["sample_weight"] = others["sample_weight"] * parts[numbers]
        elif routed is None and (self.arguments.has_weights or parts.max() > 1.0):
            if "sample_weight" in known:
                others["sample_weight"] = (self.rows.weights * parts)[numbers]
            else:
                warnings.warn("scoring takes no sample_weight, so that all held-out rows count alike.", stacklevel=1)
        try:
            return float(self.scorer(model, x, y, **others))
        except Exception as error:  # the user's code, which ends the fit on all ranks in this way
            raise ArgumentError(f"scoring fails on the held-out rows: {type(error).__name__}: {error}") from error
