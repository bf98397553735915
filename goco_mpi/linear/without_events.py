"""Values of a column whose training rows lack an outcome: they have no events, or not all classes.

Without a penalty the coefficient of such a value is infinite. The coefficients of a column can all move by one number
and the intercept by its opposite, so that a solver leaves any part of that infinity in the intercept. A new value has
only the intercept. `with_usual_values` therefore moves the coefficients such that a typical value has 0.

The *outcomes* of a classification are its classes. Those of a regression with a log link are a target of 0, and one
above 0, which is an *event*.
"""

from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives import Objective, WeightedRows
from goco_mpi.linear.objectives.features import entries_of

WEAK_PENALTY = 0.1 * (1.0 - 1e-6)
"""Strength beside the sum of the losses below which a penalty does not hold such a coefficient back: C above 10.

The border lies between the round values that users give, so that the rounding errors of a strength do not decide."""


def n_outcomes(objective: Objective) -> int:
    """Return the number of outcomes; 0 if the optimum does not need any."""
    if not objective.is_regression:
        return max(objective.n_outputs, 2)
    return 2 if objective.has_log_link and objective.target_error(np.zeros(1)) is None else 0


def outcomes_of(objective: Objective, rows: WeightedRows) -> NDArray[np.intp]:
    """Return the outcome of each row."""
    return (rows.targets if objective.n_outputs > 1 else rows.targets > 0.0).astype(np.intp)


def is_unbounded(objective: Objective, strength: float, is_table: bool) -> bool:
    """Return whether values without events need care, given the ``strength`` of both penalties together.

    Other data than tables have no new values. They only lack an optimum without any penalty.
    """
    return bool(strength < WEAK_PENALTY if is_table else not strength) and n_outcomes(objective) > 0


def value_counts(objective: Objective, rows: WeightedRows, n_features: int) -> Array:
    """Count the rows of each outcome in which a feature is 1, and those in which it is not 0.

    Returns
    -------
    ndarray of shape (2, n_features + 1, n_outcomes)
        The last feature stands for an intercept. Rows of weight 0 do not count.
    """
    counts = np.zeros((2, n_features + 1, n_outcomes(objective)))
    outcomes = outcomes_of(objective, rows)
    counts[:, -1] = np.bincount(outcomes[rows.weights > 0.0], minlength=counts.shape[2])
    for block in rows.blocks():
        x, own, counted = entries_of(rows.features, block), outcomes[block], rows.weights[block] > 0.0
        if isinstance(x, np.ndarray):
            for outcome in np.unique(own[counted]).tolist():
                values = x[counted & (own == outcome), :n_features]
                counts[:, :-1, outcome] += (values == 1.0).sum(axis=0), (values != 0.0).sum(axis=0)
            continue
        lengths = np.diff(x.indptr)
        places = x.indices.astype(np.intp) * counts.shape[2] + np.repeat(own, lengths)
        is_counted = np.repeat(counted, lengths) & (x.indices < n_features)
        for table, chosen in zip(counts, (x.data == 1.0, x.data != 0.0), strict=True):
            np.add.at(table.reshape(-1), places[chosen & is_counted], 1.0)
    return counts


def lacking(counts: Array, is_regression: bool) -> NDArray[np.bool_]:
    """Return the outcomes that values lack, given their counts of shape (n_values, n_outcomes). Zeros may lack."""
    found: NDArray[np.bool_] = (counts == 0.0) & counts.any(axis=1, keepdims=True)
    found[:, 0] &= not is_regression
    return found


def with_usual_values(table: Array, counts: Array, columns: Sequence[slice], is_regression: bool) -> Array:
    """Return parameters with which a value without training rows has the coefficient of a typical one.

    That is the median over the rows whose value has all outcomes, or else a mean in which all classes weigh alike.
    The outputs of the training rows stay.

    Parameters
    ----------
    table : ndarray of shape (n_features + 1, n_outputs)
        In the units of the data, with the intercept at the end.
    counts : ndarray of shape (n_features, n_outcomes)
        The training rows in which each feature is 1.
    columns : sequence of slice
        The features of some categorical columns.
    is_regression : bool

    Examples
    --------
    >>> table, counts = np.array([[11.0], [12.0], [-23.0], [0.0], [-13.0]]), np.array([[5, 9], [3, 1], [4, 0], [0, 0]])
    >>> with_usual_values(table, counts, [slice(4)], is_regression=True).ravel().tolist()
    [0.0, 1.0, -34.0, 0.0, -2.0]
    """
    table, has_one_output = table.copy(), table.shape[1] == 1
    for column in columns:
        sizes, lacks = counts[column].sum(axis=1), lacking(counts[column], is_regression)
        values = np.pad(table[column], ((0, 0), (int(has_one_output), 0)))
        values -= values[:, :1] if has_one_output else values.mean(axis=1, keepdims=True)
        complete = np.flatnonzero((sizes > 0.0) & ~lacks.any(axis=1))
        usual = _medians(values[complete], sizes[complete]) if len(complete) else _between(values, counts[column])
        values -= usual
        values[sizes == 0.0] = 0.0
        table[column] = np.diff(values) if has_one_output else values - values.mean(axis=1, keepdims=True)
        table[-1] += usual[1:] if has_one_output else usual - usual.mean()
    return table


def _between(values: Array, counts: Array) -> Array:
    """Return the outputs between those of the values of each class, with the odds of the classes in all rows."""
    return np.asarray(
        np.average(values, axis=0, weights=balanced(counts)) + rounded_log(counts.sum(axis=0) / counts[:, 0].sum())
    )


def balanced(counts: Array) -> Array:
    """Return weights of the values with which all outcomes weigh alike."""
    return np.asarray((counts / counts.sum(axis=0)).sum(axis=1))


def rounded_log(ratios: Array) -> Array:
    """Return logarithms without their last bits, which depend on the processor."""
    return np.asarray(np.log(ratios).round(4))


def _medians(values: Array, weights: Array) -> Array:
    """Return the weighted median of each column."""
    order = np.argsort(values, axis=0)
    places = (2.0 * weights[order].cumsum(axis=0) >= weights.sum()).argmax(axis=0)
    return np.asarray(np.take_along_axis(values, order, axis=0)[places, np.arange(values.shape[1])])
