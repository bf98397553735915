"""The actions that a rank's rounds ask their driver for."""

import math
from collections.abc import Callable
from dataclasses import dataclass, field

from goco_mpi.pieces.terms import Term


@dataclass(slots=True)
class Compute:
    """Compute the next part of the gradient.

    Attributes
    ----------
    block : callable () -> bool
        Computes that part; returns False if the gradient was complete before.
    until : float
        Deadline of the gradient.
    done : bool
        Set by the driver: whether the gradient is complete.
    late : bool
        Set by the driver: whether the deadline has passed.
    """

    block: Callable[[], bool]
    until: float = math.inf
    done: bool = False
    late: bool = False


@dataclass(slots=True)
class Wait:
    """Take in the messages that have arrived. If there are none, wait for the next one, at most until a time."""

    until: float = 0.0


@dataclass(slots=True)
class ComputePiece:
    """Compute a piece.

    Attributes
    ----------
    needs : callable (piece) -> bool
        Whether no other rank has finished the piece.
    piece : int
    value : ndarray, SparseTerm or None
        Set by the driver. It may stop as soon as the piece is not needed, and then leaves None.
    others : dict of int to term or None
        Further pieces that the driver may compute at the same time. It then sets their values.
    """

    needs: Callable[[int], bool]
    piece: int = 0
    value: Term | None = None
    others: dict[int, Term | None] = field(default_factory=dict)

    @property
    def is_needed(self) -> bool:
        """Whether no other rank has finished the piece."""
        return self.needs(self.piece)


@dataclass(slots=True)
class Call:
    """Call a function that may take long, and answer other ranks meanwhile."""

    function: Callable[[], object]


Action = Compute | Wait | ComputePiece | Call
