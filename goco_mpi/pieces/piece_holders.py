"""The ranks that hold the pieces of a sum: each piece has an owner, and standby holders with a copy."""

import itertools
import math
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, NamedTuple, Self

import numpy as np
from numpy.typing import NDArray

from goco_mpi.pieces.rank_groups import RankGroups, default_n_groups
from goco_mpi.pieces.rank_hosts import hosts_notice, node_layout, ranks_by_node
from goco_mpi.pieces.terms import Term, added, as_term

PIECES_PER_RANK = 4, 7
"""Smallest and largest number of pieces of a rank by default. More make a slow rank cheaper, and every round longer."""
STOPPED_TOGETHER = 0.01
"""Fraction of the nodes that may be stopped at the same time without a loss of data, most likely."""


def default_n_pieces(n_ranks: int, copies: int = 2) -> int:
    """Return the number of pieces on a number of ranks: enough to spread those of one rank over the others.

    Examples
    --------
    >>> [default_n_pieces(n_ranks) for n_ranks in (1, 2, 8, 32)]
    [1, 8, 56, 224]
    >>> default_n_pieces(8, copies=1)
    8
    """
    if n_ranks == 1 or copies == 1:
        return n_ranks
    return n_ranks * int(np.clip(n_ranks - 1, *PIECES_PER_RANK))


def default_copies(n_ranks: int, ranks_per_node: int = 1, nodes: Sequence[int] = ()) -> int:
    """Return the number of holders of each piece: three if two nodes may be stopped at the same time, else two.

    Of 1,024 nodes, ten that are stopped hold both copies of some piece in half of all cases, and all of three copies in
    less than one case of a hundred.

    Examples
    --------
    >>> [default_copies(n_ranks) for n_ranks in (1, 100, 101, 1024)]
    [1, 2, 3, 3]
    >>> default_copies(800, ranks_per_node=8), default_copies(801, ranks_per_node=8)
    (2, 3)
    """
    n_nodes = len(set(nodes)) or math.ceil(n_ranks / ranks_per_node)
    return min(n_ranks, 2 if n_nodes * STOPPED_TOGETHER <= 1.0 else 3)


class Deal(NamedTuple):
    """The number of pieces that each rank owns, and about that which it holds; see `goco_mpi.pieces.deal`."""

    n_owned: tuple[int, ...]
    n_held: tuple[int, ...]


