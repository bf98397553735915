"""The shared preconditioner of an experiment, with its learning rates: for ranks, simulations and replays."""

from __future__ import annotations

import numpy as np

from goco_mpi.config.layout import Layout, step_schedule
from goco_mpi.core import step_size, threads
from goco_mpi.core.methods import method_class
from goco_mpi.core.preconditioning.matrix_sums import AddUp, MatrixSums
from goco_mpi.core.preconditioning.relative_curvatures import of_all_shards, of_each_shard
from goco_mpi.core.preconditioning.shared_matrix import SharedMatrix
from goco_mpi.core.solvers.shard_terms import RowTerms
from goco_mpi.core.step_size import StepSchedule

CLASSIFICATION_RATE, CLASSIFICATION_DECAY = 1.9, 200.0
"""The first learning rate, and the limit of round times learning rate. The curvature falls far below that of P."""
REGRESSION_DECAY = 30.0


def precondition(layout: Layout, terms: RowTerms, add_up: AddUp) -> tuple[SharedMatrix, StepSchedule]:
    """Return the preconditioner and the learning rates. All ranks ask ``add_up`` for the same sums.

    Raises
    ------
    InputError
        If no model can be fitted to these features.
    """
    with threads.single_blas(), np.errstate(all="ignore"):
        sums = MatrixSums(terms, add_up, layout.n_workers / float(layout.placement.replication.mean()))
        is_given = layout.config.method.learning_rate is not None
        return sums.matrix, step_schedule(layout.config, 1.0) if is_given else _automatic_schedule(layout, sums)


def _automatic_schedule(layout: Layout, sums: MatrixSums) -> StepSchedule:
    options, classifies = layout.config.method, not sums.terms.objective.is_regression
    method, whole = method_class(options.kind), of_all_shards(sums)
    is_cautious = method.reaches_optimum or options.late_gradients == "reuse" or options.batch_size is not None
    if classifies and not is_cautious:  # gradients are bounded, so that the decay makes up for a step that is too long
        curvature = whole / CLASSIFICATION_RATE
    else:
        curvature = max(whole, _of_ranks(layout, sums, whole) / step_size.STABLE) * (2.0 if is_cautious else 1.0)
    decay = CLASSIFICATION_DECAY if classifies and options.batch_size is None else REGRESSION_DECAY
    tau = None if method.reaches_optimum else max(float(round(decay * curvature)), 1.0)
    return StepSchedule(step_size.from_curvature(curvature, options.learning_rate_scale), options.decay_rounds or tau)


def _of_ranks(layout: Layout, sums: MatrixSums, whole: float) -> float:
    """Estimate the largest curvature of a rank. Its shards exceed F in different directions, so that squares add up."""
    weights = layout.encoding_weights * layout.n_workers / layout.placement.n_shards
    excess = weights * np.maximum(of_each_shard(sums) - whole, 0.0)
    return float((whole * weights.sum(axis=1) + np.linalg.norm(excess, axis=1)).max())
