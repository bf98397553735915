"""Assign shards to workers."""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import cached_property

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.errors import InputError, check_one_of, check_range
from goco_mpi.pieces.piece_holders import PieceHolders


@dataclass(frozen=True, eq=False)
class Placement:
    """An assignment of shards to workers.

    Attributes
    ----------
    held : ndarray of bool, shape (n_workers, n_shards)
        ``held[i, k]`` is true if worker i holds shard k. Every shard has a holder.
    owners : ndarray of int, shape (n_shards,), optional
        The holder that includes a shard in its loss. Default: the first one.

    Raises
    ------
    InputError
        If a shard has no holder, so that its data would be missing from the model.
    """

    held: NDArray[np.bool_]
    owners: NDArray[np.int64] | None = None

    def __post_init__(self) -> None:
        self.held.setflags(write=False)
        unheld = np.flatnonzero(~self.held.any(axis=0))
        if unheld.size:
            raise InputError(
                f"placement must give every shard a holder. {unheld.size} of {self.n_shards} shards "
                f"have none (shard {unheld[0]} first). Raise placement.replication, change the seed, "
                "or use placement.kind = 'pairwise_balanced'."
            )

    @property
    def n_workers(self) -> int:
        """Number of workers."""
        return int(self.held.shape[0])

    @property
    def n_shards(self) -> int:
        """Number of shards."""
        return int(self.held.shape[1])

    @cached_property
    def replication(self) -> NDArray[np.int64]:
        """d_k, the number of holders of each shard, shape (n_shards,)."""
        return np.asarray(self.held.sum(axis=0), dtype=np.int64)

    @cached_property
    def load(self) -> NDArray[np.int64]:
        """Number of shards each worker holds, shape (n_workers,)."""
        return np.asarray(self.held.sum(axis=1), dtype=np.int64)

    def holders(self, shard: int) -> list[int]:
        """Return the workers that hold ``shard``, ascending."""
        return [int(i) for i in np.flatnonzero(self.held[:, shard])]

    def shards_of(self, worker: int) -> list[int]:
        """Return the shards that ``worker`` holds, ascending."""
        return [int(k) for k in np.flatnonzero(self.held[worker])]

    def can_spare(self, workers: Collection[int]) -> bool:
        """Return whether the other workers hold all shards."""
        return bool(np.delete(self.held, list(workers), axis=0).any(axis=0).all())

    def owned_by(self, worker: int) -> list[int]:
        """Return the shards that ``worker`` includes in its loss. Each shard has one owner."""
        return [k for k in self.shards_of(worker) if self._owners[k] == worker]

    @cached_property
    def _owners(self) -> NDArray[np.int64]:
        return np.asarray(self.held.argmax(axis=0)) if self.owners is None else self.owners

    def overlap(self) -> NDArray[np.int64]:
        """Return the number of workers that hold both shards of each pair, shape (n_shards, n_shards)."""
        held = self.held.astype(np.int64)
        return np.asarray(held.T @ held)


def of_pieces(holders: PieceHolders) -> Placement:
    """Return which rank has the data of which piece of a sum, and which one owns it."""
    held = np.zeros((holders.n_ranks, holders.n_pieces), dtype=np.bool_)
    for piece in range(holders.n_pieces):
        held[holders.holders(piece), piece] = True
    return Placement(held, np.array([holders.owner(piece) for piece in range(holders.n_pieces)]))


