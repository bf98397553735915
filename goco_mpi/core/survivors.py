"""Compute new encoding weights after workers have failed, and how many may fail before a shard is lost.

The surviving holders of a shard take over the weight of the failed ones. With N workers, M shards, the set D of failed
workers and the encoding weights a_ik(D) on the placement without them, a coded gradient is

    g_i = ((N - |D|) / M) sum_k a_ik(D) grad f_k(x_i)

so that the mean over the survivors still estimates grad F. A shard is lost if no survivor ever finishes its gradient;
F then has no term for it. Every rank computes this on its own from the set of failed ranks.
"""

from collections.abc import Collection
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core import encoding
from goco_mpi.core.placement import Placement
from goco_mpi.core.schedule import unreached
from goco_mpi.core.topology import Topology

LOST_SHARD = "lost_shard"
DISCONNECTED = "disconnected"
"""Why failures stop a run: a shard has no holder left, or the survivors no longer form a connected graph."""
MAX_EXACT_WORKERS = 16
"""Up to this size the probability is exact: it sums over all 65 536 sets of failed workers."""


@dataclass(frozen=True, eq=False)
class Survivors:
    """The surviving workers, and the encoding weights that replace those of the failed ones.

    Attributes
    ----------
    alive : ndarray of bool, shape (n_workers,)
    lost_shards : tuple of int
        Shards without a surviving holder that ever finishes a gradient.
    weights : ndarray of shape (n_workers, n_shards)
        ((N - |D|) / M) a_ik(D); zero for failed workers and lost shards.
    connected : bool
        Whether there is a path between any two survivors.
    step_scale : float
        Factor in (0, 1] for automatic step sizes. Larger weights increase the curvature of a worker's objective:
        L_i(D) <= L_i max_k w_ik(D) / w_ik.
    """

    alive: NDArray[np.bool_]
    lost_shards: tuple[int, ...]
    weights: Array
    connected: bool
    step_scale: float

    def owned(self, worker: int, held: Collection[int]) -> NDArray[np.bool_]:
        """Return which of its shards ``worker`` includes in its loss: each shard has one owner among the survivors."""
        owner = (self.weights > 0.0).argmax(axis=0)
        return np.array([owner[k] == worker and self.weights[worker, k] > 0.0 for k in held], dtype=bool)


def survivors(
    kind: str,
    placement: Placement,
    completion_rates: Array,
    weights: Array,
    topology: Topology,
    failed: Collection[int],
) -> Survivors:
    """Return the surviving workers and their weights after some workers have failed.

    Parameters
    ----------
    kind : str
        Kind of encoding weights, a key of `goco_mpi.core.encoding.KINDS`.
    placement : Placement
        Placement before the failures.
    completion_rates : ndarray of shape (n_workers,)
    weights : ndarray of shape (n_workers, n_shards)
        a_ik before the failures.
    topology : Topology
    failed : collection of int
        At least one worker must survive.

    Examples
    --------
    >>> from goco_mpi.core.topology import complete
    >>> three = Placement(np.array([[1, 0, 1], [1, 1, 0], [0, 1, 1]], dtype=bool))
    >>> left = survivors("equal", three, np.ones(3), three.held / 2, complete(3), failed=[1])
    >>> left.weights.round(3).tolist(), left.lost_shards, round(left.step_scale, 3)
    ([[0.667, 0.0, 0.333], [0.0, 0.0, 0.0], [0.0, 0.667, 0.333]], (), 0.75)
    """
    n_workers, n_shards = placement.n_workers, placement.n_shards
    alive = np.ones(n_workers, dtype=bool)
    alive[list(failed)] = False
    kept = np.flatnonzero((completion_rates * alive) @ placement.held > 0.0)
    after = np.zeros((n_workers, n_shards))
    if kept.size:
        rows = np.flatnonzero(alive)
        left = Placement(placement.held[np.ix_(rows, kept)])
        after[np.ix_(rows, kept)] = encoding.build(kind, left, completion_rates[rows])
    n_alive = int(alive.sum())
    growth = n_alive / n_workers * np.divide(after, weights, out=np.zeros_like(after), where=weights > 0.0)
    first = int(np.flatnonzero(alive)[0])
    is_one_way = topology.changing is not None and unreached(topology.changing.flows(), np.flatnonzero(alive).tolist())
    return Survivors(
        alive=alive,
        lost_shards=tuple(int(k) for k in np.setdiff1d(np.arange(n_shards), kept)),
        weights=after * (n_alive / n_shards),
        connected=len(topology.without(failed).reachable_from(first)) == n_alive and not is_one_way,
        step_scale=1.0 / max(float(growth.max()), 1.0),
    )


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
