"""Exchange vectors in simulated time, in which messages take time on the ranks and in the network."""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Protocol

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.exact_goco.hop_exchange import HopExchange
from goco_mpi.core.exchange.allreduce_exchange import AllreduceExchange
from goco_mpi.core.exchange.gossip_exchange import GossipExchange, GossipOptions, Neighbor
from goco_mpi.core.mixing import Received
from goco_mpi.exact_sums.rules.standby_sum import StandbySum
from goco_mpi.exact_sums.rules.sum_messages import Kind
from goco_mpi.protocol.array_messages import Message, n_bytes


class TimedExchange(Protocol):
    """The interface between an exchange and the driver of a simulated rank.

    Attributes
    ----------
    busy_s : float
        Seconds that the rank has spent on messages since its last action.
    """

    busy_s: float

    def send_pending(self) -> bool:
        """Send the message that is ready, if any; return whether there was one."""

    def take_in_pending(self) -> bool:
        """Take in the messages that have arrived; return whether there were any."""

    def send_last(self, round_: int, step: int, diverged: bool) -> None:
        """Send the rank's last message."""


class TimedGossipExchange(GossipExchange):
    """Gossip in which each message takes some of the rank's time.

    Parameters
    ----------
    rank, neighbors, message_size, options, clock
        As in `GossipExchange`.
    overhead_s : float
        The rank's own time per message sent or received.
    """

    def __init__(
        self,
        rank: int,
        neighbors: Sequence[Neighbor],
        message_size: int,
        options: GossipOptions,
        clock: Callable[[], float],
        overhead_s: float,
    ) -> None:
        self.busy_s = 0.0
        self._overhead_s = overhead_s
        self._unsent: tuple[int, int] | None = None
        self._n_new = 0
        self.pending: deque[tuple[int, Array]] = deque()
        super().__init__(rank, neighbors, message_size, options, clock)

    def send_buffer(self) -> Array:
        """Return the vector to fill, and charge the time for sending it."""
        self.busy_s += self._overhead_s * len(self._targets)
        return super().send_buffer()

    def start_send(self, round_: int, step: int) -> None:
        """Prepare to send. The message leaves after the time that this takes."""
        self.wait_policy.end_work(self._clock())
        self._unsent = round_, step

    def send_pending(self) -> bool:
        """Send the message that is ready, if any; return whether there was one."""
        if self._unsent is None:
            return False
        super().start_send(*self._unsent)
        self._unsent = None
        return True

    def arrive(self, index: int, message: Array) -> None:
        """Store a message of the neighbour with this index until the rank takes it in."""
        self.pending.append((index, message))

    def take_in_pending(self) -> bool:
        """Take in the messages for which a channel has a receive posted; return whether there were any."""
        taken = False
        waiting: deque[tuple[int, Array]] = deque()
        while self.pending:
            index, message = self.pending.popleft()
            neighbor = self.neighbors[index]
            if neighbor.postponed or neighbor.receive.request is None or any(index == other for other, _ in waiting):
                waiting.append((index, message))
                continue
            np.copyto(neighbor.receive.request, message)
            self.message_arrived(index)
            self._n_new += 1
            taken = True
        self.pending = waiting
        return taken

    def received(self, round_: int) -> tuple[Array, list[Received]]:
        """Return the vectors to mix, and add the time that the rank needs for the new ones."""
        self.busy_s += self._overhead_s * self._n_new
        self._n_new = 0
        return super().received(round_)


class TimedSumTransport:
    """Carries the messages of standby sums, which take some of the rank's time.

    Parameters
    ----------
    sums : StandbySum
    overhead_s : float
        The rank's own time per message sent or received.
    transmit : callable (rank, message) -> None
        Sends a message to a rank.
    now : callable () -> float
        Simulated time.
    """

    def __init__(
        self,
        sums: StandbySum,
        overhead_s: float,
        transmit: Callable[[int, Message], None],
        now: Callable[[], float],
    ) -> None:
        self.sums = sums
        self.busy_s = 0.0
        self._now = now
        self._last_s = 0.0
        self.pending: deque[tuple[int, Message]] = deque()
        self._overhead_s = overhead_s
        self._transmit = transmit

    def send_pending(self) -> bool:
        """Send all messages that are ready. The rounds need not know of that, so that the result is False."""
        for rank, outbox in self.sums.outboxes.items():
            while outbox:
                self.busy_s += self._overhead_s
                self.sums.counts.messages_sent += 1
                message = outbox.popleft()
                self.sums.counts.bytes_sent += n_bytes(message)
                self._transmit(rank, message)
        return False

    def take_in_pending(self) -> bool:
        """Take in the messages that have arrived; return whether the rounds can go on with them."""
        if not self.pending:
            return False
        now = self._now()
        self.busy_s = max(self.busy_s + self._last_s - now, 0.0)  # the rank took in earlier ones while it waited
        self._last_s = now
        stage = self.sums.stage
        while self.pending:
            self.busy_s += self._overhead_s
            self.sums.counts.messages_received += 1
            sender, message = self.pending.popleft()
            self.sums.receive(sender, message)
            if message.kind == Kind.REQUEST:
                self.send_pending()
        return self.sums.ended or self.sums.stage != stage

    def send_last(self, round_: int, step: int, diverged: bool) -> None:
        """Send what is ready."""
        self.send_pending()


class TimedHopExchange(TimedGossipExchange, HopExchange):
    """The same for the hops of exact GOCO."""


class TimedAllreduceExchange(AllreduceExchange):
    """An allreduce that ends on all ranks at the same time."""

    busy_s = 0.0
    _completed = False

    def complete(self) -> None:
        """End the reduction. The rank takes in its result with `take_in_pending`."""
        self._completed = True

    def send_pending(self) -> bool:
        """Do nothing, as a reduction begins at once; return False."""
        return False

    def take_in_pending(self) -> bool:
        """Take in the result of the reduction; return whether there was one."""
        if self._completed:
            self._completed = False
            self.reduced()
            return True
        return False

    def send_last(self, round_: int, step: int, diverged: bool) -> None:
        """Do nothing, as all ranks end in the same round."""
