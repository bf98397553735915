"""The graph of exact GOCO: groups of ranks, groups of such groups, and so on. Each level is one hop of a round.

A rank's partners in another group are all holders of one share, so it loses a group only if the job has lost a share.
"""

import itertools
import math
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property

import numpy as np

from goco_mpi.core.placement import Placement, of_pieces
from goco_mpi.core.topology import Topology, from_edges
from goco_mpi.pieces.piece_holders import PieceHolders

SIDE = 8
"""Ranks in a group, and groups in a group of groups."""
MAX_IN_ONE_GROUP = 16
"""Up to so many ranks, a second hop would cost more than the messages that it saves."""


def share_holders(n_ranks: int, copies: int) -> PieceHolders:
    """Return the holders of one share for each rank. All holders of a share are in one group.

    Examples
    --------
    >>> share_holders(8, 2).holders(7), share_holders(64, 2).holders(7)
    ([7, 0], [7, 15])
    """
    n_groups = 1 if n_ranks <= MAX_IN_ONE_GROUP else max(min(math.ceil(n_ranks / SIDE), n_ranks // copies), 1)
    return PieceHolders(n_ranks, n_ranks, copies, n_groups)


@dataclass(frozen=True, eq=False)
class Grid:
    """The ranks in nested *cells*. A cell of level 0 is one rank, one of level 1 is a group, and the last has all.

    In hop h a rank learns the sums of the other cells of level h that lie in its cell of level h + 1. Its partners in
    each of them are all holders of one share. So it only loses a cell if the job has lost a share.

    Attributes
    ----------
    holders : PieceHolders
        Of the shares, which have the numbers of their owners.
    n_shards : int

    Examples
    --------
    >>> grid = Grid(share_holders(64, 2), 64)
    >>> grid.n_hops, len(grid.topology.neighbors(0)), grid.cells(0, hop=0)
    (2, 21, [0, 8, 16, 24, 32, 40, 48, 56])
    """

    holders: PieceHolders
    n_shards: int

    @cached_property
    def _n_cells(self) -> list[int]:
        """The number of cells on each level."""
        n_groups = self.holders.groups.n_groups
        depth = next(depth for depth in itertools.count() if SIDE**depth >= n_groups)
        side = next(side for side in itertools.count(1) if side**depth >= n_groups)
        return [self.holders.n_ranks, n_groups, *(side**power for power in reversed(range(depth)))]

    @property
    def n_hops(self) -> int:
        """Number of hops in a round."""
        return len(self._n_cells) - 1

    def cell(self, rank: int, level: int) -> int:
        """Return the number of a rank's cell."""
        cell = self.holders.groups.group_of(rank) if level else rank
        for n_cells in self._n_cells[: level + 1]:
            cell %= n_cells
        return cell

    def cells(self, rank: int, hop: int) -> list[int]:
        """Return the cells whose models a rank adds up after a hop."""
        if hop == 0:
            return self.holders.groups.members(self.cell(rank, 1))
        return list(range(self.cell(rank, hop + 1), self._n_cells[hop], self._n_cells[hop + 1]))

    def hop_between(self, rank: int, other: int) -> int:
        """Return the hop in which two neighbours exchange messages."""
        return next(hop for hop in range(self.n_hops) if self.cell(rank, hop + 1) == self.cell(other, hop + 1))

    @cached_property
    def topology(self) -> Topology:
        """The graph of all hops."""
        ranks, edges = range(self.holders.n_ranks), list[tuple[int, int]]()
        for hop in range(self.n_hops):
            members: dict[int, list[int]] = {}
            for rank in ranks:
                members.setdefault(self.cell(rank, hop), []).append(rank)
            for cell, own in members.items():
                for other in self.cells(own[0], hop):
                    if other > cell:
                        edges += self._partners(own, members[other]) if hop else [(cell, other)]
        return from_edges(len(ranks), edges)

    def _partners(self, first: list[int], second: list[int]) -> Iterator[tuple[int, int]]:
        """Yield edges with which each rank of two cells reaches all holders of a share in the other one."""
        holders, found = self.holders, {rank: set[int]() for rank in first + second}
        for own, others in ((first, second), (second, first)):
            for place, rank in enumerate(own):
                known = {share for other in found[rank] for share in holders.held(other)}
                if not any(found[rank].issuperset(holders.holders(share)) for share in known):
                    for other in holders.holders(others[place * len(others) // len(own)]):
                        found[other].add(rank)
                        yield rank, other

    @cached_property
    def _shard_owners(self) -> PieceHolders:
        return PieceHolders(self.n_shards, self.holders.n_ranks, copies=1)

    def shards(self, share: int) -> range:
        """Return the shards of a share. With fewer shards than ranks some shares have none."""
        return self._shard_owners.block(share)

    def placement(self) -> Placement:
        """Return which rank holds which shard, and which one owns it."""
        owners = np.array([self._shard_owners.owner(shard) for shard in range(self.n_shards)])
        return Placement(of_pieces(self.holders).held[:, owners], owners)
