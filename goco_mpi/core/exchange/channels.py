"""Send messages to one neighbour and receive its messages, with a buffer for each message in progress.

A channel does not call MPI. It is given a function that starts a transfer and returns a request; tests and simulations
pass other functions.
"""

import math
from collections.abc import Callable
from typing import Any

from goco_mpi.compute.vectors import Array
from goco_mpi.core.exchange.messages import HEADER_SIZE, N_TIMING_FIELDS, RUNNING, SendBuffer, SenderStatus


class SendChannel:
    """Sends messages to one neighbour, one at a time. Of those that wait meanwhile only the newest is kept.

    A slow receiver therefore needs a limited amount of memory, and never blocks the sender.

    Parameters
    ----------
    start : callable (SendBuffer) -> request
        Starts to send a message.

    Attributes
    ----------
    request : object or None
        The send in progress.
    closed : bool
        Whether the neighbour has failed.
    n_sent, n_superseded : int
        Messages sent, and messages that a newer one replaced before they were sent.
    """

    def __init__(self, start: Callable[[SendBuffer], Any]) -> None:
        self._start = start
        self._in_progress: SendBuffer | None = None
        self._waiting: SendBuffer | None = None
        self.request: Any = None
        self.closed = False
        self.n_sent = 0
        self.n_superseded = 0

    @property
    def full(self) -> bool:
        """Whether the next message would replace one that was never sent."""
        return self._waiting is not None

    def send(self, message: SendBuffer) -> None:
        """Send a message now, or when the send in progress has completed unless a newer message replaces it."""
        message.users += 1
        if self._in_progress is None:
            self._start_send(message)
            return
        if self._waiting is not None:
            self._waiting.users -= 1
            self.n_superseded += 1
        self._waiting = message

    def skip(self) -> None:
        """Count a message that the rank holds back, and that a later one will replace."""
        self.n_superseded += not self.closed

    def complete(self) -> None:
        """Release the buffer of the completed send and start the message that waits."""
        assert self._in_progress is not None
        self._in_progress.users -= 1
        self._in_progress = None
        self.request = None
        if self._waiting is not None:
            message, self._waiting = self._waiting, None
            self._start_send(message)

    def close(self) -> None:
        """Send nothing more, as the neighbour has failed. A send in progress keeps its buffer: MPI may read it."""
        if self._waiting is not None:
            self._waiting.users -= 1
        self._waiting = self._in_progress = self.request = None
        self.closed = True

    def _start_send(self, message: SendBuffer) -> None:
        self._in_progress = message
        self.request = self._start(message)
        self.n_sent += 1


class ReceiveChannel:
    """Receives the messages of one neighbour into two buffers: one holds the newest vector, the other the next receive.

    Parameters
    ----------
    buffers : ndarray of shape (2, HEADER_SIZE + n_values + n_params)
    start : callable (int) -> request
        Starts to receive into the buffer with that index.
    n_values : int
        Length of the status values in a message.

    Attributes
    ----------
    request : object or None
        The posted receive; None after the neighbour's last message.
    newest_round : int
        Round of the newest message that arrived, -1 before the first.
    delivered_round : float
        `newest_round`; infinite after the last message, as no further message is due.
    work_s : float
        Seconds that the neighbour computed, rather than waited, before it sent the newest message.
    status : SenderStatus
        Status in the newest message.
    vector_round, vector_step : int
        Round and step of `vector`, -1 before the first. The round is older than `newest_round` if a script loses
        messages.
    vector_status : SenderStatus
        Status in the message with that vector.
    n_received : int
    """

    def __init__(self, buffers: Array, start: Callable[[int], Any], n_values: int = 0) -> None:
        self._headers = [buffer[:HEADER_SIZE] for buffer in buffers]
        self._values: list[Array] = [buffer[HEADER_SIZE : HEADER_SIZE + n_values] for buffer in buffers]
        self._vectors = [buffer[HEADER_SIZE + n_values :] for buffer in buffers]
        self._start = start
        self._posted = self._arrived = 0
        self._status_fields = [0.0] * len(RUNNING)
        self.newest_round = self.vector_round = self.vector_step = -1
        self.delivered_round = -1.0
        self.work_s = 0.0
        self.status = self.vector_status = RUNNING
        self.n_received = 0
        self.request: Any = start(0)

    @property
    def vector(self) -> Array | None:
        """The newest vector, valid until the next `complete`; None if none has arrived yet."""
        return None if self.vector_step < 0 else self._vectors[1 - self._posted]

    @property
    def values(self) -> Array:
        """The status values of the newest message, valid until `post`."""
        return self._values[self._arrived]

    def close(self) -> None:
        """Expect nothing more and drop the vector: the neighbour has failed."""
        self.request = None
        self.delivered_round = math.inf
        self.vector_round = self.vector_step = -1

    def complete(self, arrives: Callable[[int], bool] | None = None) -> None:
        """Take in the message that arrived; `post` must follow.

        Parameters
        ----------
        arrives : callable round -> bool, optional
            False for a message that a script loses: its header counts, its vector is dropped.
        """
        self._arrived = self._posted
        fields = self._headers[self._posted].tolist()
        round_ = int(fields[0])
        self.work_s = fields[2]
        self.n_received += 1
        status_fields = fields[N_TIMING_FIELDS:]
        if status_fields != self._status_fields:
            self._status_fields = status_fields
            self.status = SenderStatus.from_numbers(status_fields)
        if round_ > self.newest_round:
            self.newest_round = round_
        self.delivered_round = math.inf if self.status.finished else self.newest_round
        # The last message has the final parameters. Ranks with rounds left mix it like any other.
        if (arrives is None or arrives(round_)) and round_ >= self.vector_round:
            self.vector_round, self.vector_step, self.vector_status = round_, int(fields[1]), self.status
            self._posted = 1 - self._posted

    def post(self) -> None:
        """Post the next receive, unless the neighbour has sent its last message."""
        self.request = None if self.status.finished else self._start(self._posted)

    def state_dict(self, before_checkpoint: float) -> dict[str, Any] | None:
        """Return what a checkpoint stores: only messages with a checkpoint id below ``before_checkpoint``.

        None if the vector came with a later id, as the previous vector is overwritten.
        """
        if self.vector_status.checkpoint_id >= before_checkpoint:
            return None
        newest_round = self.newest_round if self.status.checkpoint_id < before_checkpoint else self.vector_round
        return {
            "newest_round": newest_round,
            "vector_round": self.vector_round,
            "vector_step": self.vector_step,
            "work_s": self.work_s,
            "n_failed": self.vector_status.n_failed,
            "vector": self.vector,
        }

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned, before any message has arrived."""
        self.newest_round, self.work_s = state["newest_round"], state["work_s"]
        self.delivered_round = float(self.newest_round)
        self.vector_round, self.vector_step = state["vector_round"], state["vector_step"]
        self.vector_status = SenderStatus(n_failed=state["n_failed"])
        if state["vector"] is not None:
            self._vectors[1 - self._posted][:] = state["vector"]
