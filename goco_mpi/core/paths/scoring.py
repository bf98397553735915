"""Score a model on the held-out rows of all ranks."""

from __future__ import annotations

import math

import numpy as np

from goco_mpi.core.objectives import WeightedRows
from goco_mpi.core.problem import Problem
from goco_mpi.core.sums import Sum, Sums, agreed
from goco_mpi.core.vectors import Array

CRITERIA = ("loss", "accuracy", "r2", "auc")
"""Minus the mean loss; for classes the accuracy; for least squares R2; for two classes the AUC."""
N_BINS, FINEST, REACH = 1 << 15, 1e-2, 1e6
"""For the AUC: the number of bins, and the distances from the mean output between which they grow, in deviations."""
WORK = 0.2


def held_out_scores(held_out: Problem, params: Array, criterion: str) -> Sums[tuple[float, float]]:
    """Return the mean loss of the rows, and one of the `CRITERIA`."""
    objective = held_out.objective

    def outputs(rows: WeightedRows) -> Array:
        return rows.add_offsets(rows.matrix.times(params[rows.matrix.columns, None]))[:, 0]

    def spread(rows: WeightedRows) -> Array:
        """Return the numbers whose distribution the criterion needs."""
        if criterion == "r2":
            return rows.targets if rows.offsets is None else rows.targets - rows.offsets
        if criterion == "accuracy":
            return np.asarray(objective.scores(params, rows.features, rows.targets, rows.offsets))
        return outputs(rows) if criterion == "auc" else np.zeros(rows.n_rows)

    def first_term(piece: int) -> Array:
        rows = held_out.read(piece)
        return np.array([rows.weights.sum(), objective.loss(params, rows), rows.weights @ spread(rows)])

    def squares(piece: int) -> Array:
        rows = held_out.read(piece)
        return np.array([rows.weights @ np.square(spread(rows) - mean)])

    def histograms(piece: int) -> Array:
        rows = held_out.read(piece)
        places = np.arcsinh((outputs(rows) - mean) / (FINEST * math.sqrt(variance))) / math.asinh(REACH / FINEST)
        bins = np.clip(np.nan_to_num(places + 1.0) * (N_BINS // 2), 0, N_BINS - 1).astype(np.intp)
        return np.bincount(bins + N_BINS * (rows.targets > 0.0), rows.weights, 2 * N_BINS).astype(np.float64)

    total = yield Sum("held-out loss", first_term, WORK)
    loss, mean = yield from agreed((total[1:] / total[0]).tolist())
    if criterion in ("loss", "accuracy"):
        return loss, -loss if criterion == "loss" else mean
    variance = yield from agreed(float((yield Sum("held-out variance", squares, WORK))[0] / total[0]))
    if criterion == "r2":
        return loss, 1.0 - 2.0 * loss / variance if variance > 0.0 else math.nan
    negative, positive = (yield Sum("held-out ranks", histograms, WORK)).reshape(2, -1)
    return loss, float(positive @ (negative.cumsum() - 0.5 * negative) / (positive.sum() * negative.sum()))
