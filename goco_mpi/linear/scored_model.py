"""The model that a test or a fold scores: the one that a run would save if it had only the training rows of that fit.

A solver leaves 0 for a bin without rows, and spreads an effect over a pair and its columns. `Preparation.final_table`
mends that from the rows of each category. So these rows are examined again, without those that are held out.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, cast

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.nested_columns import category_blocks, groups_of, nested_links
from goco_mpi.linear.preparation import Category, Preparation
from goco_mpi.linear.problem import Columns, Piece, Problem
from goco_mpi.linear.without_events import is_unbounded, lacking, n_outcomes, outcomes_of
from goco_mpi.pieces.sums import Sum, Sums, agreed
from goco_mpi.pieces.terms import Term

Groups = NDArray[np.int32]
"""The groups of nested columns, as in `Preparation.category_groups`."""


def scored_params(training: Problem, params: Array, nested: Groups | None = None) -> Sums[tuple[Array, Groups | None]]:
    """Return the parameters to score, given the solution of a problem in which held-out rows have the weight 0.

    Also return the ``nested`` groups, once they are known. They save the search for the next fit to the same rows.
    """
    prepared = training.preparation
    if prepared is None or prepared.category_starts is None:
        return params, nested
    if not (is_weak(training) or prepared.category_groups is not None or prepared.category_bins is not None):
        return params, nested
    own, nested = yield from _own_preparation(training, nested, is_scored=True)
    return (yield from agreed(own.final_params(params, training.objective.n_outputs))), nested


def saved_preparation(whole: Problem) -> Sums[Preparation]:
    """Return the preparation for the model of a chosen penalty, which the caller has found too weak."""
    return (yield from _own_preparation(whole, None, is_scored=False))[0]


def _own_preparation(
    training: Problem, nested: Groups | None, is_scored: bool
) -> Sums[tuple[Preparation, Groups | None]]:
    """Return the preparation for the rows that have a weight and for this penalty, and the ``nested`` groups.

    If the model ``is_scored``, words that only occur in held-out rows count as unknown.
    """
    prepared, objective = cast("Preparation", training.preparation), training.objective
    by_outcome = not is_scored or is_weak(training)
    weights, counts = yield from _rows_of_categories(training, prepared, by_outcome)
    sizes = counts.sum(axis=1)
    if not prepared.sizes_are_rows:
        sizes = np.where(sizes > 0.0, weights / objective.unit_weight, 0.0)
    has_all_classes = objective.is_regression or counts.any(axis=0).all()
    lacks = by_outcome and has_all_classes and lacking(counts, objective.is_regression).any()
    prepared = replace(prepared, category_counts=counts if lacks else None)
    if (kinds := prepared.category_kinds) is None:
        return prepared.with_sizes(sizes), nested

    def blocks(piece: int) -> Iterator[tuple[NDArray[Any], Array]]:
        rows = training.read(piece)
        return category_blocks(prepared, rows, np.arange(rows.n_rows))

    if lacks and nested is None:
        is_known = (sizes > 0.0) | np.isin(kinds, (Category.BIN, Category.HASH)) | (not is_scored)
        nested = groups_of((yield from nested_links(prepared, blocks, is_known)), sizes)
    groups = np.empty((3, 0), np.int32) if prepared.category_groups is None else prepared.category_groups
    starts: NDArray[np.intp] = np.asarray(prepared.category_starts)[groups[0]]
    is_combination = kinds[starts] == Category.COMBINATION
    groups = groups[:, is_combination]
    if lacks and nested is not None:
        groups = np.hstack([groups, nested])
    return replace(prepared, category_groups=groups if groups.size else None).with_sizes(sizes), nested


def is_weak(problem: Problem) -> bool:
    """Return whether the penalty, as the user has given it, is too weak for values without events."""
    objective, starts = problem.objective, cast("Preparation", problem.preparation).category_starts
    feature = 0 if starts is None else int(starts[0])
    penalty, settings, place = objective.penalty, objective.settings, feature * objective.n_outputs
    scale = 1.0 if settings is None or settings.scales is None else settings.scales[feature]
    strength = penalty.l2[place] / scale**2 + (0.0 if penalty.l1 is None else penalty.l1[place] / scale)
    return is_unbounded(objective, float(strength) / objective.unit_weight, is_table=True)


def _rows_of_categories(problem: Problem, prepared: Preparation, by_outcome: bool) -> Sums[tuple[Array, Array]]:
    """Return the weight of each category, and its rows with a weight, perhaps by outcome. Other features have zeros."""
    objective, starts = problem.objective, np.asarray(prepared.category_starts)
    columns = Columns(objective.n_features, np.arange(objective.n_features))
    width = 1 + (n_outcomes(objective) if by_outcome else 1)

    def term(piece: int) -> Term:
        rows = problem.read(piece)
        values = np.zeros((rows.n_rows, width))
        values[:, 0] = rows.weights
        values[np.arange(rows.n_rows), 1 + (outcomes_of(objective, rows) if by_outcome else 0)] = rows.weights > 0.0
        return Piece(rows, columns).term(np.append(rows.matrix.pull_back(values), values.sum(axis=0)), width)

    total = (yield Sum("categories", term)).reshape(-1, width)
    sums = total[: starts[-1]].copy()
    if prepared.scale is not None and prepared.shift is not None:
        sums = sums * prepared.scale[:, None] + prepared.shift[:, None] * total[-1]
    sums[: starts[0]] = 0.0
    return (yield from agreed((sums[:, 0], sums[:, 1:].round())))
