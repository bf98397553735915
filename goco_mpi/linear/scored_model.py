"""The model that a test or a fold scores: the one that a run would save if it had only the training rows of that fit.

A solver leaves 0 for a bin without rows, and spreads an effect over a pair and its columns. `Preparation.final_table`
mends that from the rows of each category. So these rows are counted again, without those that are held out. Only a
test has the groups of nested columns; a fold lacks them.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives import Objective
from goco_mpi.linear.preparation import Preparation
from goco_mpi.linear.problem import Columns, Piece, Problem
from goco_mpi.linear.without_events import is_unbounded, lacking, n_outcomes, outcomes_of
from goco_mpi.pieces.sums import Sum, Sums, agreed
from goco_mpi.pieces.terms import Term


def scored_params(training: Problem, params: Array) -> Sums[Array]:
    """Return the parameters to score, given the solution of a problem in which held-out rows have the weight 0."""
    prepared, objective = training.preparation, training.objective
    if prepared is None or prepared.category_starts is None:
        return params
    first = int(prepared.category_starts[0])
    is_weak = is_unbounded(objective, _strength(objective, first), is_table=True)
    if not is_weak and prepared.category_groups is None and prepared.category_bins is None:
        return params

    weights, counts = yield from _rows_of_categories(training, prepared, by_outcome=is_weak)
    sizes = counts.sum(axis=1)
    if not prepared.sizes_are_rows:
        sizes = np.where(sizes > 0.0, weights / objective.unit_weight, 0.0)
    has_all_classes = objective.is_regression or counts.any(axis=0).all()
    lacks = is_weak and has_all_classes and lacking(counts, objective.is_regression).any()
    groups = prepared.category_groups if prepared.scored_groups is None else prepared.scored_groups
    prepared = replace(prepared, category_counts=counts if lacks else None, category_groups=groups).with_sizes(sizes)
    return (yield from agreed(prepared.final_params(params, objective.n_outputs)))


def _strength(objective: Objective, feature: int) -> float:
    """Return both penalties on a feature beside the sum of the losses, as the user has given them."""
    penalty, settings, place = objective.penalty, objective.settings, feature * objective.n_outputs
    scale = 1.0 if settings is None or settings.scales is None else settings.scales[feature]
    strength = penalty.l2[place] / scale**2 + (0.0 if penalty.l1 is None else penalty.l1[place] / scale)
    return round(float(strength) / objective.unit_weight, 12)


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
    return sums[:, 0], sums[:, 1:].round()
