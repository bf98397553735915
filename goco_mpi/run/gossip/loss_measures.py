"""Measure the loss before the rounds: its curvature for the learning rate, and how much the shards differ."""

from collections.abc import Callable
from functools import partial

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.config.learning_rates import synchronous_curvature
from goco_mpi.core import metrics
from goco_mpi.core.custom_objective import CustomObjective
from goco_mpi.core.local_objective import RowObjective
from goco_mpi.core.step_size import noisy_curvature
from goco_mpi.data.standardize import ordered_sum
from goco_mpi.linear import objectives
from goco_mpi.mpi.process.start import MPI
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.run.setup import RankInput


def largest_curvature(session: Session, problem: RankInput) -> float:
    """Return the largest curvature of any rank at the start: gossip is stable if each step alone is. Collective."""
    start, local = problem.start, problem.layout.decoded(session.rank, problem.local)
    own = objectives.curvature(partial(local.hessian_product, start), local.n_params)
    if isinstance(local, CustomObjective):
        own = noisy_curvature(local.gradient, start, own, local.is_rounded(start))
    return float(session.comm.allreduce(own, MPI.MAX))


def curvature_of_mean(session: Session, problem: RankInput) -> float:
    """Return the curvature of the mean of all ranks at the start, for synchronous steps. Collective."""
    start, local = problem.start, problem.layout.decoded(session.rank, problem.local)

    def mean(function: Callable[[Array], Array], vector: Array) -> Array:
        total = np.empty_like(vector)
        session.comm.Allreduce(function(vector), total)
        return total / session.size

    first = session.comm.bcast  # ranks may round differently, so the numbers of rank 0 count
    product = partial(mean, partial(local.hessian_product, start))
    found = synchronous_curvature(problem.layout.config, product, local.n_params, local.quadratic, first)
    if isinstance(local, CustomObjective):
        is_rounded = session.comm.allreduce(local.is_rounded(start), MPI.LOR)
        found = noisy_curvature(partial(mean, local.gradient), start, found, is_rounded, first)
    return float(first(found))


def gradient_dissimilarity(on_time: Ranks, local: RowObjective, n_shards: int) -> float | None:
    """Return `goco_mpi.core.metrics.gradient_dissimilarity` of the shards' gradients at 0. Collective.

    Each shard's gradient is computed by the rank that owns the shard. The result is None if such a rank falls silent.
    """
    own = np.zeros(local.n_params + 2)
    for gradient in local.owned_gradients(np.zeros(local.n_params)):
        own += np.append(gradient, [float(gradient @ gradient), 1.0])
    totals = on_time.repeated(lambda ranks: ordered_sum({ranks.rank: own}, len(own), ranks))
    squares, n_added = totals[-2:].tolist()
    # The gradients above are (1/M) grad f_k, so that their squares have the factor 1/M^2.
    return metrics.gradient_dissimilarity(n_shards * squares, totals[:-2]) if n_added == n_shards else None
