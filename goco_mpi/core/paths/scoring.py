"""Score a model on the held-out rows of all ranks."""

from __future__ import annotations

import numpy as np

from goco_mpi.core.problem import Problem
from goco_mpi.core.sums import Sum, Sums
from goco_mpi.core.vectors import Array

CRITERIA = ("loss", "accuracy", "r2")


def held_out_scores(held_out: Problem, params: Array, criterion: str) -> Sums[tuple[float, float]]:
    """Return the mean loss of the rows, and their criterion."""

    def term(piece: int) -> Array:
        rows = held_out.read(piece)
        return np.array([rows.weights.sum(), held_out.objective.loss(params, rows)])

    weight, loss = (yield Sum("held-out loss", term, 0.2)).tolist()
    return loss / weight, -loss / weight
