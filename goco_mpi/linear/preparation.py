"""The preparation of samples for training, which a prediction must repeat."""

from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.linear.empty_bins import nearest_features
from goco_mpi.linear.inner_columns import Categories, with_effects_outside
from goco_mpi.linear.without_events import with_usual_values

ONLY_FOR_TRAINING = ("category_bins", "category_kinds", "sizes_are_rows", "scored_scales")


class Category(IntEnum):
    """The kinds of categorical features. Bins and hashes exist even if no row has them."""

    WORD = 0
    BIN = 1
    HASH = 2
    COMBINATION = 3


@dataclass(frozen=True, eq=False)
class Preparation:
    """Labels, names and scaling of the samples.

    Attributes
    ----------
    labels : ndarray of shape (n_classes,) or None
        Numbers or words. The position of a label is its class. None for a regression.
    shift, scale : ndarray of shape (n_features,) or None
        Features were replaced by (feature - shift) / scale. None if they were not scaled.
    feature_names : ndarray of str, shape (n_features,), or None
        None if the features have no names.
    first_feature : ndarray of int, shape ()
        Number of the first feature in an svmlight file: 0 or 1.
    encoding : ndarray of uint8 or None
        For a table, the bytes of its `goco_mpi.data.tables.encoding.Encoding`. ``feature_names`` are then its columns.
    offset_arrays : ndarray of str or None
        ``'offset'``, ``'exposure'`` or both, if a fit got them as numbers. ``encoding`` names those that were columns.
    warning : ndarray of str, shape (), or None
        Names the values whose rows have no events, or lack a class, if there is no penalty.
    category_starts : ndarray or None
        For a table with categories: the first feature of each categorical column, and the end of the last one.
    category_counts : ndarray or None
        If a category lacks an outcome and the penalty is weak: the rows of each feature by outcome.
    category_sizes : ndarray of shape (n_features,), or None
        With standard errors, bins or groups: the training rows of each category.
    sizes_are_rows : ndarray of bool, shape (), or None
        True if each row counts once in these sizes, instead of with its weight.
    category_bins : ndarray of shape (2, n_features), or None
        With bins: the two coordinates of each category in `goco_mpi.linear.empty_bins`.
    category_groups : ndarray or None
        For pairs, and for nested columns with such a value: the groups of `goco_mpi.linear.inner_columns`.
    category_kinds : ndarray of shape (n_features,), or None
        The `Category` of each feature, if its coefficient may move. A gap counts as a word.
    nearest_bins : ndarray of shape (n_features,), or None
        The feature whose coefficient each one gets. It is another one for a bin without training rows,
        and for its combinations.
    first_intercept : ndarray of shape (), or None
        With offsets, for methods that only take gradient steps. Their step size follows from the curvature there.
    scored_scales : ndarray or None
        With ``model.refit`` and a test by groups or time: the scales of the first features without the test rows,
        relative to those of all rows.
    deviations : ndarray of shape (n_features,) or None
        Estimates of the standard deviations of the features, unless ``scale`` has them. Only a report uses them.
    covariance : ndarray of shape (), or None
        With standard errors: the fields of the `goco_mpi.linear.covariance.Covariance` of `final_table`.
    """

    labels: NDArray[Any] | None = None
    shift: NDArray[np.float64] | None = None
    scale: NDArray[np.float64] | None = None
    feature_names: NDArray[np.str_] | None = None
    first_feature: NDArray[np.int64] | None = None
    encoding: NDArray[np.uint8] | None = None
    offset_arrays: NDArray[np.str_] | None = None
    warning: NDArray[np.str_] | None = None
    category_counts: NDArray[np.float64] | None = None
    category_starts: NDArray[np.int64] | None = None
    first_intercept: NDArray[np.float64] | None = None
    deviations: NDArray[np.float64] | None = None
    covariance: NDArray[Any] | None = None
    category_sizes: NDArray[np.float64] | None = None
    category_groups: NDArray[np.int32] | None = None
    nearest_bins: NDArray[np.intp] | None = None
    category_bins: NDArray[np.int32] | None = None
    sizes_are_rows: NDArray[np.bool_] | None = None
    scored_scales: NDArray[np.float64] | None = None
    category_kinds: NDArray[np.int8] | None = None

    def stored(self) -> dict[str, Any]:
        """Return the arrays that a trained model needs, by name."""
        return {name: one for name, one in vars(self).items() if one is not None and name not in ONLY_FOR_TRAINING}

    def with_sizes(self, sizes: NDArray[np.float64]) -> Preparation:
        """Return the preparation for so many training rows of each category. One without rows is in no group."""
        groups, nearest = self.category_groups, None
        if self.category_bins is not None and self.category_starts is not None:
            nearest = nearest_features(self.category_bins, self.category_starts.tolist(), sizes)
        groups = None if groups is None else groups[:, sizes[groups[2]] > 0.0]
        return replace(self, category_sizes=sizes, category_groups=groups, nearest_bins=nearest)

    def first_params(self, n_params: int) -> NDArray[np.float64]:
        """Return the parameters at which a run begins."""
        params = np.zeros(n_params)
        params[-1] = 0.0 if self.first_intercept is None else self.first_intercept
        return params

    def in_units(self, table: NDArray[np.float64], intercept: bool) -> NDArray[np.float64]:
        """Return a solver's parameters in the units of the data, always with an intercept at the end."""
        table = table.copy() if intercept else np.pad(table, ((0, 1), (0, 0)))
        if self.scale is not None and self.shift is not None:
            table[:-1] /= self.scale[:, None]
            table[-1] -= self.shift @ table[:-1]
        return table

    def final_table(self, table: NDArray[np.float64], intercept: bool) -> NDArray[np.float64]:
        """Return the model for a solver's parameters, which have a column per output and perhaps an ``intercept``.

        It is `in_units`, and gives new categories a usual output. All training rows keep their outputs.
        """
        table = self.in_units(table, intercept)
        if self.category_starts is None:
            return table
        counts, starts, is_regression = self.category_counts, self.category_starts.tolist(), self.labels is None
        columns = list(map(slice, starts, starts[1:], strict=False))
        if (groups := self.category_groups) is not None and self.category_sizes is not None:
            known = Categories(starts, self.category_sizes, counts, is_regression)
            table = with_effects_outside(table, groups, known, intercept)
            columns = [column for place, column in enumerate(columns) if place not in groups[0]]
        if counts is not None and intercept:
            table = with_usual_values(table, counts, columns, is_regression)
        if self.nearest_bins is not None:
            table[:-1] = table[self.nearest_bins]
        return table

    def final_params(self, params: NDArray[np.float64], n_outputs: int) -> NDArray[np.float64]:
        """Return the parameters of `final_table` for scaled rows, such as the test rows."""
        moves = self.category_counts, self.category_groups, self.nearest_bins
        if self.category_starts is None or all(one is None for one in moves):
            return params
        given = params.reshape(-1, n_outputs)
        table = self.final_table(given, intercept=len(given) > self.category_starts[-1])
        if self.scale is not None and self.shift is not None:
            table[-1] += self.shift @ table[:-1]
            table[:-1] *= self.scale[:, None]
        return table[: len(given)].reshape(-1)
