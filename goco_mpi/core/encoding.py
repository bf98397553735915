"""Compute encoding weights: the weight a_ik of shard k in the coded gradient of worker i.

The coded gradient is g_i = (N/M) sum_k a_ik grad f_k(x_i) over the shards k that worker i holds, with N workers, M
shards and F = (1/M) sum_k f_k. Worker i finishes a gradient in a fraction q_i of the rounds, its completion rate. If
sum_i a_ik q_i = 1 for every shard, the mean of the g_i is an unbiased estimate of grad F. A step size therefore has the
same effect for any number of workers and shards.
"""

from collections.abc import Callable

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core.placement import Placement
from goco_mpi.errors import InputError, check_one_of


def mean_rate(placement: Placement, completion_rates: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return a_ik = 1 / (d_k (1 - p)), p the mean straggler probability.

    Parameters
    ----------
    placement : Placement
    completion_rates : ndarray of shape (n_workers,)
        q_i = 1 - p_i, in (0, 1].

    Returns
    -------
    ndarray of shape (n_workers, n_shards)
        Zero where worker i does not hold shard k.

    Notes
    -----
    Unbiased if all workers are late equally often, and biased if some are late more often than others.

    References
    ----------
    Li & Skoglund, arXiv 2402.04193.
    """
    rate = float(completion_rates.mean())
    return np.asarray(placement.held / (placement.replication * rate), dtype=np.float64)


def own_rate(placement: Placement, completion_rates: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return a_ik = 1 / (d_k q_i): each worker compensates for its own missing gradients.

    Parameters and result as for `mean_rate`.

    Notes
    -----
    Unbiased for unequal completion rates if all of them are positive. The part of a worker that never finishes is
    missing, as the other holders do not take it over (with `coverage` they do). A worker that seldom finishes has large
    weights, which increase the noise and the curvature of its coded objective.

    Examples
    --------
    >>> from goco_mpi.core.placement import Placement
    >>> own_rate(Placement(np.ones((2, 1), dtype=bool)), np.array([0.25, 1.0])).ravel().tolist()
    [2.0, 0.5]
    """
    inverse = np.divide(1.0, completion_rates, out=np.zeros_like(completion_rates), where=completion_rates > 0.0)
    return np.asarray(placement.held * inverse[:, None] / placement.replication, dtype=np.float64)


def coverage(placement: Placement, completion_rates: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return a_ik = 1 / sum_{j holds k} q_j: unbiased for unequal completion rates.

    Parameters and result as for `mean_rate`.

    Examples
    --------
    >>> from goco_mpi.core.placement import uncoded
    >>> weights = coverage(uncoded(2, 2), np.array([0.5, 1.0]))
    >>> weights.max(axis=1).tolist()
    [2.0, 1.0]
    """
    rate_of_shard = completion_rates @ placement.held
    return np.asarray(placement.held / rate_of_shard, dtype=np.float64)


def equal(placement: Placement, completion_rates: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return a_ik = 1 / d_k, which ignores the completion rates."""
    return np.asarray(placement.held / placement.replication, dtype=np.float64)


KINDS: dict[str, Callable[[Placement, NDArray[np.float64]], NDArray[np.float64]]] = {
    "mean_rate": mean_rate,
    "own_rate": own_rate,
    "coverage": coverage,
    "equal": equal,
}


def of_worker(
    kind: str, held: NDArray[np.bool_], completion_rates: NDArray[np.float64], worker: int, least_rate: float
) -> NDArray[np.float64]:
    """Return the weights a_ik of one worker for the completion rates that it knows; see `build`.

    Parameters
    ----------
    kind : {'mean_rate', 'own_rate', 'coverage'}
    held : ndarray of shape (n_workers, n_held), bool
        Which workers hold the shards of this worker.
    completion_rates : ndarray of shape (n_workers,)
    worker : int
    least_rate : float
        Lower bound for the sum of the holders' rates, so that weights stay finite.

    Returns
    -------
    ndarray of shape (n_held,)

    Examples
    --------
    >>> of_worker("coverage", np.array([[True], [True]]), np.array([1.0, 0.25]), 0, 0.01).tolist()
    [0.8]
    """
    if kind == "coverage":
        rates = completion_rates @ held
    else:
        rate = completion_rates.mean() if kind == "mean_rate" else completion_rates[worker]
        rates = np.count_nonzero(held, axis=0) * float(rate)
    return np.asarray(1.0 / np.maximum(rates, least_rate), dtype=np.float64)


def build(kind: str, placement: Placement, completion_rates: NDArray[np.float64]) -> NDArray[np.float64]:
    """Build the encoding weights named ``kind`` (a key of ``KINDS``), shape (n_workers, n_shards).

    Raises
    ------
    InputError
        If the kind is unknown, or all holders of a shard have the completion rate 0.
    """
    check_one_of("method.weights", kind, KINDS)
    check_all_used(placement, completion_rates)
    return KINDS[kind](placement, completion_rates)


def check_all_used(placement: Placement, completion_rates: NDArray[np.float64]) -> None:
    """Raise an `InputError` if all holders of a shard have the completion rate 0."""
    unused = np.flatnonzero(~placement.held.any(axis=0, where=completion_rates[:, None] > 0.0))
    if unused.size:
        raise InputError(
            f"Shard {unused[0]} would never be used: all ranks that hold it are set to never finish a gradient. "
            "Lower inject.probability or raise placement.replication."
        )
