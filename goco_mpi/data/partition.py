"""Division of samples into shards."""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.errors import InputError

Shards = list[NDArray[np.intp]]

BINS = 10
"""Groups of equal size that `dirichlet` forms from targets that are not class labels."""


def partition(
    kind: str,
    targets: NDArray[np.float64],
    n_shards: int,
    seed: int,
    concentration: float = 0.5,
    groups: NDArray[Any] | None = None,
) -> Shards:
    """Divide samples into shards.

    Parameters
    ----------
    kind : {'iid', 'by_label', 'in_order', 'dirichlet', 'dirichlet_equal', 'column'}
        ``iid``: at random. ``by_label``: sorted by target, equal targets in random order. ``in_order``: in the order
        of the source. The sizes of these shards differ by at most one. For the others see `dirichlet`,
        `dirichlet_equal` and `by_column`.
    targets : ndarray of shape (n_samples,)
    n_shards : int
    seed : int
    concentration : float
        For ``dirichlet`` and ``dirichlet_equal``; positive.
    groups : ndarray of shape (n_samples,), optional
        For ``column``: the group of each sample.

    Returns
    -------
    list of ndarray
        Sample indices of each shard. Every sample is in exactly one shard, and no shard is empty.

    Raises
    ------
    InputError
        If there are more shards than samples or groups.

    Examples
    --------
    >>> [shard.tolist() for shard in partition("by_label", np.array([2.0, 0.0, 1.0, 1.0]), 2, seed=0)][0][0]
    1
    """
    n_samples = len(targets)
    check_shards(n_shards, n_samples)
    if kind == "dirichlet":
        return dirichlet(targets, n_shards, seed, concentration)
    if kind == "dirichlet_equal":
        return dirichlet_equal(targets, n_shards, seed, concentration)
    if kind == "column":
        assert groups is not None
        return by_column(groups, n_shards)
    order = np.arange(n_samples)
    if kind != "in_order":
        order = stream(seed, Purpose.PARTITION).permutation(n_samples)
    if kind == "by_label":
        order = order[np.argsort(targets[order], kind="stable")]
    return np.array_split(order, n_shards)


def check_shards(n_shards: int, n_samples: int) -> None:
    """Raise an `InputError` if a shard would be empty."""
    if n_shards > n_samples:
        raise InputError(
            f"data.shards must be at most the number of training samples, {n_samples}. Got {n_shards}; by default "
            "there are several for each rank. Set a lower number, or use fewer ranks."
        )


def dirichlet(targets: NDArray[np.float64], n_shards: int, seed: int, concentration: float) -> Shards:
    """Divide the samples of each label among the shards in proportions drawn from a Dirichlet distribution.

    A small ``concentration`` gives each label to few shards, a large one divides it evenly. Shards have different
    sizes; an empty one gets a sample of the largest. Targets that are not class labels are grouped by `strata`.

    Parameters
    ----------
    targets : ndarray of shape (n_samples,)
    n_shards : int
        At most n_samples.
    seed : int
    concentration : float
        Positive.

    References
    ----------
    Hsu, Qi & Brown, "Measuring the effects of non-identical data distribution for federated visual classification",
    arXiv 1909.06335.

    Examples
    --------
    >>> [len(shard) for shard in dirichlet(np.repeat([0.0, 1.0], 50), 3, seed=1, concentration=1e6)]
    [34, 32, 34]
    """
    rng = stream(seed, Purpose.PARTITION)
    order = rng.permutation(len(targets))
    owner = np.empty(len(targets), np.intp)
    stratum = strata(targets)
    by_stratum = order[np.argsort(stratum[order], kind="stable")]
    for rows in np.split(by_stratum, np.flatnonzero(np.diff(stratum[by_stratum])) + 1):
        bounds = np.cumsum(rng.dirichlet(np.full(n_shards, concentration)))
        # Rounding may leave the last bound below 1.
        owner[rows] = np.minimum(
            np.searchsorted(bounds, (np.arange(len(rows)) + 0.5) / len(rows), side="right"), n_shards - 1
        )
    sizes = np.bincount(owner, minlength=n_shards)
    for empty in np.flatnonzero(sizes == 0):
        largest = int(sizes.argmax())
        owner[np.flatnonzero(owner == largest)[-1]] = empty
        sizes[largest] -= 1
        sizes[empty] = 1
    return _group_by_owner(owner, n_shards)


