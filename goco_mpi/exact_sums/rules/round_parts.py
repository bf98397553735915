"""The parts of a standby sum that one rank has in a round, until it has the total.

They are single pieces, and sums of the pieces of a rank or of a group of ranks. `goco_mpi.exact_sums.rules.standby_sum`
has the rules.
"""

import math
from collections.abc import Iterator, Sequence

import numpy as np

from goco_mpi.errors import RunError
from goco_mpi.exact_sums.rules.sum_messages import ANY_PIECE, SLICED, Kind, message_with, n_parts_of, part_in
from goco_mpi.pieces.column_terms import ColumnTerm
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.terms import Array, Term, add_to, added, copied, cut, dense, plus, read_only
from goco_mpi.protocol.array_messages import Message


class RoundParts:
    """The parts of one round that a rank has.

    A long vector is divided into parts, and each rank adds up one of them. A rank adds its own pieces into one vector
    as they come. It only stores those singly that it computes out of their order, or for others.

    Parameters
    ----------
    rank, round_ : int
    holders : PieceHolders
    pieces : iterable of int
        The pieces of the rank's group.

    Attributes
    ----------
    label : int or None
        That of all parts; None before the first.
    n_parts : int
        0: not known yet.
    shape : tuple of int
        That of the whole total, if it has several parts.
    part_bytes : int
        Length of a part.
    missing : set of int
        The pieces of the rank's group of which it has no part.
    arrivals_s : dict of int to float
        The time at which the sum of all pieces of each rank of the group has arrived.
    last_arrival_s : float
        The time at which any value has arrived last.
    helped : set of int
        The ranks of which single pieces were sent.
    has_missed : bool
        Whether another rank has sent a sum that this one would have added up. Then it does not know all late ranks.
    """

    def __init__(self, rank: int, round_: int, holders: PieceHolders, pieces: Sequence[int]) -> None:
        self._rank, self._round, self._holders, self._groups = rank, round_, holders, holders.groups
        self._group = self._groups.group_of(rank)
        self.shape: tuple[int, ...] = ()
        # Whole vectors that this rank has computed:
        self._own = holders.kept(rank)
        self._own_sum: Term | None = None
        self._summed = self._own[:0]
        self._computed: dict[int, Term] = {}
        self._unsent: set[int] = set()
        # Parts:
        self._pieces: dict[int, Term] = {}
        self._sums: dict[int, tuple[int, Term]] = {}  # by owner: the last piece, and the sum up to it
        self._group_sums: dict[int, Array] = {}
        self._totals: dict[int, Array] = {}
        self._total: Array | None = None
        self._passed_on: set[Kind] = set()
        self.label: int | None = None
        self.n_parts = self.part_bytes = 0
        self.missing = set(pieces)
        self.arrivals_s: dict[int, float] = {}
        self.last_arrival_s = -math.inf
        self.helped: set[int] = set()
        self.has_missed = False

    @property
    def part(self) -> int:
        """The part that this rank adds up."""
        return self._groups.part_of(self._rank, max(self.n_parts, 1))

    @property
    def is_sliced(self) -> bool:
        """Whether this rank only needs its own part of the total."""
        return bool((self.label or 0) & SLICED)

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
        """Whether all parts of the total that this rank needs are known."""
        if self.is_sliced:
            return self.part in self._totals
        return self._total is not None or 0 < self.n_parts == len(self._totals)

    def belongs_to(self, label: int) -> bool:
        """Return whether the parts have this label. The first call decides."""
        self.label = label if self.label is None else self.label
        return self.label == label

    def add(self, message: Message, now_s: float) -> None:
        """Take in a message with a value."""
        kind, number, value = message.kind, message.number, message.value
        assert value is not None
        self.last_arrival_s = now_s
        if kind != Kind.TOTAL:
            self._divide(message.n_parts, message.shape, value.nbytes)
        if kind in (Kind.PIECE, Kind.SPARSE_PIECE):
            self._pieces[number] = part_in(message)
            self.missing.discard(number)
            self._unsent.discard(number)
            if self._holders.moved.get(number, self._rank) == self._rank:  # otherwise its owner may have sent it
                self.helped.add(self._holders.owner(number))
        elif kind == Kind.SUM:
            owner = self._holders.owner(number)
            own = self._holders.kept(owner)
            if owner not in self._sums or self._sums[owner][0] < number:
                self._sums[owner] = number, part_in(message)
            self.missing.difference_update(range(own.start, number + 1))
            if number == own[-1]:
                self.arrivals_s.setdefault(owner, now_s)
        else:
            if kind == Kind.TOTAL:
                self._total = value
            else:
                (self._group_sums if kind == Kind.GROUP else self._totals)[number] = value
            if kind == Kind.TOTAL or number == (self._group if kind == Kind.GROUP else self.part):
                self.missing.clear()
                self._unsent.clear()
                self.has_missed = True

    def add_computed(self, piece: int, value: Term) -> None:
        """Take in a piece that this rank has computed. The caller may change the value afterwards."""
        n_parts = n_parts_of(value, self._holders)
        n_bytes = value.nbytes if isinstance(value, ColumnTerm) else value.size * value.dtype.itemsize
        self._divide(n_parts, value.shape, n_bytes // n_parts)
        if piece in self.missing:
            self.missing.remove(piece)
            self._unsent.add(piece)
        if self._holders.owner(piece) != self._rank:
            self.helped.add(self._holders.owner(piece))
        self._computed[piece] = value
        while (following := self._summed.stop) in self._computed and following in self._own:
            self._own_sum = plus(self._own_sum, self._computed.pop(following))
            self._summed = range(self._own.start, following + 1)
            if self._summed == self._own:
                self._unsent.add(following)  # even if no rank needs it: it shows that this one is hardly late
        if piece in self._computed:
            self._computed[piece] = copied(value)

    def _divide(self, n_parts: int, shape: tuple[int, ...], part_bytes: int) -> None:
        """Note how the arrays of this round are divided."""
        if self.n_parts not in (0, n_parts) or (self.n_parts > 1 and shape != self.shape):
            raise RunError("The terms of a sum must have the same shape for all pieces, and on all ranks.")
        self.n_parts, self.shape, self.part_bytes = n_parts, shape, max(self.part_bytes, part_bytes)

    def new_computed(self) -> list[list[Message]]:
        """Return the messages, one per part, of each computed value that is to be sent now.

        A rank sends its own pieces when all are computed, or as soon as others compute some of them. It sends
        moved pieces at once.
        """
        is_due = self._summed == self._own or self._rank in self.helped or self.has_missed
        if not self._unsent or not (is_due or self._unsent <= self._holders.moved.keys()):
            return []
        pieces = {self._summed[-1] if piece in self._summed else piece for piece in self._unsent}
        self._unsent.clear()
        return [[self._computed_part(piece, part) for part in range(self.n_parts)] for piece in sorted(pieces)]

    def _computed_part(self, piece: int, part: int) -> Message:
        """Return the message with a part of a piece that this rank has computed, or of its sum with that piece."""
        if self._own_sum is None or piece not in self._summed:
            return self._message(Kind.PIECE, piece, cut(self._computed[piece], part, self.n_parts))
        return self._message(Kind.SUM, self._summed[-1], self._own_part(part))

    def _own_part(self, part: int) -> Term:
        assert self._own_sum is not None
        self._own_sum = _unchangeable(self._own_sum)  # further pieces are added to a copy
        return cut(self._own_sum, part, self.n_parts)

    def _message(self, kind: Kind, number: int, part: Term) -> Message:
        return message_with(
            kind, self._round, number, part, n_parts=self.n_parts, shape=self.shape, label=self.label or 0
        )

    def new_group_sum(self) -> Message | None:
        """Return the sum of the rank's own group as soon as it is known, and then None."""
        owners = self._holders.owners.get(self._group)
        if owners is None or self.missing or self._total is not None or Kind.GROUP in self._passed_on:
            return None
        if self._group not in self._group_sums:
            if self.has_missed:
                return None  # this rank has a later sum
            self._group_sums[self._group] = _sum_of_sums(map(self._sum_of, owners))
        self._sums.clear()
        self._pieces.clear()
        self._passed_on.add(Kind.GROUP)
        return self._message(Kind.GROUP, self._group, self._group_sums[self._group])

    def new_total(self) -> Message | None:
        """Return the total of this rank's part as soon as it is known, and then None."""
        if self.n_parts == 0 or self._total is not None or Kind.PART in self._passed_on:
            return None
        if self.part not in self._totals:
            if len(self._group_sums) < len(self._holders.owners):
                return None
            self._totals[self.part] = _sum_of_sums(read_only(self._group_sums[group]) for group in self._holders.owners)
        self._passed_on.add(Kind.PART)
        return self._message(Kind.PART, self.part, self._totals[self.part])

    def total(self) -> Array:
        """Return the sum of all pieces, or this rank's part of a sliced one."""
        if self.is_sliced:
            return self._totals[self.part]
        if self._total is None:
            parts = [self._totals[part] for part in range(self.n_parts)]
            self._total = parts[0]
            if self.n_parts > 1:
                self._total = np.empty(self.shape, parts[0].dtype)
                np.concatenate(parts, out=self._total.reshape(-1))
        return self._total

    def missing_groups(self) -> list[int]:
        """Return the groups with pieces whose sums this rank does not have."""
        return [group for group in self._holders.owners if group not in self._group_sums]

    def missing_parts(self) -> list[int]:
        """Return the parts of the total that other ranks add up, and that this rank does not have."""
        parts = () if self.is_sliced else range(self.n_parts)
        return [part for part in parts if part not in self._totals and part != self.part]

    def wanted(self) -> list[tuple[int, Sequence[int]]]:
        """Return what to ask other ranks for: the number of each request, and the ranks that may have the answer."""
        holders, team, n_parts = self._holders, self._groups.team, max(self.n_parts, 1)
        if self.stage == 0:
            # Any rank may have the whole sum with a piece. But it has only its own part of a long one.
            pieces = sorted(self.missing) if n_parts > 1 else [min(self.missing)]
            return [
                (piece, [*holders.holders(piece)[::-1], *team(self._group, self.part, n_parts)]) for piece in pieces
            ]
        if self.stage == 1:
            return [(holders.first_piece(group), team(group, self.part, n_parts)) for group in self.missing_groups()]
        return [(ANY_PIECE, team(self._group, part, n_parts)) for part in self.missing_parts()]

    def answer(self, rank: int, piece: int) -> Message | None:
        """Return the largest sum with a piece that is of use to a rank.

        If this rank holds the piece, and has only another part of it, it is going to compute the piece.
        """
        if self.n_parts == 0:
            return None
        part = self._groups.part_of(rank, self.n_parts)
        if self.part in self._totals and (part == self.part or piece < 0):
            return self._message(Kind.PART, self.part, self._totals[self.part])
        if piece < 0:
            return None
        owner = self._holders.owner(piece)
        group = self._groups.group_of(owner)
        if part == self.part and group in self._group_sums:
            return self._message(Kind.GROUP, group, self._group_sums[group])
        if group != self._groups.group_of(rank):
            return None
        is_in_sum = piece not in self._holders.moved and owner in self._sums and piece <= self._sums[owner][0]
        if part == self.part and is_in_sum:
            last, value = self._sums[owner]
            self._sums[owner] = last, _unchangeable(value)
            return self._message(Kind.SUM, last, value)
        if piece in self._summed or piece in self._computed:
            return self._computed_part(piece, part)
        if part == self.part and piece in self._pieces:
            return self._message(Kind.PIECE, piece, self._pieces[piece])
        if self.n_parts > 1 and self._rank in self._holders.holders(piece):
            self.missing.add(piece)
        return None

    def _sum_of(self, rank: int) -> Term:
        """Return the sum of a rank's block. Its bits are the same whether that rank has added it or this one."""
        own = self._holders.block(rank)
        last, start = self._sums.get(rank, (own.start - 1, None))
        if rank == self._rank and self._summed:
            last = self._summed[-1]
            start = self._own_part(self.part)
        if start is not None and last == own[-1]:
            return start
        others = (
            self._pieces[piece] if piece in self._pieces else cut(self._computed[piece], self.part, self.n_parts)
            for piece in range(last + 1, own.stop)
        )
        return added(others, None if start is None else dense(start))


def _unchangeable(term: Term) -> Term:
    return read_only(term) if isinstance(term, np.ndarray) else term


def _sum_of_sums(sums: Iterator[Term]) -> Array:
    """Return the sum of sums, in the memory of the first or the second unless both are read-only."""
    first, second = dense(next(sums)), next(sums, None)
    if second is None:
        return first
    return added(sums, start=add_to(first, second, spare=second if isinstance(second, np.ndarray) else None))
