"""The messages of a standby sum, and the parts into which they divide long vectors."""

from enum import IntEnum

import numpy as np

from goco_mpi.pieces.column_terms import ColumnTerm, MaskedTerm
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.terms import SparseTerm, Term, cut, dense, read_only
from goco_mpi.protocol.array_messages import Message, n_bytes

MAX_WHOLE_SIZE = 2000
"""Arrays of more numbers are divided among the teams of each group."""

ANY_PIECE = -1
"""Instead of the number of a piece in a request: the part of the total that the asked rank adds up."""
ALL_PIECES = -2
"""Instead of the number of a piece in a request: the whole total."""
SLICED = 1 << 32
"""Added to the label of a sum of which each team only needs its own part."""


class Kind(IntEnum):
    """The kinds of messages of a standby sum."""

    PIECE = 0
    """A piece, by its number."""
    SUM = 1
    """The sum of the pieces of a rank from its first one on, by the number of the last piece in it."""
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
    SPARSE_PIECE = 9
    """A piece as a packed `SparseTerm`."""
    NEVER = 10
    """The answer of a rank that has ended its sums before this round."""
    CONFLICT = 11
    """Reports that the sums of this round's series cannot go on: their labels differ, or the sender has ended them."""
    SOLVED = 12
    """Reports that the sender's solver has ended."""
    DROPPED = 13
    """Reports that the sender keeps no totals and shares of earlier rounds, but for this number in its reserve."""

    # These two are the kinds of `goco_mpi.exact_sums.rules.catching_up`. The round is that of the late rank.
    STATE_REQUEST = 14
    """Asks for the newest state of the solver. It is always answered."""
    STATE = 15
    """Has that state, if it is of use. The number is 1 if it is in slices."""

    # These three are the kinds of `goco_mpi.exact_sums.rules.shares`. The number counts the shares before a sum.
    SHARE = 16
    """The value of the sender's team."""
    SHARE_REQUEST = 17
    """Asks for that, as soon as the receiver has it."""
    WANTED = 18
    """The mask of the columns that the sender wants in this share and in later ones."""

    # These eleven kinds are those of `goco_mpi.exact_sums.rules.agreement`.
    PREPARE = 19
    """Asks a voter to accept no lower ballot."""
    PROMISE = 20
    """Agrees to that, with the value that the voter has accepted last. The label is that ballot plus 1."""
    OFFER = 21
    """Asks a voter to accept a value."""
    ACCEPTANCE = 22
    REFUSAL = 23
    """Has the higher ballot to which a voter has agreed."""
    CHOSEN = 24
    """Has the chosen value; or for a voter only the ballot in which it was offered."""
    PASSED = 25
    """Reports that a rank needs no earlier choice any more."""
    QUESTION = 26
    """Asks the other of two ranks whether it is running."""
    PRESENT = 27
    """Answers that, with the number of choices that it knows."""
    OUTLINE = 28
    """Has the chosen value, with checksums in place of its long arrays."""
    GAP = 29
    """Reports that the choices from this one on were dropped. It has the `Turn` after them."""

    WINDOW = 30
    """Reports that the sender has begun the window of this number; see `goco_mpi.exact_sums.rules.flow_control`."""


def n_parts_of(value: Term, holders: PieceHolders) -> int:
    """Return into how many parts the ranks divide a term."""
    is_sliced = isinstance(value, ColumnTerm) and value.common is not None
    return holders.n_teams if is_sliced or value.size > MAX_WHOLE_SIZE else 1


def message_with(
    kind: Kind, round_: int, number: int, part: Term, n_parts: int, shape: tuple[int, ...], label: int = 0
) -> Message:
    """Return the message with one part of an array of this shape. The part must never change."""
    if isinstance(part, SparseTerm) and len(part.values) * (8 + part.dtype.itemsize) < part.size * part.dtype.itemsize:
        kind, part = Kind.SPARSE_PIECE, part.packed()
    value = part.packed() if isinstance(part, MaskedTerm) else dense(part)
    return Message(
        kind,
        round_,
        number,
        read_only(value),
        answers=False,
        n_parts=n_parts,
        shape=shape if n_parts > 1 else (),
        label=label,
    )


def part_in(message: Message) -> Term:
    """Return the part that `message_with` has put into a message."""
    assert message.value is not None
    if message.value.dtype == np.uint16:
        return MaskedTerm.unpacked(message.value)
    return SparseTerm.unpacked(message.value) if message.kind == Kind.SPARSE_PIECE else message.value


def bytes_of_round(total: Term, holders: PieceHolders) -> int:
    """Return the bytes that all ranks together send for a sum if none is late."""
    groups, n_parts = holders.groups, n_parts_of(total, holders)
    parts = [cut(total, part, n_parts) for part in range(n_parts)]
    sizes = [
        n_bytes(message_with(Kind.SUM, round_=0, number=0, part=part, n_parts=n_parts, shape=total.shape))
        for part in parts
    ]

    def received(rank: int) -> int:
        """Return the bytes of the sums of the other ranks of the group, of the other groups, and of the other parts."""
        owners = holders.owners.get(groups.group_of(rank), ())
        n_sums = len(owners) - bool(holders.own(rank)) + len(holders.owners) - bool(owners)
        return (n_sums - 1) * sizes[groups.part_of(rank, n_parts)] + sum(sizes)

    return sum(map(received, range(holders.n_ranks)))
