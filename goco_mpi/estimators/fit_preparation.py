"""The steps of a linear model around its solver: the scales of the penalty, and the values without events."""

from dataclasses import replace
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.data.category_groups import with_groups
from goco_mpi.data.lacking_outcomes import examined
from goco_mpi.data.standardize import from_moments, sampled_deviations
from goco_mpi.estimators.column_moments import column_moments, without_duplicates
from goco_mpi.estimators.fit_input import FitInput
from goco_mpi.linear.objectives import LinearLoss
from goco_mpi.linear.preparation import Preparation
from goco_mpi.linear.without_events import is_unbounded, value_counts
from goco_mpi.pieces.sums import Computation


def deviations(data: FitInput) -> Array:
    """Return the standard deviation of each feature, or 1. Rows with a weight above 0 count alike. Collective."""
    rows = data.changed(lambda own: without_duplicates(replace(own, weights=np.sign(own.weights))))
    found = data.ranks.run(Computation("deviations", lambda: column_moments(rows, allow_nan=False)))
    return from_moments(found.means, found.variances).scale


def preparation_of(model: Any, data: FitInput) -> Preparation:
    """Return the classes and columns of a model as arrays that need no pickle. Collective with ``out``."""
    labels, names = (
        np.array(getattr(model, name).tolist()) if hasattr(model, name) else None
        for name in ("classes_", "feature_names_in_")
    )
    encoding = model.encoding_.to_array() if hasattr(model, "encoding_") else None
    arrays = [role for role, name in data.offsets.items() if name is None]
    prepared = Preparation(labels=labels, feature_names=names, encoding=encoding)
    if model.out is not None:
        found = data.over_parts(
            lambda parts, ranks: sampled_deviations([*parts.values()], data.n_features, ranks.gather)
        )
        prepared = replace(prepared, deviations=found)
    return replace(prepared, offset_arrays=np.array(arrays)) if arrays else prepared


def with_lacking_outcomes(prepared: Preparation, model: Any, data: FitInput, loss: LinearLoss) -> Preparation:
    """Return the preparation for values without events, if the penalty is too weak for them. Collective."""
    n_features, objective = data.n_features, replace(loss, scales=None).objective(1, intercept=False)
    if not is_unbounded(objective, loss.l1 + loss.l2, is_table=prepared.encoding is not None):
        return prepared
    counts = data.total("outcomes", lambda rows, _: value_counts(objective, rows, n_features))
    prepared = examined(prepared, counts, bool(model.fit_intercept), model.standard_errors is not None)
    return replace(prepared, warning=None) if loss.l1 + loss.l2 else prepared  # any penalty gives a finite optimum


def with_categories(prepared: Preparation, model: Any, data: FitInput, loss: LinearLoss) -> Preparation:
    """Return the preparation of a table with all that is known of its categories before the solver. Collective."""
    return with_groups(
        with_lacking_outcomes(prepared, model, data, loss),
        model.encoding_,
        data.over_parts,
        unit_weight=None if model.weights_are_counts is False else 1.0,
        has_errors=model.standard_errors is not None,
        is_positive=loss.positive,
    )
