"""Groups of ranks. Each adds up its own part of a sum, and passes it on to the others.

With N ranks in one group each sends N - 1 messages for a sum. In about sqrt(N) groups it sends about 2 sqrt(N).
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import cached_property

from goco_mpi.pieces.rank_hosts import ranks_by_node

MAX_IN_ONE_GROUP = 32
"""Up to so many ranks all exchange their messages directly."""
MIN_GROUP = 16
"""Smallest size of a group by default, so that the work of a slow rank is spread over enough others."""


def default_n_groups(n_ranks: int) -> int:
    """Return the number of groups for a number of ranks.

    Examples
    --------
    >>> [default_n_groups(n_ranks) for n_ranks in (8, 32, 64, 256, 1024)]
    [1, 1, 4, 16, 32]
    """
    if n_ranks <= MAX_IN_ONE_GROUP:
        return 1
    return round(n_ranks / max(MIN_GROUP, n_ranks**0.5))


@dataclass(frozen=True)
class RankGroups:
    """The ranks of each group. Successive ranks, which may share a machine or a switch, are in different groups.

    With ``nodes``, the node of each rank, the ranks of a node are dealt out over the teams. They are only dealt out
    over the groups if a node would have most of a group, as other groups give a sum other rounding errors. The
    ``spares`` join the teams last, so that each team has another rank if it can.

    Examples
    --------
    >>> groups = RankGroups(n_ranks=7, n_groups=3)
    >>> [groups.members(group) for group in range(3)]
    [[0, 3, 6], [1, 4], [2, 5]]
    >>> groups.group_of(4)
    1
    >>> RankGroups(n_ranks=8, n_groups=2, nodes=(0, 1) * 4).members(0)
    [0, 1, 4, 5]
    """

    n_ranks: int
    n_groups: int = 1
    nodes: tuple[int, ...] = ()
    spares: frozenset[int] = frozenset()

    @cached_property
    def _seats(self) -> list[Sequence[int]]:
        return [sorted(ranks, key=self.spares.__contains__) for ranks in self._node_after_node()]

    def _node_after_node(self) -> list[Sequence[int]]:
        """Return the ranks of each group."""

        def dealt(ranks: Sequence[int]) -> list[Sequence[int]]:
            return [ranks[group :: self.n_groups] for group in range(self.n_groups)]

        def by_node(ranks: Sequence[int]) -> list[int]:
            return [rank for of_node in ranks_by_node(ranks, self.nodes) for rank in of_node]

        groups = dealt(range(self.n_ranks))
        if not self.nodes:
            return groups
        if any(2 * len(of_node) > len(ranks) for ranks in groups for of_node in ranks_by_node(ranks, self.nodes)):
            return dealt(by_node(range(self.n_ranks)))
        return [by_node(ranks) for ranks in groups]

    @cached_property
    def _group_and_seat(self) -> dict[int, tuple[int, int]]:
        return {rank: (group, seat) for group, ranks in enumerate(self._seats) for seat, rank in enumerate(ranks)}

    def group_of(self, rank: int) -> int:
        """Return the group of a rank."""
        return self._group_and_seat[rank][0]

    def members(self, group: int) -> list[int]:
        """Return the ranks of a group."""
        return sorted(self._seats[group])

    def partners(self, rank: int) -> list[int]:
        """Return the ranks to which a rank sends messages in each round: its group, and one or two of each other group.

        Each rank begins with the next one, so that no rank gets the first messages of all others at once.

        Examples
        --------
        >>> RankGroups(n_ranks=9, n_groups=3).partners(4)
        [5, 7, 1, 3]
        """
        own = self.members(self.group_of(rank))
        place = own.index(rank)
        found = set(own)
        for group in range(self.n_groups):
            members = self.members(group)
            found.update(members[place :: len(own)], members[place % len(members) :][:1])
        return sorted(found - {rank}, key=lambda other: (other - rank) % self.n_ranks)

    def team(self, group: int, part: int, n_parts: int) -> list[int]:
        """Return the ranks of a group that add up one of ``n_parts`` parts of a vector.

        Examples
        --------
        >>> groups = RankGroups(n_ranks=16, n_groups=2)
        >>> [groups.team(1, part, 2) for part in range(2)]
        [[1, 5, 9, 13], [3, 7, 11, 15]]
        """
        return sorted(self._seats[group][part::n_parts])

    def part_of(self, rank: int, n_parts: int) -> int:
        """Return the part of a vector that a rank adds up."""
        return self._group_and_seat[rank][1] % n_parts


def served_places(rank: int, team: Sequence[int], late: Collection[int]) -> list[int]:
    """Return the places in a team for which a rank sends messages: its own, and those of late ranks before it.

    Examples
    --------
    >>> served_places(4, team=[1, 2, 3, 4], late={2, 3})
    [3, 2, 1]
    >>> served_places(1, team=[1, 2, 3, 4], late={2, 3})
    [0]
    """
    own = team.index(rank)
    places = [own]
    while len(places) < len(team) and team[(own - len(places)) % len(team)] in late:
        places.append((own - len(places)) % len(team))
    return places
