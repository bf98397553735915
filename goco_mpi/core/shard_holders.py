"""Give each shard of a placement an owner, so that a run with gossip can take exact sums."""

import bisect
from dataclasses import dataclass
from functools import cached_property

import numpy as np

from goco_mpi.core.placement import Placement
from goco_mpi.pieces.piece_holders import PieceHolders


@dataclass(frozen=True)
class ShardHolders(PieceHolders):
    """The shards of any placement as pieces, in the order of their owners.

    All ranks are one group, as a copy may be on any rank.

    Attributes
    ----------
    shards : tuple of int
        The shard of each piece.
    ranks : tuple of tuple of int
        The holders of each piece, its owner first.
    """

    shards: tuple[int, ...] = ()
    ranks: tuple[tuple[int, ...], ...] = ()

    def owner(self, piece: int) -> int:
        """Return the rank that computes a piece unless it is late."""
        return self.ranks[piece][0]

    def _first(self, rank: int) -> int:
        return bisect.bisect_left(self.ranks, (rank,))

    @cached_property
    def _holders(self) -> list[list[int]]:
        return [list(ranks) for ranks in self.ranks]


def shard_holders(placement: Placement) -> ShardHolders:
    """Return the holders of a placement, of which each owns as few shards as possible.

    Examples
    --------
    >>> from goco_mpi.core.placement import pairwise_balanced
    >>> holders = shard_holders(pairwise_balanced(8, 16, 2, seed=0))
    >>> {len(holders.own(rank)) for rank in range(8)}
    {2}
    """
    holders = [placement.holders(shard) for shard in range(placement.n_shards)]
    owned: list[list[int]] = [[] for _ in range(placement.n_workers)]
    limit = -(-placement.n_shards // placement.n_workers)
    for shard in range(placement.n_shards):
        while not _assign(shard, holders, owned, limit):
            limit += 1
    pieces = sorted(
        ((owner, *(rank for rank in holders[shard] if rank != owner)), shard)
        for owner, shards in enumerate(owned)
        for shard in shards
    )
    ranks, shards = zip(*pieces, strict=True)
    copies = int(placement.replication.min())
    return ShardHolders(placement.n_shards, placement.n_workers, copies, n_groups=1, shards=shards, ranks=ranks)


def with_even_owners(placement: Placement) -> Placement:
    """Return the same placement with the owners of `shard_holders`, unless it has chosen its own."""
    if placement.owners is not None:
        return placement
    holders, owners = shard_holders(placement), np.empty(placement.n_shards, np.int64)
    owners[list(holders.shards)] = [ranks[0] for ranks in holders.ranks]
    return Placement(placement.held, owners)


def _assign(shard: int, holders: list[list[int]], owned: list[list[int]], limit: int) -> bool:
    """Give a shard an owner, who may pass one on to make room. Return False if a rank would exceed the limit."""
    offers = dict.fromkeys(holders[shard], (shard, -1))  # the shard that a rank would take, and from which rank
    queue = list(offers)
    for rank in queue:
        if len(owned[rank]) < limit:
            taker = rank
            while taker >= 0:
                moved, giver = offers[taker]
                owned[taker].append(moved)
                if giver >= 0:
                    owned[giver].remove(moved)
                taker = giver
            return True
        for own in owned[rank]:
            others = [other for other in holders[own] if other not in offers]
            offers |= dict.fromkeys(others, (own, rank))
            queue += others
    return False