def pairwise_balanced(n_workers: int, n_shards: int, replication: int | NDArray[np.int64], seed: int) -> Placement:
    """Place every shard k on exactly d_k workers, such that all pairs of shards share about equally many workers.

    Shards k and l have about d_k d_l / n_workers common holders. The loads of two workers differ by at most one shard.
    The placement is random and independent of the graph: replicas on neighbouring workers would mix more slowly.

    Parameters
    ----------
    n_workers, n_shards : int
    replication : int or ndarray of shape (n_shards,)
        d_k, between 1 and ``n_workers``.
    seed : int

    Raises
    ------
    InputError
        If a d_k is out of range.

    References
    ----------
    Bitar, Wootters & El Rouayheb, "Stochastic gradient coding for straggler mitigation in
    distributed learning", arXiv 1905.05383 (pairwise balanced schemes); GOCO, arXiv 2402.04193.

    Examples
    --------
    >>> placement = pairwise_balanced(8, 16, 3, seed=0)
    >>> sorted(set(placement.replication.tolist())), sorted(set(placement.load.tolist()))
    ([3], [6])
    """
    rng = stream(seed, Purpose.PLACEMENT)
    copies = np.broadcast_to(np.asarray(replication, dtype=np.int64), (n_shards,))
    for d in np.unique(copies):
        _check_replication(int(d), n_workers)
    # Each copy goes to a worker with the smallest load, then with the fewest shards in common with the holders so far,
    # and then at random. The workers take one copy each in every pass, so that no load needs to be counted.
    held, most_load = np.zeros((n_workers, n_shards), dtype=bool), int(copies.sum()) // n_workers + 1
    common = np.zeros((n_workers, n_workers if copies.max() > 1 else 0), np.min_scalar_type(most_load))
    taken, n_taken, ineligible = np.zeros(n_workers, np.int64), 0, 1 << 40
    for shard, n_copies in zip((order := rng.permutation(n_shards)).tolist(), copies[order].tolist(), strict=True):
        holders: list[int] = []
        overlap = np.zeros(n_workers, np.int64)
        for _ in range(n_copies):
            if holders:
                overlap += common[holders[-1]]
                overlap[holders[-1]] = ineligible
            cost = taken + overlap
            (candidates,) = (cost == cost[cost.argmin()]).nonzero()
            holders.append(worker := int(candidates[rng.integers(len(candidates)) if len(candidates) > 1 else 0]))
            held[worker, shard], taken[worker], n_taken = True, ineligible, n_taken + 1
            if n_taken % n_workers == 0:
                taken.fill(0)
        if n_copies > 1:
            ranks = np.array(holders)
            common[ranks[:, None], ranks] += 1
    return Placement(held)


def spread_over_nodes(placement: Placement, nodes: NDArray[np.int64], seed: int) -> Placement:
    """Return a placement in which workers have swapped copies, so that those of a shard are on different nodes.

    Each worker keeps its number of shards. A node with too many workers therefore keeps some shards to itself.

    Examples
    --------
    >>> spread = spread_over_nodes(pairwise_balanced(4, 8, 2, seed=0), np.array([0, 0, 1, 1]), seed=0)
    >>> spread.held[:2].sum(axis=0).tolist(), spread.load.tolist()
    ([1, 1, 1, 1, 1, 1, 1, 1], [4, 4, 4, 4])
    """
    held, (workers, shards) = placement.held.copy(), np.nonzero(placement.held)
    node_of = np.unique(nodes, return_inverse=True)[1][workers]  # of each copy
    counts = np.zeros((node_of.max() + 1, placement.n_shards), np.int64)
    np.add.at(counts, (node_of, shards), 1)
    rng = stream(seed, Purpose.PLACEMENT, round_=1)
    for copy in rng.permutation(len(shards)):
        shard, worker, node = shards[copy], workers[copy], node_of[copy]
        if counts[node, shard] == 1:
            continue
        keeps_its_nodes = (counts[node, shards] == 0) | (counts[node_of, shards] > 1)
        if len(others := np.flatnonzero((counts[node_of, shard] == 0) & keeps_its_nodes & ~held[worker, shards])):
            pair = np.array([copy, rng.choice(others)])
            held[workers[pair], shards[pair]] = False
            counts[node_of[pair], shards[pair]] -= 1
            shards[pair] = shards[pair[::-1]]
            held[workers[pair], shards[pair]] = True
            counts[node_of[pair], shards[pair]] += 1
    return Placement(held)


def fractional_repetition(n_workers: int, n_shards: int, replication: int, seed: int) -> Placement:
    """Split the workers into groups of size ``replication``, whose members hold the same shards.

    Raises
    ------
    InputError
        If ``replication`` does not divide ``n_workers``.

    References
    ----------
    Tandon, Lei, Dimakis & Karampatziakis, "Gradient coding", arXiv 1612.03301.
    """
    _check_replication(replication, n_workers)
    if n_workers % replication:
        raise InputError(
            f"placement.replication must divide n_workers = {n_workers} for 'fractional_repetition'. "
            f"Got {replication}. Use 'cyclic' or 'pairwise_balanced', which take any replication."
        )
    rng = stream(seed, Purpose.PLACEMENT)
    groups = rng.permutation(n_workers).reshape(-1, replication)
    held = np.zeros((n_workers, n_shards), dtype=bool)
    for group, shards in zip(groups, np.array_split(rng.permutation(n_shards), len(groups)), strict=True):
        held[np.ix_(group, shards)] = True
    return Placement(held)


