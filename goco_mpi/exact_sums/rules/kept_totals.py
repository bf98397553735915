"""The totals of finished rounds, from which a rank answers the requests of ranks that are behind it.

In a sliced sum, each team keeps only its own slice of the total. To answer a rank of another team, this rank therefore
computes the requested piece again.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from goco_mpi.compute.vectors import Array
from goco_mpi.exact_sums.rules.sum_messages import ALL_PIECES, ANY_PIECE, Kind, message_with, n_parts_of
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.terms import Term, cut
from goco_mpi.protocol.array_messages import Message


@dataclass(eq=False)
class KeptTotal:
    """The result of a round on one rank. A sliced one has its term, and the ranks that have asked for each piece."""

    rank: int
    round: int
    holders: PieceHolders
    value: Array
    label: int
    shape: tuple[int, ...]
    term: Callable[[int], Term] | None
    asked: set[tuple[int, int]] = field(default_factory=set)

    def answer(self, sender: int, piece: int) -> Message:
        """Return the answer to a request: the total, or the part of it that the sender needs."""
        if self.term is not None:
            if self._slice_of(sender) != self._slice_of(self.rank):
                return Message(Kind.NOT_YET, self.round)
            return self._sliced(Kind.PART, self._slice_of(sender), self.value)
        n_parts = 1 if piece == ALL_PIECES else n_parts_of(self.value, self.holders)
        part = self.holders.groups.part_of(self.rank if piece == ANY_PIECE else sender, n_parts)
        kind = Kind.TOTAL if n_parts == 1 else Kind.PART
        value = cut(self.value, part, n_parts)
        return message_with(kind, self.round, part, value, n_parts=n_parts, shape=self.value.shape, label=self.label)

    def note_request(self, sender: int, piece: int) -> bool:
        """Record a request, and return whether this rank must compute the piece again.

        It only does so for a repeated request: at the first one, the piece may still be on its way to the sender.
        """
        if self.term is None or piece < 0 or self._slice_of(sender) == self._slice_of(self.rank):
            return False
        groups = self.holders.groups
        if self.rank not in self.holders.holders(piece) or groups.group_of(sender) != groups.group_of(self.rank):
            return False
        has_asked = (sender, piece) in self.asked
        self.asked.add((sender, piece))
        return has_asked

    def compute(self, sender: int, piece: int) -> Message:
        """Compute a piece of a sliced sum, and return the slice of the rank that has asked for it."""
        assert self.term is not None
        value = cut(self.term(piece), self._slice_of(sender), self.holders.n_teams)
        return self._sliced(Kind.PIECE, piece, value)

    def _slice_of(self, rank: int) -> int:
        return self.holders.groups.part_of(rank, self.holders.n_teams)

    def _sliced(self, kind: Kind, number: int, value: Term) -> Message:
        return message_with(
            kind, self.round, number, value, n_parts=self.holders.n_teams, shape=self.shape, label=self.label
        )
