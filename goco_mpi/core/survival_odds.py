"""Compute how many workers may fail before a shard is lost, and how likely a loss is."""

import numpy as np

from goco_mpi.core.placement import Placement

MAX_EXACT_WORKERS = 16
"""Up to this size the probability is exact: it sums over all 65 536 sets of failed workers."""


def tolerated_failures(placement: Placement) -> int:
    """Return how many workers may fail, in the worst case, without the loss of a shard: min_k d_k - 1.

    Examples
    --------
    >>> from goco_mpi.core.placement import pairwise_balanced
    >>> tolerated_failures(pairwise_balanced(8, 16, 3, seed=0))
    2
    """
    return int(placement.replication.min()) - 1


def loss_probability(placement: Placement, failure_rate: float) -> float:
    """Return the probability that a shard is lost if each worker fails with probability ``failure_rate``.

    Exact for up to ``MAX_EXACT_WORKERS`` workers. For more it is an upper bound: the sum of rho^d_k over the different
    sets of holders.

    Parameters
    ----------
    placement : Placement
    failure_rate : float
        rho, in [0, 1].

    Examples
    --------
    >>> from goco_mpi.core.placement import uncoded
    >>> round(loss_probability(uncoded(2, 2), 0.1), 6)
    0.19
    """
    n = placement.n_workers
    if n > MAX_EXACT_WORKERS:
        holders = np.unique(placement.held, axis=1).sum(axis=0)
        return float(min((failure_rate**holders).sum(), 1.0))
    bits = 1 << np.arange(n)
    masks = np.unique(bits @ placement.held)
    failed = np.arange(1 << n)
    lost = np.zeros(1 << n, dtype=bool)
    for mask in masks:
        lost |= (failed & mask) == mask
    n_failed = ((failed[:, None] & bits) > 0).sum(axis=1)
    return float((failure_rate**n_failed * (1.0 - failure_rate) ** (n - n_failed))[lost].sum())
