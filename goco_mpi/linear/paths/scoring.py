"""The criteria of a path. The accuracy and R2 are those of a test; the loss alone takes one sum less."""

import math
from collections.abc import Callable

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.model_scores import scores_of
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.problem import Problem
from goco_mpi.pieces.sums import Sum, Sums, agreed

CRITERIA = ("loss", "accuracy", "r2", "auc")
"""Minus the mean loss; for classes the accuracy; for least squares R2; for two classes the AUC."""
N_BINS, FINEST, REACH = 1 << 15, 0.1, 1e4
"""For the AUC: the number of bins, and the distances from the mean output between which they grow, in deviations."""
N_REFINED, N_PARTS = 128, 256
WORK = 0.2


def held_out_scores(held_out: Problem, params: Array, criterion: str) -> Sums[tuple[float, float]]:
    """Return the mean loss of the rows, and one of the `CRITERIA`. NaN stands for one that is not defined."""
    objective = held_out.objective
    if criterion in ("accuracy", "r2"):
        found = yield from scores_of(objective, held_out.read, params)
        return found.loss, math.nan if found.score is None else found.score

    def outputs(rows: WeightedRows) -> Array:
        return rows.add_offsets(rows.matrix.times(params[rows.matrix.columns, None]))[:, 0]

    def first_term(piece: int) -> Array:
        rows = held_out.read(piece)
        of_outputs = rows.weights @ outputs(rows) if criterion == "auc" else 0.0
        return np.array([vectors.total(np.sum, rows.weights), objective.loss(params, rows), of_outputs])

    def squares(piece: int) -> Array:
        rows = held_out.read(piece)
        return np.array([rows.weights @ np.square(outputs(rows) - mean)])

    total = yield Sum("held-out loss", first_term, WORK)
    loss, mean = yield from agreed((total[1:] / total[0]).tolist())
    if criterion == "loss":
        return loss, -loss
    variance = yield from agreed(float((yield Sum("held-out variance", squares, WORK))[0] / total[0]))

    def places(rows: WeightedRows) -> Array:
        own = np.arcsinh((outputs(rows) - mean) / (FINEST * math.sqrt(variance))) / math.asinh(REACH / FINEST)
        return np.asarray(np.clip(np.nan_to_num(own + 1.0) * (N_BINS // 2), 0.0, N_BINS - 0.5))

    return loss, (yield from _auc(held_out, places))


def _auc(held_out: Problem, places: Callable[[WeightedRows], Array]) -> Sums[float]:
    """Return the AUC from a histogram of each class, and finer ones of the bins with most pairs of both classes."""

    def histograms(bins_of: Callable[[Array], NDArray[np.intp]], n_bins: int) -> Sums[Array]:
        def term(piece: int) -> Array:
            rows = held_out.read(piece)
            bins = bins_of(places(rows))
            found = np.bincount((bins + n_bins * (rows.targets > 0.0))[bins >= 0], rows.weights[bins >= 0], 2 * n_bins)
            return found.astype(np.float64)

        return np.reshape((yield Sum("held-out ranks", term, WORK)), (2, n_bins))

    def lead(negative: Array, positive: Array) -> float:
        """Return the weight of the pairs in the right order minus that in the wrong one, along the last axis."""
        return float(np.sum(positive * (2.0 * negative.cumsum(axis=-1) - negative - negative.sum(axis=-1)[..., None])))

    coarse = yield from histograms(lambda own: own.astype(np.intp), N_BINS)
    firsts = np.full(N_BINS, -N_PARTS)
    refined = yield from agreed(np.argsort(coarse.prod(axis=0), kind="stable")[-N_REFINED:])
    firsts[refined] = N_PARTS * np.arange(N_REFINED)
    fine = yield from histograms(
        lambda own: firsts[own.astype(np.intp)] + (own % 1.0 * N_PARTS).astype(np.intp), N_REFINED * N_PARTS
    )
    return float(0.5 + 0.5 * (lead(*coarse) + lead(*fine.reshape(2, N_REFINED, -1))) / coarse.sum(axis=1).prod())
