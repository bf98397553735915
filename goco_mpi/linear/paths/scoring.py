"""The criteria of a path. The accuracy and R2 are those of a test; the loss alone takes one sum less."""

import math

import numpy as np

from goco_mpi.compute import vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.model_scores import scores_of
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.ranking import Points, Ranking
from goco_mpi.pieces.sums import Sum, Sums, agreed

CRITERIA = ("loss", "accuracy", "r2", "auc")
"""Minus the mean loss; for classes the accuracy; for least squares R2; for two classes the AUC."""
N_EDGES = 1 << 15
"""Outputs that divide the others into bins for the AUC. Each piece gives other quantiles of its own."""
DIGITS = 12
"""Digits of an output that count, so that equal rows are ties. BLAS rounds a row according to its place."""
WORK = 0.2


def held_out_scores(held_out: Problem, params: Array, criterion: str) -> Sums[tuple[float, float]]:
    """Return the mean loss of the rows, and one of the `CRITERIA`. NaN stands for one that is not defined."""
    objective = held_out.objective
    if criterion in ("accuracy", "r2"):
        found = yield from scores_of(objective, held_out.read, params)
        return found.loss, math.nan if found.score is None else found.score

    def term(piece: int) -> Array:
        rows = held_out.read(piece)
        return np.array([vectors.total(np.sum, rows.weights), objective.loss(params, rows)])

    weight, total = yield Sum("held-out loss", term, WORK)
    loss = yield from agreed(float(total / weight))
    return loss, -loss if criterion == "loss" else (yield from _auc(held_out, params))


def _auc(held_out: Problem, params: Array) -> Sums[float]:
    """Return the AUC from a histogram of each class. Each edge has its own bin, and so have the outputs between two."""
    n_per_piece = max(N_EDGES // held_out.n_pieces, 1)

    def outputs(rows: WeightedRows) -> Array:
        fractions, exponents = np.frexp(rows.add_offsets(rows.matrix.times(params[rows.matrix.columns, None]))[:, 0])
        return np.asarray(np.ldexp(fractions.round(DIGITS), exponents))

    def sample(piece: int) -> Array:
        own, table = np.unique(outputs(held_out.read(piece))), np.zeros((held_out.n_pieces, n_per_piece))
        if len(own):
            table[piece] = own[(np.arange(piece, table.size, held_out.n_pieces) * len(own)) // table.size]
        return table.ravel()

    def histograms(piece: int) -> Array:
        own = outputs(rows := held_out.read(piece))
        bins = np.searchsorted(edges, own) + np.searchsorted(edges, own, side="right")
        return np.bincount(bins + n_bins * (rows.targets > 0.0), rows.weights, 2 * n_bins).astype(np.float64)

    edges = yield from agreed(np.unique((yield Sum("held-out outputs", sample, WORK))))
    n_bins = 2 * len(edges) + 1
    weights = (yield Sum("held-out ranks", histograms, WORK)).reshape(2, n_bins)
    if not weights.any(axis=1).all():
        return math.nan
    classes, bins = np.nonzero(weights)
    return Ranking(Points(classes, bins.astype(np.float64), weights[classes, bins]), np.zeros(2)).auc_of_two()
