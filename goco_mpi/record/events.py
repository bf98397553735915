"""Record the steps of a run, from which `goco replay` recomputes it.

A *step* is one local gradient step and one mixing of a worker. Steps count from 0, and a round may have more than one.
The events of a worker are a table of integers with one row per step:

    round | point | used_1 ... used_degree | finished shards, as bits (only if they count one by one)

``point`` is the step before which the gradient's parameters were taken. ``used_j`` is the step of the newest message
from the j-th neighbour. -1 stands for none. The mixing rule decides by its age whether that message is mixed. The last
row is not a step: it has the round in which the worker ended, with the final parameters. Weights and step sizes are not
recorded, as they follow from the config and the round.

The events stay in memory until the end, as a busy file system would stall the rounds.
"""

from array import array
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

NONE = -1
_SHARDS_PER_INTEGER = 31
"""Bits of an int32 without its sign."""


class EventLog:
    """Records the steps of one worker: a few integers per step, appended in memory.

    Parameters
    ----------
    degree : int
        Number of neighbours.
    n_shards : int
        Number of shards of the worker if partial gradients are used, otherwise 0.

    Examples
    --------
    >>> log = EventLog(degree=2, n_shards=3)
    >>> log.append(0, 0, [0, NONE], [0, 2])
    >>> events = log.events()
    >>> events.used.tolist(), events.finished_shards(0)
    ([[0, -1]], [0, 2])
    """

    def __init__(self, degree: int, n_shards: int = 0) -> None:
        self._degree = degree
        self._n_bit_columns = -(-n_shards // _SHARDS_PER_INTEGER)
        self._numbers = array("i")

    def append(self, round_: int, point: int, used: Sequence[int], shards: Sequence[int] = ()) -> None:
        """Record one step: its round, the point of its gradient, the steps used of the neighbours, finished shards."""
        row = [round_, point, *used]
        if self._n_bit_columns:
            bits = [0] * self._n_bit_columns
            for shard in shards:
                bits[shard // _SHARDS_PER_INTEGER] |= 1 << (shard % _SHARDS_PER_INTEGER)
            row += bits
        self._numbers.extend(row)

    def events(self) -> Events:
        """Return the steps recorded so far."""
        columns = 2 + self._degree + self._n_bit_columns
        return Events(np.array(self._numbers, dtype=np.int32).reshape(-1, columns), self._degree)


@dataclass(frozen=True, eq=False)
class Events:
    """The recorded steps of one worker.

    Attributes
    ----------
    table : ndarray of int32, shape (n_steps, 2 + degree + columns of bits)
    degree : int
    """

    table: NDArray[np.int32]
    degree: int

    @property
    def rounds(self) -> NDArray[np.int32]:
        """Round of each step, shape (n_steps,)."""
        return self.table[:, 0]

    @property
    def points(self) -> NDArray[np.int32]:
        """Step at whose parameters each step's gradient was taken, shape (n_steps,)."""
        return self.table[:, 1]

    @property
    def used(self) -> NDArray[np.int32]:
        """Steps of the neighbours' newest messages, shape (n_steps, degree)."""
        return self.table[:, 2 : 2 + self.degree]

    def finished_shards(self, step: int) -> list[int] | None:
        """Return the shards that are in a step's gradient, as positions among the worker's shards; None for all."""
        bits = self.table[step, 2 + self.degree :]
        if not bits.size:
            return None
        return [
            _SHARDS_PER_INTEGER * column + bit
            for column, number in enumerate(bits)
            for bit in range(_SHARDS_PER_INTEGER)
            if number >> bit & 1
        ]
