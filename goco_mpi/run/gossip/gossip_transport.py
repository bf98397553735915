"""Transfer the messages of the gossip over MPI, with persistent requests on a graph communicator."""

import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.exchange.channels import ReceiveChannel, SendChannel
from goco_mpi.core.exchange.failure_detector import FailureDetector
from goco_mpi.core.exchange.gossip_exchange import GossipExchange, Neighbor
from goco_mpi.core.exchange.messages import HEADER_SIZE, SendBuffer
from goco_mpi.mpi.membership.members import Members
from goco_mpi.mpi.membership.presence import abandoned
from goco_mpi.mpi.process.polling import waitsome_until
from goco_mpi.mpi.process.process_failures import FailedRanks, is_process_failure
from goco_mpi.mpi.process.start import MPI

TAG = 2
"""The lower tags are those of `goco_mpi.mpi.broadcast_transport`, which may have the same communicator."""
MAX_MESSAGES_AT_ONCE = 10_000
"""Limit of the messages that are taken in at a time: more than MPI buffers from a neighbour that was frozen."""
CLOSING_POLL_S = 5e-3
"""Time for which a rank tests its last transfers without a pause."""
FAILURE_CHECK_S = 0.05
"""Seconds between two checks for failed ranks while waiting."""

Arrives = Callable[[int, int], bool]
"""(source, round) -> whether the message arrives; scripted loss of messages."""
Starter = Callable[[], MPI.Request]
"""Starts the transfer of a buffer."""


class GossipTransport:
    """Carries the messages between a rank and its graph neighbours.

    Parameters
    ----------
    graph : MPI.Intracomm
        A private communicator of all ranks.
    neighbors : sequence of int
        Sorted, without this rank.
    n_numbers : int
        Length of a message without its header.
    n_values : int
        How many of these are status values.
    poll_s : float
        Sleep between two tests of the requests, in seconds.
    arrives : callable (source, round) -> bool, optional
        Scripted loss of messages.
    acknowledged : bool
        Whether every send completes only when its message is received. By default this holds for sends to suspects.

    Attributes
    ----------
    neighbors : list of Neighbor
        For the exchange.
    """

    def __init__(
        self,
        graph: MPI.Intracomm,
        neighbors: Sequence[int],
        n_numbers: int,
        n_values: int,
        poll_s: float,
        arrives: Arrives | None = None,
        acknowledged: bool = False,
    ) -> None:
        self._graph = graph
        self._poll_s = poll_s
        self._acknowledged = acknowledged
        self._degree = len(neighbors)
        # Tested together: the receive and then the send of each neighbour, null where nothing is in progress.
        self._requests: list[MPI.Request] = [MPI.REQUEST_NULL] * (2 * self._degree)
        self._persistent: list[MPI.Prequest] = []
        self.neighbors = [
            self._open(index, rank, n_numbers, n_values, None if arrives is None else partial(arrives, rank))
            for index, rank in enumerate(neighbors)
        ]
        self._exchange: GossipExchange | None = None

    def attach(self, exchange: GossipExchange) -> None:
        """Deliver what arrives to this exchange."""
        self._exchange = exchange

    def _open(
        self, index: int, rank: int, n_numbers: int, n_values: int, arrives: Callable[[int], bool] | None
    ) -> Neighbor:
        """Open the channels to a neighbour, with one persistent request per buffer: cheaper to start than new ones."""
        buffers = np.zeros((2, HEADER_SIZE + n_numbers))
        receives = [self._prepare(self._graph.Recv_init, buffer, rank, index) for buffer in buffers]
        sends: dict[tuple[SendBuffer, bool], Starter] = {}
        detector = FailureDetector()

        def receive(buffer: int) -> MPI.Request:
            return receives[buffer]()

        def send(message: SendBuffer) -> MPI.Request:
            # A send to a rank that may be frozen completes only when received. MPI would otherwise buffer short
            # messages for it until no room is left for other messages (MPICH: 64 per sender on a node).
            # The first send measures the link.
            acknowledged = self._acknowledged or detector.suspect or not sends
            key = message, acknowledged
            if key not in sends:
                create = self._graph.Ssend_init if acknowledged else self._graph.Send_init
                sends[key] = self._prepare(create, message.data, rank, self._degree + index)
            return sends[key]()

        return Neighbor(rank, SendChannel(send), ReceiveChannel(buffers, receive, n_values), detector, arrives)

    def _prepare(self, create: Any, buffer: Array, rank: int, index: int) -> Starter:
        """Create the persistent request for a buffer, which will have a place among those that are tested."""
        self._persistent.append(request := create(buffer, rank, TAG))
        return partial(self._start, request, index)

    def _start(self, request: MPI.Prequest, index: int) -> MPI.Request:
        request.Start()
        self._requests[index] = request
        return request

    def take_in_all(self) -> None:
        """Take in all messages that have arrived, and start sends that were waiting.

        After this rank was frozen there may be hundreds of messages from each neighbour. Only the last of them is used.
        """
        for _ in range(MAX_MESSAGES_AT_ONCE):
            if not self.progress(0.0):
                break

    def progress(self, until: float) -> bool:
        """Complete the transfers that are done; wait for the first until a time. Return whether a message arrived."""
        exchange, requests, degree, arrived = self._exchange, self._requests, self._degree, False
        assert exchange is not None
        for index in self._completed(until):
            requests[index] = MPI.REQUEST_NULL
            if index < degree:
                exchange.message_arrived(index)
                arrived = True
            else:
                exchange.message_sent(index - degree)
        return arrived

    def _completed(self, until: float) -> list[int]:
        return waitsome_until(self._requests, until, self._poll_s)

    def close(
        self, round_: int, step: int, diverged: bool, members: Members, is_ready: Callable[[], bool] = lambda: True
    ) -> None:
        """Exchange last messages with all neighbours, and meet all ranks. Collective; see `Members.meet`.

        Parameters
        ----------
        round_, step : int
            Of the last message.
        diverged : bool
            Whether this rank's parameters grew without bound.
        members : Members
        is_ready : callable () -> bool
            A further condition for the meeting.
        """
        exchange, has_sent = self._exchange, False
        assert exchange is not None

        def has_ended() -> bool:
            nonlocal has_sent
            self._drop(sorted(members.missing.absent))
            if not (has_sent or exchange.must_flush):
                exchange.send_last(round_, step, diverged)
                has_sent = True
            if exchange.unfinished_neighbors and self.progress(time.perf_counter() + CLOSING_POLL_S):
                self.take_in_all()
            return is_ready() and has_sent and not exchange.unfinished_neighbors

        members.meet(has_ended)
        if any(neighbor.rank in members.missing.ranks for neighbor in self.neighbors):
            abandoned.append(self._persistent)
            return
        for request in self._persistent:
            request.Free()

    def release(self) -> None:
        """Give up the buffers after `close`. The channels refer to this object, which would keep them for long."""
        self.neighbors, self._persistent, self._exchange = [], [], None

    def _drop(self, ranks: list[int]) -> bool:
        """Close the channels to ranks that have failed or were excluded; return whether there are any."""
        if ranks and self._exchange is not None:
            self._exchange.ranks_failed(ranks)
            for index, neighbor in enumerate(self.neighbors):
                if neighbor.rank in ranks:
                    self._requests[index] = self._requests[self._degree + index] = MPI.REQUEST_NULL
        return bool(ranks)


