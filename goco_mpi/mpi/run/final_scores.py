"""Add up the test scores of a run over its ranks."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.local_objective import RowObjective
from goco_mpi.linear.model_scores import ModelScores, scores_of
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.sums import Computation, Sums, computed_alone


def scores_without_refit(session: Session, local: RowObjective, params: Array) -> ModelScores:
    """Return the test scores of parameters that are the same on all ranks. Collective."""
    final = params if local.preparation is None else local.preparation.final_params(params, local.objective.n_outputs)
    test: Any = local.test
    return summed_scores(
        session, lambda: scores_of(local.objective, lambda _: test, final), [] if test is None else [0]
    )


def summed_scores(session: Session, algorithm: Callable[[], Sums[ModelScores]], own: Sequence[int]) -> ModelScores:
    """Return the scores of an algorithm, of whose pieces this rank computes the ``own`` ones. Collective."""

    def total(term: Callable[[int], Any]) -> Array:
        return np.asarray(sum(session.comm.allgather(sum(map(term, own)))))  # a rank without pieces has a plain 0

    return computed_alone(Computation("scores", algorithm), total)
