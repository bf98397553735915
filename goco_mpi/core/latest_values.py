"""Spread a few numbers per rank to all ranks with the gossip messages."""

from collections.abc import Collection

import numpy as np

from goco_mpi.compute.vectors import Array


class LatestValues:
    """The newest known value of every rank, with the round in which that rank posted it.

    The table is part of every message, and the receiver merges it with its own. A value therefore reaches all ranks
    within as many rounds as the graph's diameter.

    Parameters
    ----------
    n_ranks : int
    default : float
        Value of a rank that has posted none yet.
    width : int
        Numbers in a value.

    Attributes
    ----------
    entries : ndarray of shape (1 + width, n_ranks)
        The part of the message: the rounds in which the values were posted, -1 for none, and the values.

    Examples
    --------
    >>> mine, theirs = LatestValues(2), LatestValues(2)
    >>> mine.post(0, round_=4, value=0.5); theirs.post(1, round_=3, value=0.25)
    >>> mine.total()
    nan
    >>> mine.merge(theirs.entries.ravel()); mine.total()
    0.75
    """

    def __init__(self, n_ranks: int, default: float = -1.0, width: int = 1) -> None:
        self.entries = np.full((1 + width, n_ranks), -1.0)
        self.entries[1:] = self._default = default

    def post(self, rank: int, round_: int, value: float | Array) -> None:
        """Set the value of ``rank``."""
        self.entries[0, rank], self.entries[1:, rank] = round_, value

    def restart(self, absent: Collection[int]) -> None:
        """Clear all values, and set those of the ``absent`` ranks, which post no more, to 0."""
        self.entries[0], self.entries[1:] = -1.0, self._default
        for rank in absent:
            self.post(rank, 0, 0.0)

    def merge(self, entries: Array) -> None:
        """Copy the newer values from a neighbour's flat entries."""
        theirs = entries.reshape(self.entries.shape)
        np.copyto(self.entries, theirs, where=theirs[0] > self.entries[0])

    def total(self) -> float:
        """Return the sum of all ranks' newest values; NaN until every rank has posted one."""
        return float(self.entries[1].sum()) if (self.entries[0] >= 0.0).all() else float("nan")