@dataclass(frozen=True)
class PieceHolders:
    """The holders of ``n_pieces`` pieces on ``n_ranks`` ranks.

    Each rank owns successive pieces. Their standby holders are the other ranks of its group in turn, so that the pieces
    of a slow rank are spread over as many ranks as possible. Each rank is the standby holder of as many pieces, give or
    take one. With ``copies = 1`` there are no standby holders, and the others wait for a slow rank.

    A deal *moves* the last pieces of some ranks to other owners. The order in which the pieces are added stays.

    Attributes
    ----------
    n_pieces, n_ranks : int
    copies : int
        Number of holders of each piece, if its group has so many ranks.
    n_groups : int
        0: as many as `default_n_groups` returns.
    ranks_per_node : int
        Successive ranks that share a node.
        A standby holder is on another node than the owner, if half of the others are. The copies of a node's pieces
        are dealt out over all other nodes.
    nodes : tuple of int
        The node of each rank, in any order. If given, it replaces ``ranks_per_node``.
    deal : Deal or None
        None: equal parts.
    slowness : mapping of int to float
        The time of each rank that was timed for a deal, relative to the fastest one.

    Examples
    --------
    >>> holders = PieceHolders(n_pieces=6, n_ranks=3)
    >>> [holders.owner(piece) for piece in range(6)], [holders.holders(piece) for piece in range(3)]
    ([0, 0, 1, 1, 2, 2], [[0, 1], [0, 2], [1, 2]])
    >>> holders.held(1)
    [0, 2, 3, 5]
    """

    n_pieces: int
    n_ranks: int
    copies: int = 2
    n_groups: int = 0
    ranks_per_node: int = 1
    nodes: tuple[int, ...] = ()
    deal: Deal | None = None
    slowness: Mapping[int, float] = field(default_factory=dict, compare=False)

    def on_hosts(self, hosts: Sequence[str]) -> Self:
        """Return the holders of the same pieces for the host of each rank."""
        ranks_per_node, nodes = node_layout(hosts)
        return replace(self, ranks_per_node=ranks_per_node, nodes=nodes)

    @cached_property
    def equal(self) -> Self:
        """The holders of the same pieces without a deal."""
        return replace(self, deal=None) if self.deal else self

    @property
    def can_be_dealt(self) -> bool:
        """Whether there are pieces to move. A job without copies keeps equal parts: its user has chosen to wait."""
        return min(self.copies, self.n_ranks) > 1 and self.n_pieces >= 2 * self.n_ranks

    def hosts_notice(self, hosts: Sequence[str], remedy: str = "") -> str | None:
        """Return a notice if sums with copies cannot spare one of several hosts."""
        voters = self.voters if self.n_ranks > 2 else []  # one of two ranks can choose alone
        return hosts_notice(hosts, self._holders_and_teams(), voters, remedy) if self.copies > 1 else None

    def needed_nodes(self) -> set[int]:
        """Return the nodes that have all holders of a piece, or a whole team."""
        nodes_of = ({self._node_of[rank] for rank in ranks} for ranks in self._holders_and_teams())
        return {min(nodes) for nodes in nodes_of if len(nodes) == 1}

    def keeps_majority(self, ranks: Collection[int]) -> bool:
        """Return whether most of some ranks remain if any one node stops; of a job on one node, if any rank does."""
        n_stopped = len(ranks_by_node(ranks, self._node_of)[0]) if len(set(self._node_of)) > 1 else 1
        return 2 * n_stopped < len(ranks)

    @cached_property
    def spares(self) -> frozenset[int]:
        """The ranks to which the deal gives no rows. They follow the solver, and take over if their team stops."""
        return frozenset(rank for rank, n in enumerate(self.deal.n_owned if self.deal else ()) if not n)

    @cached_property
    def groups(self) -> RankGroups:
        """The groups of ranks. Each adds up the pieces that its ranks own, and has their copies."""
        return RankGroups(self.n_ranks, self.n_groups or default_n_groups(self.n_ranks), self.nodes, self.spares)

    @cached_property
    def voters(self) -> list[int]:
        """The ranks that vote in agreements. They are far apart, and more of them may stop than holders of a piece.

        If one of three or more nodes would have half of them, the nodes provide an odd number in turn.

        Examples
        --------
        >>> PieceHolders(3, 3).voters, PieceHolders(40, 40).voters, PieceHolders(9, 9, ranks_per_node=4).voters
        ([0, 1, 2], [0, 8, 16, 24, 32], [0, 1, 4, 5, 8])
        """
        n_voters = min(self.n_ranks, 2 * max(self.copies, 2) + 1)
        of_nodes = ranks_by_node(range(self.n_ranks), self._node_of)
        ranks = list(itertools.chain(*of_nodes))
        voters = [ranks[self.n_ranks * place // n_voters] for place in range(n_voters)]
        if len(of_nodes) > 2 and 2 * len(ranks_by_node(voters, self._node_of)[0]) >= n_voters:
            in_turn = [rank for turn in itertools.zip_longest(*of_nodes) for rank in turn if rank is not None]
            voters = in_turn[: n_voters if n_voters % 2 else n_voters - 1]
        return sorted(voters)

    def block(self, rank: int) -> range:
        """Return a rank's equal part of the pieces. They are added first, whichever ranks compute them."""
        return range(self._first(rank), self._first(rank + 1))

    def kept(self, rank: int) -> range:
        """Return the pieces of its block that a rank owns. It sends their sum."""
        return self.block(rank)[: self.deal.n_owned[rank] if self.deal else None]

    @cached_property
    def moved(self) -> dict[int, int]:
        """The owner of each other piece, which it sends singly."""
        if self.deal is None:
            return {}
        ranks, n_owned = list(itertools.chain(*self.owners.values())), self.deal.n_owned
        pieces = [piece for rank in ranks for piece in self.block(rank)[n_owned[rank] :]]
        takers = [rank for rank in ranks for _ in range(n_owned[rank] - len(self.block(rank)))]
        return dict(zip(pieces, takers, strict=True))

    def own(self, rank: int) -> list[int]:
        """Return the pieces that a rank owns. The moved ones come first, so that its sum is its last message."""
        return [*(piece for piece, owner in self.moved.items() if owner == rank), *self.kept(rank)]

    def owner(self, piece: int) -> int:
        """Return the rank that computes a piece unless it is late."""
        return self.moved.get(piece, ((piece + 1) * self.n_ranks - 1) // self.n_pieces)

    @cached_property
    def owners(self) -> dict[int, list[int]]:
        """The ranks of each group whose blocks have pieces. Groups without pieces are left out."""
        members = {group: self.groups.members(group) for group in range(self.groups.n_groups)}
        owners = {group: [rank for rank in ranks if self.block(rank)] for group, ranks in members.items()}
        return {group: ranks for group, ranks in owners.items() if ranks}

    def pieces(self, group: int) -> list[int]:
        """Return the pieces that the ranks of a group own."""
        return [piece for rank in self.groups.members(group) for piece in self.block(rank)]

    def first_piece(self, group: int) -> int:
        """Return the first of the pieces of a group."""
        return self._first(self.owners[group][0])

    def holders(self, piece: int) -> list[int]:
        """Return the ranks that have the data of a piece: its owner, and those that compute it if the owner is late."""
        return self._holders[piece]

    def held(self, rank: int) -> list[int]:
        """Return the pieces of which a rank has the data."""
        return self._held[rank]

    @cached_property
    def n_teams(self) -> int:
        """Number of teams in each group. Each team adds up one part of a long vector.

        A rank sends about one vector more than a team has ranks, and a sum waits if a whole team does. The teams are
        therefore the smallest with which ``copies`` stopped ranks only delay a sum if they hold the same piece.

        Examples
        --------
        >>> [PieceHolders(default_n_pieces(n_ranks), n_ranks).n_teams for n_ranks in (2, 4, 8, 16, 32)]
        [1, 2, 4, 7, 10]
        """
        if self.deal is not None:  # the number of slices decides the bits of scalar products
            return self.equal.n_teams
        groups = self.groups

        def is_enough(team: list[int]) -> bool:
            pieces = (piece for rank in team for piece in self.own(rank))
            return len(team) > self.copies or any(set(self.holders(piece)) <= set(team) for piece in pieces)

        for n_teams in range(self.n_ranks // groups.n_groups // self.copies, 1, -1):
            if all(is_enough(team) for group in range(groups.n_groups) for team in self._teams(group, n_teams)):
                return n_teams
        return 1

    def lost(self, failed: set[int]) -> list[int]:
        """Return the pieces of which all holders have failed, or else those of groups in which a whole team has.

        Examples
        --------
        >>> PieceHolders(n_pieces=6, n_ranks=3).lost({1, 2})
        [2, 5]
        """
        if lost := [piece for piece in range(self.n_pieces) if failed.issuperset(self.holders(piece))]:
            return lost
        ended = {group for group in self.owners if any(map(failed.issuperset, self._teams(group, self.n_teams)))}
        return [piece for piece in range(self.n_pieces) if self.groups.group_of(self.owner(piece)) in ended]

    def total(self, value: Callable[[int], Term]) -> NDArray[Any]:
        """Return the sum of a function over all pieces, with the same bits as the sum of ranks that exchange them."""

        def sum_of(ranks: list[int]) -> NDArray[Any]:
            of_ranks = (added(as_term(value(piece)) for piece in self.block(rank)) for rank in ranks)
            return added(of_ranks, start=next(of_ranks))

        of_groups = map(sum_of, self.owners.values())
        return added(of_groups, start=next(of_groups))

    def _first(self, rank: int) -> int:
        return rank * self.n_pieces // self.n_ranks

    def _teams(self, group: int, n_teams: int) -> list[list[int]]:
        return [self.groups.team(group, part, n_teams) for part in range(n_teams)]

    def _holders_and_teams(self) -> list[list[int]]:
        return [*self._holders, *(team for group in self.owners for team in self._teams(group, self.n_teams))]

    @cached_property
    def _node_of(self) -> Sequence[int]:
        return self.nodes or [rank // self.ranks_per_node for rank in range(self.n_ranks)]

    @cached_property
    def _holders(self) -> list[list[int]]:
        if self.deal or self.nodes or 1 < self.ranks_per_node < self.n_ranks:
            return self._spread_over_nodes()
        found = []
        for owner in range(self.n_ranks):
            others = self._standby_ranks(owner)
            n_standby = min(self.copies - 1, len(others))
            between = len(others) // max(n_standby, 1)
            for place in range(len(self.own(owner))):
                standby = [others[(place + turn * between) % len(others)] for turn in range(n_standby)]
                found.append([owner, *standby])
        return found

    def _spread_over_nodes(self) -> list[list[int]]:
        """Return the holders of each piece, after giving each copy to the rank that has the fewest so far.

        A piece is on different nodes if it can be. The copies of one owner are spread first, then those of all owners,
        and then those of one node: over ranks, and over nodes. After a deal, they count relative to a rank's quota.
        """
        node, of_nodes = self._node_of, ranks_by_node(range(self.n_ranks), self._node_of)
        place_on_node = {rank: place for ranks in of_nodes for place, rank in enumerate(ranks)}
        # The job needs a node with most ranks in any case, and its copies might not fit into the other nodes.
        needed = {one for one, size in Counter(self.nodes).items() if 2 * size > self.n_ranks}
        candidates = [self._standby_ranks(owner) for owner in range(self.n_ranks)]
        found = [[self.owner(piece)] for piece in range(self.n_pieces)]
        of_all, quota = [0] * self.n_ranks, [self.n_pieces] * self.n_ranks
        if self.deal is not None:
            quota = [n_held - n_owned for n_owned, n_held in zip(*self.deal, strict=True)]
        of_owner, of_node, between_nodes = (Counter[tuple[int, int]]() for _ in range(3))

        def add_holder(holders: list[int]) -> None:
            owner, home, nodes = holders[0], node[holders[0]], {node[rank] for rank in holders} - needed

            def burden(rank: int) -> tuple[float, ...]:
                spread = of_node.get((home, rank), 0), between_nodes.get((home, node[rank]), 0)
                parts = ((n + 1) / max(quota[rank], 1) for n in (of_owner.get((owner, rank), 0), of_all[rank]))
                return node[rank] in nodes, max(of_all[rank] + 1 - quota[rank], 0), *parts, *spread

            rank = min((rank for rank in candidates[owner] if rank not in holders), key=burden)
            holders.append(rank)
            of_all[rank] += 1
            of_owner[owner, rank] += 1
            of_node[home, rank] += 1
            between_nodes[home, node[rank]] += 1

        turns = ((k, place, piece) for rank, place in place_on_node.items() for k, piece in enumerate(self.own(rank)))
        for *_, piece in sorted(turns):
            for _ in range(min(self.copies - 1, len(candidates[found[piece][0]]))):
                add_holder(found[piece])
        self._move_excess(found, [most - n for most, n in zip(quota, of_all, strict=True)])
        return found

    def _move_excess(self, found: list[list[int]], free: list[int]) -> None:
        """Move copies from ranks above their quota. The last ones may only have found room on their own node."""
        for holders in found:
            for place in [place for place, rank in enumerate(holders) if place and free[rank] < 0]:
                nodes = {self._node_of[rank] for rank in holders if rank != holders[place]}
                others = (rank for rank in self._standby_ranks(holders[0]) if self._node_of[rank] not in nodes)
                taker = next((rank for rank in others if free[rank] > 0), holders[place])
                free[holders[place]] += 1
                free[taker] -= 1
                holders[place] = taker

    def _standby_ranks(self, owner: int) -> list[int]:
        """Return the ranks that may hold copies of an owner's pieces, in turn."""
        group = self.groups.members(self.groups.group_of(owner))
        place = group.index(owner)
        others = [rank for rank in (*group[place + 1 :], *group[:place]) if rank not in self.spares]
        elsewhere = [rank for rank in others if self._node_of[rank] != self._node_of[owner]]
        if len(elsewhere) < self.copies - 1:
            return others
        return elsewhere if 2 * len(elsewhere) >= len(others) else others  # a few ranks would have too many copies

    @cached_property
    def _held(self) -> list[list[int]]:
        held: list[list[int]] = [[] for _ in range(self.n_ranks)]
        for piece, holders in enumerate(self._holders):
            for rank in holders:
                held[rank].append(piece)
        return held