def dirichlet_equal(targets: NDArray[np.float64], n_shards: int, seed: int, concentration: float) -> Shards:
    """Fill shards of equal size, each with its own proportions of the labels from a Dirichlet distribution.

    It follows Acar et al., arXiv 2111.04263, but all free places draw their labels at once. If a label has too few
    samples, random places get them, and the others draw again among the remaining labels.
    """
    rng, stratum = stream(seed, Purpose.PARTITION), strata(targets)
    left = [rng.permutation(rows) for rows in _group_by_owner(stratum, 1) if len(rows)]
    proportions = rng.dirichlet(np.full(len(left), concentration), n_shards) + 1e-300  # any label may be the last
    owner, free = np.empty_like(stratum), np.bincount(np.arange(len(targets)) % n_shards)
    while free.any():
        chances = proportions * [len(rows) > 0 for rows in left]
        for label, counts in enumerate(rng.multinomial(free, chances / chances.sum(axis=1, keepdims=True)).T):
            takers = rng.permutation(np.repeat(np.arange(n_shards), counts))[: len(left[label])]
            taken, left[label] = np.split(left[label], [len(takers)])
            owner[taken] = takers
            free -= np.bincount(takers, minlength=n_shards)
    return _group_by_owner(owner, n_shards)


def strata(targets: NDArray[np.float64]) -> NDArray[np.intp]:
    """Return the number of each sample's label or, if the targets are not class labels, of its decile.

    Targets are class labels if they are whole numbers with at most ten different values, or one per ten samples.

    Examples
    --------
    >>> strata(np.array([7.0, -1.0, 7.0])).tolist()
    [1, 0, 1]
    >>> strata(np.array([0.1, 0.7, 0.3])).tolist()
    [0, 6, 3]
    """
    labels, numbers = np.unique(targets, return_inverse=True)
    if np.array_equal(labels, np.round(labels)) and len(labels) <= max(BINS, len(targets) // BINS):
        return numbers.astype(np.intp)
    # Equal targets stay together, in the decile of the first of them.
    first = np.searchsorted(np.sort(targets), targets)
    return np.asarray(first * BINS // len(targets), dtype=np.intp)


def by_column(groups: NDArray[Any], n_shards: int) -> Shards:
    """Divide samples into shards without dividing a group, such as the samples of one site or user.

    With as many groups as shards, each group is a shard, in the order of the group names. With more groups, the largest
    remaining group goes to the smallest shard until none is left. The samples of a shard stay in order.

    Parameters
    ----------
    groups : ndarray of shape (n_samples,)
    n_shards : int

    Raises
    ------
    InputError
        If there are fewer groups than shards.

    References
    ----------
    Graham, "Bounds on multiprocessing timing anomalies", SIAM J. Appl. Math. 17, 1969: longest processing time first.

    Examples
    --------
    >>> [shard.tolist() for shard in by_column(np.array(["b", "a", "b", "c"]), 2)]
    [[0, 2], [1, 3]]
    """
    names, numbers = np.unique(groups, return_inverse=True)
    if len(names) < n_shards:
        raise InputError(
            f"data.shards must be at most the number of values in the column of data.partition, {len(names)}: "
            f"a group of samples is never divided. Got {n_shards}."
        )
    shard_of = np.arange(len(names))
    if len(names) > n_shards:
        sizes, filled = np.bincount(numbers), np.zeros(n_shards, np.intp)
        for group in np.argsort(-sizes, kind="stable"):
            shard_of[group] = filled.argmin()
            filled[shard_of[group]] += sizes[group]
    return _group_by_owner(shard_of[numbers], n_shards)


def _group_by_owner(owner: NDArray[np.intp], n_shards: int) -> Shards:
    order = np.argsort(owner, kind="stable")
    return np.split(order, np.cumsum(np.bincount(owner, minlength=n_shards))[:-1])