def cyclic(n_workers: int, n_shards: int, replication: int, seed: int) -> Placement:
    """Place block b of the shards on the workers b, b+1, ..., b+d-1 (mod n) in a random order of the workers.

    The order is random so that replicas are not always on neighbouring workers of a ring.

    References
    ----------
    Tandon, Lei, Dimakis & Karampatziakis, "Gradient coding", arXiv 1612.03301.
    """
    _check_replication(replication, n_workers)
    return _on_successive(*cyclic_order(n_workers, n_shards, seed), replication)


def in_order(n_workers: int, n_shards: int, replication: int, seed: int) -> Placement:
    """Place block b of the shards on the workers b, b+1, ..., b+d-1 (mod n), for graphs whose nodes have own data.

    Examples
    --------
    >>> [in_order(3, 3, 2, seed=0).holders(shard) for shard in range(3)]
    [[0, 1], [1, 2], [0, 2]]
    """
    _check_replication(replication, n_workers)
    _, block_of = cyclic_order(n_workers, n_shards, seed)
    return _on_successive(np.arange(n_workers), block_of, replication)


def _on_successive(order: NDArray[np.int64], block_of: NDArray[np.int64], replication: int) -> Placement:
    held = np.zeros((len(order), len(block_of)), dtype=bool)
    for step in range(replication):
        held[order[(block_of + step) % len(order)], np.arange(len(block_of))] = True
    return Placement(held)


def cyclic_order(n_workers: int, n_shards: int, seed: int) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
    """Return the order of the workers that `cyclic` uses, and the block of each shard.

    Returns
    -------
    order : ndarray of shape (n_workers,)
        The worker at each position. It is the first holder of the block with that number.
    block_of : ndarray of shape (n_shards,)
        Blocks are consecutive shards, of sizes that differ by at most one. With few shards, some blocks are empty.
    """
    order = stream(seed, Purpose.PLACEMENT).permutation(n_workers)
    lengths = [len(block) for block in np.array_split(np.arange(n_shards), n_workers)]
    return order, np.repeat(np.arange(n_workers), lengths)


def bernoulli(n_workers: int, n_shards: int, replication: int, seed: int) -> Placement:
    """Place each shard on each worker with probability ``replication`` / ``n_workers``.

    Raises
    ------
    InputError
        If a shard ends up with no holder.
    """
    _check_replication(replication, n_workers)
    rng = stream(seed, Purpose.PLACEMENT)
    return Placement(rng.random((n_workers, n_shards)) < replication / n_workers)


def uncoded(n_workers: int, n_shards: int, replication: int = 1, seed: int = 0) -> Placement:
    """Place each shard on one random worker, with loads that differ by at most one shard."""
    return pairwise_balanced(n_workers, n_shards, 1, seed)


def _check_replication(replication: int, n_workers: int) -> None:
    check_range(
        "placement.replication",
        replication,
        1,
        n_workers,
        f"There are {n_workers} workers: use at most {n_workers}, which puts every shard on every "
        "worker, or start more.",
    )


KINDS: dict[str, Callable[[int, int, int, int], Placement]] = {
    "pairwise_balanced": pairwise_balanced,
    "fractional_repetition": fractional_repetition,
    "cyclic": cyclic,
    "bernoulli": bernoulli,
    "uncoded": uncoded,
    "in_order": in_order,
}


def build(kind: str, n_workers: int, n_shards: int, replication: int, seed: int) -> Placement:
    """Build a placement by name (a key of ``KINDS``).

    Raises
    ------
    InputError
        If the kind is unknown, or does not support these sizes.
    """
    check_one_of("placement.kind", kind, KINDS)
    return KINDS[kind](n_workers, n_shards, replication, seed)
