"""The messages of the gossip protocol: a header of named fields, optional status values, and a vector.

A message is one float64 array, so that MPI sends it without copying:

    round | step | work_s | finished | diverged | stopped | n_failed | checkpoint_id | stop_round | pace_s |
    status values | vector
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np


class SenderStatus(NamedTuple):
    """The state of the sending rank, as every message reports it.

    Attributes
    ----------
    finished : bool
        Whether this is the rank's last message.
    diverged : bool
        Whether the rank's parameters grew without bound: all ranks then end the run.
    stopped : bool
        Whether the run ends early, by a decision of this rank or of another one.
    n_failed : int
        Number of failed ranks that the rank has removed from the run.
    checkpoint_id : int
        Newest checkpoint that the rank has written its part of. A receiver with an older one writes its own part
        before it mixes the message, so that all parts together are a consistent cut.
    stop_round : int
        Round in which all ranks stop together, 0 for none; for methods whose ranks must end in the same round.
    pace_s : float
        Time of a round on slow links; see `goco_mpi.core.exchange.slow_links`.

    References
    ----------
    Lai & Yang, "On distributed snapshots", Information Processing Letters 25, 1987.
    """

    finished: bool = False
    diverged: bool = False
    stopped: bool = False
    n_failed: int = 0
    checkpoint_id: int = 0
    stop_round: int = 0
    pace_s: float = 0.0

    @classmethod
    def from_numbers(cls, fields: Sequence[float]) -> SenderStatus:
        """Return the status that a received header holds."""
        finished, diverged, stopped, n_failed, checkpoint_id, stop_round, pace_s = fields
        flags = bool(finished), bool(diverged), bool(stopped)
        return cls(*flags, int(n_failed), int(checkpoint_id), int(stop_round), pace_s)


RUNNING = SenderStatus()
"""The status of a rank as long as nothing special happens."""

N_TIMING_FIELDS = 3
"""Fields of the header before the sender's status: round, step, seconds of work."""
HEADER_SIZE = N_TIMING_FIELDS + len(SenderStatus._fields)
"""Length of the header, which precedes the status values and the vector."""


class SendBuffer:
    """An outgoing message that several channels may share; it is free again when no channel uses it.

    Parameters
    ----------
    n_params : int
        Length of the vector.
    n_values : int
        Length of the status values (`goco_mpi.core.latest_values`).

    Attributes
    ----------
    data : ndarray of shape (HEADER_SIZE + n_values + n_params,)
        The whole message.
    values, params : ndarray
        Views of the status values and of the vector, to be filled before the message is sent.
    users : int
        Number of channels that are sending the message or will send it next.
    """

    __slots__ = ("_status", "data", "params", "users", "values")

    def __init__(self, n_params: int, n_values: int = 0) -> None:
        self.data = np.zeros(HEADER_SIZE + n_values + n_params)
        self.values = self.data[HEADER_SIZE : HEADER_SIZE + n_values]
        self.params = self.data[HEADER_SIZE + n_values :]
        self.users = 0
        self._status = RUNNING

    def write_header(self, round_: int, step: int, work_s: float, status: SenderStatus) -> None:
        """Write the header; its status only if it differs from the one in the buffer, as it rarely changes."""
        data = self.data
        data[0] = round_
        data[1] = step
        data[2] = work_s
        if status is not self._status:
            data[N_TIMING_FIELDS:HEADER_SIZE] = status
            self._status = status


class SendBufferPool:
    """Reuses send buffers: one for each send in progress, and one to fill."""

    def __init__(self, n_params: int, n_values: int = 0) -> None:
        self._sizes = n_params, n_values
        self._buffers: list[SendBuffer] = []

    def free_buffer(self) -> SendBuffer:
        """Return a buffer that no channel uses."""
        for buffer in self._buffers:
            if buffer.users == 0:
                return buffer
        self._buffers.append(SendBuffer(*self._sizes))
        return self._buffers[-1]
