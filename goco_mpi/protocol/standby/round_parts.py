"""The parts of a standby sum that one rank has in a round, until it has the total.

They are single pieces, and sums of all pieces of a rank or of a group of ranks. `goco_mpi.protocol.standby.standby_sum`
has the rules.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core.standby.piece_holders import PieceHolders
from goco_mpi.core.standby.rank_groups import RankGroups
from goco_mpi.core.standby.terms import added

Array = NDArray[Any]

LONG_BYTES = 16_000
"""Vectors of more bytes are divided among the teams of each group."""


class Kind(IntEnum):
    """The kinds of messages of a standby sum."""

    PIECE = 0
    """A piece, by its number."""
    SUM = 1
    """The sum of all pieces of a rank, by the number of that rank."""
    TOTAL = 2
    """The sum of all pieces."""
    REQUEST = 3
    """Asks for the largest sum with a piece, which has this number. It is always answered."""
    NOT_YET = 4
    """The answer of a rank that does not have the piece."""
    ROUND = 5
    """Reports the round of a rank that has sent nothing else for long."""
    END = 6
    """Ends the rounds of all ranks."""
    GROUP = 7
    """The sum of all pieces of a group of ranks, by the number of that group."""
    PART = 8
    """One part of the sum of all pieces, by the number of the part."""


ANY_PIECE = -1
"""Instead of the number of a piece in a request: any part of the total that this rank does not have."""


class Found(NamedTuple):
    """A sum for another rank: the kind and number of its message, and its value."""

    kind: Kind
    number: int
    value: Array


def n_parts_of(value: Array, groups: RankGroups) -> int:
    """Return into how many parts the ranks divide an array."""
    divides = groups.n_groups > 1 and value.nbytes > LONG_BYTES and len(value) >= groups.n_teams
    return groups.n_teams if divides else 1


def cut(value: Array, part: int, n_parts: int) -> Array:
    """Return one of ``n_parts`` parts of an array, divided along its first dimension."""
    return value if n_parts == 1 else value[len(value) * part // n_parts : len(value) * (part + 1) // n_parts]


class RoundParts:
    """The parts of one round that a rank has.

    A long vector is divided into parts, and each rank adds up one of them.

    Parameters
    ----------
    rank : int
    holders : PieceHolders
    pieces : iterable of int
        The pieces of the rank's group.

    Attributes
    ----------
    n_parts : int
        0: not known yet.
    missing : set of int
        The pieces of the rank's group of which it has no part.
    sums : dict of int to ndarray
        The sum of the pieces of each rank of the group, as far as its owner has sent it.
    has_missed : bool
        Whether another rank has sent a sum that this one would have added up. Then `sums` does not say who was late.
    """

    def __init__(self, rank: int, holders: PieceHolders, pieces: Sequence[int]) -> None:
        self._rank, self._holders, self._groups = rank, holders, holders.groups
        self._group = self._groups.group_of(rank)
        self._computed: dict[int, Array] = {}
        self._pieces: dict[int, Array] = {}
        self._group_sums: dict[int, Array] = {}
        self._totals: dict[int, Array] = {}
        self._total: Array | None = None
        self.n_parts = 0
        self.missing = set(pieces)
        self.sums: dict[int, Array] = {}
        self.has_missed = False
        self._passed_on: set[Kind] = set()

    @property
    def part(self) -> int:
        """The part that this rank adds up."""
        return self._groups.part_of(self._rank, max(self.n_parts, 1))

    @property
    def stage(self) -> int:
        """Number of the step in progress.

        0: pieces of the group are missing, 1: sums of other groups, 2: parts of the total, 3: nothing.
        """
        if self._total is not None:
            return 3
        if self.part not in self._totals:
            if self.missing:
                return 0
            n_missing = len(self._holders.owners) - len(self._group_sums)
            if self.n_parts == 0 or n_missing > 1 or self.missing_groups() not in ([], [self._group]):
                return 1
        return 2 if self.missing_parts() else 3

    @property
    def is_complete(self) -> bool:
        """Whether all parts of the total are known."""
        return self._total is not None or 0 < self.n_parts == len(self._totals)

    def add(self, kind: Kind, number: int, value: Array, n_parts: int = 1) -> None:
        """Take in the value of a message."""
        if kind != Kind.TOTAL:
            self.n_parts = n_parts
        if (kind, number) in ((Kind.TOTAL, 0), (Kind.GROUP, self._group), (Kind.PART, self.part)):
            self.missing.clear()
            self.has_missed = True
        if kind == Kind.PIECE:
            self._pieces[number] = value
            self.missing.discard(number)
        elif kind == Kind.SUM:
            self.sums[number] = value
            self.missing.difference_update(self._holders.own(number))
        elif kind == Kind.TOTAL:
            self._total = value
        else:
            (self._group_sums if kind == Kind.GROUP else self._totals)[number] = value

    def add_computed(self, piece: int, value: Array) -> None:
        """Take in a piece that this rank has computed."""
        self.n_parts = n_parts_of(value, self._groups)
        self._computed[piece] = value
        self.add(Kind.PIECE, piece, cut(value, self.part, self.n_parts), self.n_parts)

    def computed_sum(self, pieces: Sequence[int]) -> Array:
        """Return the sum of pieces that this rank has computed."""
        return added([self._computed[piece] for piece in pieces])

    def new_group_sum(self) -> Array | None:
        """Return the sum of the rank's own group as soon as it is known, and then None."""
        owners = self._holders.owners.get(self._group)
        if owners is None or self.missing or self._total is not None or Kind.GROUP in self._passed_on:
            return None
        if self._group not in self._group_sums:
            if self.has_missed:
                return None  # this rank has a later sum
            self._group_sums[self._group] = added([self._sum_of(rank) for rank in owners])
        self._passed_on.add(Kind.GROUP)
        return self._group_sums[self._group]

    def new_total(self) -> Array | None:
        """Return the total of this rank's part as soon as it is known, and then None."""
        if self.n_parts == 0 or self._total is not None or Kind.PART in self._passed_on:
            return None
        if self.part not in self._totals:
            if self.missing_groups():
                return None
            self._totals[self.part] = added([self._group_sums[group] for group in sorted(self._group_sums)])
        self._passed_on.add(Kind.PART)
        return self._totals[self.part]

    def total(self) -> Array:
        """Return the sum of all pieces."""
        if self._total is None:
            parts = [self._totals[part] for part in range(self.n_parts)]
            self._total = parts[0] if self.n_parts == 1 else np.concatenate(parts)
        return self._total

    def missing_groups(self) -> list[int]:
        """Return the groups with pieces whose sums this rank does not have."""
        return [group for group in self._holders.owners if group not in self._group_sums]

    def missing_parts(self) -> list[int]:
        """Return the parts of the total that other ranks add up, and that this rank does not have."""
        return [part for part in range(self.n_parts) if part not in self._totals and part != self.part]

    def answer(self, rank: int, piece: int) -> Found | None:
        """Return the largest sum with a piece that is of use to a rank; None if this rank has none."""
        if self.n_parts == 0:
            return None
        part = self._groups.part_of(rank, self.n_parts)
        if self.part in self._totals and (part == self.part or piece == ANY_PIECE):
            return Found(Kind.PART, self.part, self._totals[self.part])
        if piece == ANY_PIECE:
            return None
        owner = self._holders.owner(piece)
        own, group = self._holders.own(owner), self._groups.group_of(owner)
        if part == self.part and group in self._group_sums:
            return Found(Kind.GROUP, group, self._group_sums[group])
        if part == self.part and owner in self.sums:
            return Found(Kind.SUM, owner, self.sums[owner])
        if self._computed.keys() >= set(own):
            return Found(Kind.SUM, owner, cut(self.computed_sum(own), part, self.n_parts))
        if piece in self._computed:
            return Found(Kind.PIECE, piece, cut(self._computed[piece], part, self.n_parts))
        return Found(Kind.PIECE, piece, self._pieces[piece]) if part == self.part and piece in self._pieces else None

    def _sum_of(self, rank: int) -> Array:
        """Return the sum of a rank's pieces. Its bits are the same whether that rank has added them or this one."""
        if rank in self.sums:
            return self.sums[rank]
        return added([self._pieces[piece] for piece in self._holders.own(rank)])