class FaultTolerantTransport(GossipTransport):
    """Gossip that continues when ranks fail (ULFM): it closes the channels to failed neighbours."""

    def __init__(self, graph: MPI.Intracomm, *arguments: object, **options: object) -> None:
        self._failed_ranks = FailedRanks(graph)
        super().__init__(graph, *arguments, **options)  # type: ignore[arg-type]

    def _start(self, request: MPI.Prequest, index: int) -> MPI.Request:
        try:
            return super()._start(request, index)
        except MPI.Exception as error:
            if not is_process_failure(error):
                raise
            return MPI.REQUEST_NULL  # the next check closes the channel

    def _completed(self, until: float) -> list[int]:
        self._check_failures()
        try:
            # Wait for a short time only, as a neighbour may fail meanwhile.
            return waitsome_until(self._requests, min(until, time.perf_counter() + FAILURE_CHECK_S), self._poll_s)
        except MPI.Exception:
            if not self._check_failures():
                raise
        # A test that fails does not report what it completed. Such requests are inactive now, and test as complete.
        return [index for index in range(len(self._requests)) if self._is_complete(index)]

    def _is_complete(self, index: int) -> bool:
        try:
            return bool(self._requests[index]) and self._requests[index].Test()
        except MPI.Exception as error:
            if not is_process_failure(error):
                raise
            return False

    def _check_failures(self) -> bool:
        """Close the channels to ranks that have failed; return whether any has since the last check."""
        return self._drop(self._failed_ranks.update())
