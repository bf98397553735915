"""Exchange vectors by an allreduce: every rank waits for the mean over all ranks."""

import math
from collections.abc import Callable
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.exchange.vector_exchange import VectorExchange
from goco_mpi.core.mixing import Received
from goco_mpi.protocol.counters import ExchangeCounts

N_STATUS_NUMBERS = 3
"""Numbers that are summed behind the vector: the loss, ranks that leave the run, ranks that ask for a checkpoint."""
LOSS, LEAVING, CHECKPOINT = -3, -2, -1
"""Their indices in the summed vector."""


class AllreduceExchange(VectorExchange):
    """The exchange of a method that uses the mean over all ranks.

    A rank that leaves the run early takes part in one more reduction, to report that it leaves. No rank uses that sum.

    Parameters
    ----------
    n_ranks : int
    message_size : int
    start : callable (ndarray, ndarray) -> None
        Starts a reduction: the second array becomes the sum of the first one over all ranks.
    number_type : type
    """

    def __init__(
        self,
        n_ranks: int,
        message_size: int,
        start: Callable[[Array, Array], None],
        number_type: type[Any] = np.float64,
    ) -> None:
        self._n_ranks = n_ranks
        self._start = start
        self._own = np.zeros(message_size + N_STATUS_NUMBERS, number_type)
        self._sum = np.zeros_like(self._own)
        self._own[LOSS] = self._sum[LOSS] = math.nan
        self._reducing = False
        self._counts = ExchangeCounts()

    def send_buffer(self) -> Array:
        """Return the vector to fill and send. No reduction uses it between two rounds."""
        return self._own[:-N_STATUS_NUMBERS]

    def start_send(self, round_: int, step: int) -> None:
        """Start the reduction."""
        self._reducing = True
        self._start(self._own, self._sum)
        self._counts.messages_sent += 1
        self._counts.bytes_sent += self._own.nbytes

    def reduced(self) -> None:
        """Update the state after the reduction has completed."""
        self._reducing = False
        self._counts.messages_received += 1
        self.peer_left = bool(self._sum[LEAVING] > 0.0)
        self.stopped |= self.peer_left

    def begin_wait(self, round_: int) -> float:
        """Return infinity, as all ranks are needed."""
        return math.inf

    def still_waiting(self) -> float | None:
        """Return infinity until the reduction has completed."""
        return math.inf if self._reducing else None

    def received(self, round_: int) -> tuple[Array, list[Received]]:
        """Return the vector sent and the mean over all ranks."""
        mean = self._sum[:-N_STATUS_NUMBERS] / self._n_ranks
        self._own[LOSS] = math.nan
        if self._sum[CHECKPOINT] > 0.0:
            self.newest_checkpoint_id = self.checkpoint_id + 1
            self._own[CHECKPOINT] = 0.0
        return self._own[:-N_STATUS_NUMBERS], [Received(mean, 0)]

    def submit_loss(self, round_: int, value: float) -> None:
        """Add this rank's part of the loss to the next reduction."""
        self._own[LOSS] = value

    def total_loss(self) -> float:
        """Return the loss in the last reduction; NaN if some rank added no part."""
        return float(self._sum[LOSS])

    def stop(self) -> None:
        """Stop this rank at once; `start_leaving` reports it to the others."""
        self.stopped = True

    def start_leaving(self) -> bool:
        """Take part in the reduction that the other ranks wait for, so that they leave as well."""
        if self.peer_left:
            return False
        self._own[:] = 0.0
        self._own[LEAVING] = 1.0
        self.start_send(-1, -1)
        return True

    def request_checkpoint(self) -> bool:
        """Request a checkpoint with the next reduction, so that all ranks write it in the same round."""
        self._own[CHECKPOINT] = 1.0
        return False

    def counts(self) -> ExchangeCounts:
        """Return the counts so far."""
        return self._counts

    def state_dict(self) -> dict[str, Any]:
        """Return the losses and the counts."""
        return {"losses": [float(self._own[LOSS]), float(self._sum[LOSS])], "counts": self._counts}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned."""
        self._own[LOSS], self._sum[LOSS] = state["losses"]
        self._counts = state["counts"]
