"""Gossip with the neighbours of a round: send to all of them, and wait for those that are usually in time."""

import math
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Any, override

from goco_mpi.compute.vectors import Array
from goco_mpi.core.exchange.channels import ReceiveChannel, SendChannel
from goco_mpi.core.exchange.failure_detector import FailureDetector
from goco_mpi.core.exchange.grace import Grace, Unevenness
from goco_mpi.core.exchange.messages import RUNNING, SendBufferPool, SenderStatus
from goco_mpi.core.exchange.slow_links import Link, SlowLinks
from goco_mpi.core.exchange.vector_exchange import MAX_ROUNDS_BEHIND, VectorExchange
from goco_mpi.core.exchange.wait_policy import WaitPolicy
from goco_mpi.core.latest_values import LatestValues
from goco_mpi.core.mixing import Received
from goco_mpi.core.timetable import Timetable
from goco_mpi.protocol.attendance import MIN_GAP
from goco_mpi.protocol.counters import ExchangeCounts
from goco_mpi.protocol.deadline import Deadline


@dataclass(slots=True)
class Neighbor:
    """One neighbour: its rank, the channels in both directions, and its failure detector.

    Attributes
    ----------
    rank : int
    send : SendChannel
    receive : ReceiveChannel
    detector : FailureDetector
    arrives : callable round -> bool, optional
        Scripted loss of the neighbour's messages.
    arrived_s : float
        Arrival time of its newest message.
    postponed : bool
        Whether a message has arrived that must only be taken in in a later round.
    link : Link
    """

    rank: int
    send: SendChannel
    receive: ReceiveChannel
    detector: FailureDetector
    arrives: Callable[[int], bool] | None = None
    arrived_s: float = math.nan
    postponed: bool = False
    link: Link = field(init=False)

    def __post_init__(self) -> None:
        self.link = Link(self.receive)

    @property
    def connected(self) -> bool:
        """Whether a message is in progress in either direction."""
        return self.send.request is not None or self.receive.request is not None


@dataclass(frozen=True)
class GossipOptions:
    """Options of the gossip.

    Attributes
    ----------
    deadline : Deadline
        Longest time to wait for neighbours in a round. If it is infinite the exchange is synchronous: each rank mixes
        exactly the vectors of this round, as in the matrix form of the methods.
    loss_values : LatestValues, optional
        Each rank's part of the loss, if a stop condition needs it.
    stop_within : int, optional
        Number of rounds in which a request to stop reaches every rank. The ranks then stop in the same round, as some
        methods require. None: each rank stops as soon as it receives the request.
    restarts : bool
        Whether ranks mix only vectors of ranks that have removed the same number of failed ranks.
    uneven : Unevenness, optional
        A learned deadline allows for it (`goco_mpi.core.exchange.grace`).
    timetable : Timetable, optional
        The neighbours of each round. Default: all.
    """

    deadline: Deadline
    loss_values: LatestValues | None = None
    stop_within: int | None = None
    restarts: bool = False
    uneven: Unevenness | None = None
    timetable: Timetable | None = None


class GossipExchange(VectorExchange):
    """The gossip of one rank with its neighbours.

    Parameters
    ----------
    rank : int
    neighbors : sequence of Neighbor
        Created by the transport.
    message_size : int
        Length of the vectors.
    options : GossipOptions
    clock : callable () -> float
    """

    mixes_neighbors = True

    def __init__(
        self,
        rank: int,
        neighbors: Sequence[Neighbor],
        message_size: int,
        options: GossipOptions,
        clock: Callable[[], float],
    ) -> None:
        self._rank = rank
        self.neighbors = neighbors
        self.degree = len(neighbors)
        self._options = options
        self._losses = options.loss_values
        self._clock = clock
        n_values = 0 if self._losses is None else self._losses.entries.size
        self._buffers = SendBufferPool(message_size, n_values)
        self._message = self._buffers.free_buffer()
        self._message.users += 1
        self._status = RUNNING
        self._round = self._next_round = 0
        self._stop_round = 0
        self._failed: set[int] = set()
        self._removed: set[int] = set()
        self._n_removed = 0
        self._unsent_round = 0
        n_targets = self.degree if options.timetable is None else len(options.timetable.targets(0, 0))
        pause_s = 0.0 if options.uneven is None else options.uneven.pause_s
        self._links = SlowLinks([one.link for one in neighbors], n_targets * self._message.data.nbytes, pause_s)
        self.wait_policy = self._policy()
        self._policies = [self.wait_policy]
        self._partners = self._targets = list(neighbors)
        self._postpones = self.wait_policy.synchronous
        self._counts_before = ExchangeCounts()

    def _policy(self) -> WaitPolicy:
        deadline, uneven, timetable = self._options.deadline, self._options.uneven, self._options.timetable
        grace = None
        if deadline.learns and uneven is not None and (uneven.pause_s > 0.0 or not uneven.has_equal_loads):
            max_lead = MAX_ROUNDS_BEHIND if timetable is None else timetable.max_lead
            grace = Grace(uneven, self._rank, {one.rank: one.receive for one in self.neighbors}, max_lead)
        return WaitPolicy(self.neighbors, deadline, self._clock(), grace, self._links if deadline.learns else None)

    @property
    def gradient_obsolete(self) -> bool:
        """Whether all neighbours have finished, so that a gradient in progress would only delay the end."""
        return self.degree > 0 and all(neighbor.receive.status.finished for neighbor in self.neighbors)

    def begin_round(self, round_: int, step: int, params: Array) -> None:
        """Begin a round, before its gradient is computed."""
        if step == 0:
            self._start_work()
        self._next_round = round_

    def begin_step(self, round_: int) -> None:
        """Turn to the neighbours of a round of the schedule. Those of skipped rounds also get its vector."""
        if (timetable := self._options.timetable) is not None:
            places = timetable.targets(min(self._unsent_round, round_), round_)
            self._targets, self._unsent_round = [self.neighbors[place] for place in places], round_ + 1
            self.wait_policy.expect([self.neighbors[place] for place in timetable.sources(round_)])

    @override
    def is_behind(self, round_: int) -> bool:
        grace = self.wait_policy.grace
        return super().is_behind(round_) and not (grace is not None and grace.is_awaited(self.newest_round - round_))

    @override
    def age_on_arrival(self) -> int:
        return self._links.age_on_arrival()

    def _next_due(self, place: int, after: float) -> float:
        """Return the first round after a given one in which a neighbour sends to this rank."""
        return after + 1 if self._options.timetable is None else self._options.timetable.next_due(place, after)

    def _start_work(self) -> None:
        for policy in self._policies:
            policy.start_work(self._clock())

    # Sending.

    @property
    def must_flush(self) -> bool:
        """Whether earlier messages must be sent first, as synchronous neighbours need the vector of every round."""
        return self._postpones and any(neighbor.send.full for neighbor in self.neighbors)

    def send_buffer(self) -> Array:
        """Return the vector to fill, which is a view of the next message."""
        self._message.users -= 1
        self._message = self._buffers.free_buffer()
        self._message.users += 1  # this rank's own use, beside the channels'
        return self._message.params

    def start_send(self, round_: int, step: int) -> None:
        """Send the vector to every neighbour of the round."""
        self._round, self._next_round = round_, round_ + 1
        if self._postpones:
            self._take_in_postponed()
        self._send(() if self.is_muted else self._targets, round_, step)
        if self.is_muted:
            for neighbor in self._targets:
                neighbor.send.skip()

    def _send(self, neighbors: Sequence[Neighbor], round_: int, step: int, **flags: bool) -> None:
        message, now = self._message, self._clock()
        work_s = self.wait_policy.end_work(now)
        message.write_header(round_, step, work_s, self._current_status(**flags))
        if self._losses is not None:
            message.values[:] = self._losses.entries.ravel()
        for neighbor in neighbors:
            if not neighbor.send.closed:
                neighbor.link.begin_send(now)
                neighbor.send.send(message)

    def _current_status(self, **flags: bool) -> SenderStatus:
        """Return the status to send with a message; the same object as long as nothing changes."""
        status, checkpoint_id = self._status, self.checkpoint_id if self._options.stop_within is None else 0
        if (
            flags
            or status.finished
            or status.stopped
            or status.checkpoint_id != checkpoint_id
            or status.n_failed != self._n_removed
            or status.stop_round != self._stop_round
            or status.pace_s != self._links.sent_pace_s
        ):
            self._status = SenderStatus(
                n_failed=self._n_removed,
                checkpoint_id=checkpoint_id,
                stop_round=self._stop_round,
                pace_s=self._links.sent_pace_s,
                **flags,
            )
        return self._status

    def send_last(self, round_: int, step: int, diverged: bool) -> None:
        """Send the last message, with the vector that `send_buffer` returned. After it no message is postponed.

        It is also sent to neighbours that have finished, as they wait for it.
        """
        self._postpones = False
        self._take_in_postponed()
        self.diverged |= diverged
        self._send(self.neighbors, round_, step, finished=True, diverged=self.diverged, stopped=self.stopped)

    @property
    def unfinished_neighbors(self) -> list[int]:
        """The neighbours whose last message has not arrived, or that have not received this rank's."""
        return [neighbor.rank for neighbor in self.neighbors if neighbor.connected]

    # Receiving.

    def message_sent(self, index: int) -> None:
        """Complete the send in progress to the neighbour with this index in `neighbors`."""
        neighbor = self.neighbors[index]
        neighbor.link.end_send(self._clock(), has_next=neighbor.send.full)
        neighbor.send.complete()

    def message_arrived(self, index: int) -> None:
        """Take in the message that has arrived from the neighbour with this index in `neighbors`.

        A synchronous rank mixes exactly the vectors of its round, and therefore postpones messages of later rounds.
        """
        neighbor = self.neighbors[index]
        due = self._next_due(index, neighbor.receive.newest_round)
        neighbor.postponed = self._postpones and due > self._round
        if not neighbor.postponed:
            self._take_in(neighbor)
            neighbor.link.lag = int(max(neighbor.receive.newest_round - due, 0)) + 1

    def _take_in_postponed(self) -> None:
        for index, neighbor in enumerate(self.neighbors):
            if neighbor.postponed:
                self.message_arrived(index)

    def _take_in(self, neighbor: Neighbor) -> None:
        receive = neighbor.receive
        receive.complete(neighbor.arrives)
        neighbor.arrived_s = self._clock()
        status = receive.status
        if self._losses is not None and status.n_failed == self._n_removed:
            self._losses.merge(receive.values)
        if receive.newest_round > self.newest_round:
            self.newest_round = receive.newest_round
        if status is not RUNNING:
            self._take_in_status(status, receive.newest_round)
        receive.post()

    def _take_in_status(self, status: SenderStatus, round_: int) -> None:
        self.diverged |= status.diverged
        self.stopped |= status.stopped
        self.newest_checkpoint_id = max(self.newest_checkpoint_id, status.checkpoint_id)
        is_old = status.checkpoint_id <= self.checkpoint_id and round_ + MIN_GAP < self._round  # of a woken rank
        if status.finished and status.checkpoint_id and not is_old:
            self.final_checkpoint_id = status.checkpoint_id
        if status.stop_round:
            self._stop_in_round(status.stop_round)

    # Waiting.

    def begin_wait(self, round_: int) -> float:
        """Begin to wait for the vectors of a round; return the end of the wait."""
        now = self._clock()
        until = self.wait_policy.begin(round_, now)
        return until if self.wait_policy.is_missing_any() else max(now, self.wait_policy.paced_until())

    def still_waiting(self) -> float | None:
        """Return the end of the wait; None if all trusted neighbours have sent, or the deadline has passed."""
        if self.diverged:
            return None
        policy, now = self.wait_policy, self._clock()
        if policy.is_missing_any() and (now < (until := policy.until(now)) or policy.looks_again(now)):
            return until
        return until if now < (until := policy.paced_until()) else None

    def end_wait(self) -> None:
        """End the wait, and update the deadline and the failure detectors."""
        self.wait_policy.end(self._clock())

    def received(self, round_: int) -> tuple[Array, list[Received]]:
        """Return this rank's own message and the newest vector of each neighbour."""
        self.stopped |= 0 < self._stop_round <= round_ + 1
        channels = [neighbor.receive for neighbor in self._partners]
        if self._options.restarts:
            usable = [channel.vector_status.n_failed == self._n_removed for channel in channels]
            return self._message.params, [
                Received(channel.vector if use else None, round_ - channel.vector_round)
                for channel, use in zip(channels, usable, strict=True)
            ]
        return self._message.params, [Received(channel.vector, round_ - channel.vector_round) for channel in channels]

    def received_steps(self) -> list[int]:
        """Return the senders' steps of the vectors that `received` returns, -1 where there is none."""
        channels = [neighbor.receive for neighbor in self.neighbors]
        if self._options.restarts:
            return [c.vector_step if c.vector_status.n_failed == self._n_removed else -1 for c in channels]
        return [channel.vector_step for channel in channels]

    def n_completed_rounds(self) -> float:
        """Return the number of rounds of which the slowest neighbour has sent a vector."""
        return 1 + self.oldest_round()

    @override
    def oldest_round(self) -> float:
        due = (self._next_due(place, one.receive.delivered_round) for place, one in enumerate(self.neighbors))
        return min(due, default=math.inf) - 1

    # The end of the run.

    def submit_loss(self, round_: int, value: float) -> None:
        """Send this rank's part of the loss with the next messages."""
        if self._losses is not None:
            self._losses.post(self._rank, round_, value)

    def total_loss(self) -> float:
        """Return the sum of the newest parts of the loss; NaN as long as one is missing."""
        return math.nan if self._losses is None else self._losses.total()

    def stop(self) -> None:
        """Stop at once, or in a later round in which the request has reached all ranks."""
        if self._options.stop_within is None:
            self.stopped = True
        else:
            self._stop_in_round(self._next_round + self._options.stop_within)

    def _stop_in_round(self, round_: int) -> None:
        self._stop_round = min(self._stop_round or round_, round_)

    # Failed ranks.

    def ranks_failed(self, ranks: Collection[int]) -> None:
        """Close the channels to ranks that have failed. `newly_failed` then removes them from the run."""
        self._failed.update(ranks)
        for neighbor in self.neighbors:
            if neighbor.rank in ranks:
                neighbor.send.close()
                neighbor.receive.close()
                neighbor.postponed = False

    @property
    def n_failed(self) -> int:
        """Number of failed ranks that this rank has removed from the run."""
        return self._n_removed

    def newly_failed(self) -> list[int]:
        """Return the ranks that have failed since the last call, and report their number with the next messages."""
        if len(self._failed) == self._n_removed:
            return []
        new = sorted(self._failed - self._removed)
        self._removed = set(self._failed)
        self._n_removed = len(self._removed)
        if self._losses is not None:
            self._losses.restart(self._removed)
        # A finished rank does not restart. Without its part the others would converge to a wrong point.
        self.stopped |= self._options.restarts and any(neighbor.receive.status.finished for neighbor in self.neighbors)
        return new

    # Records.

    def suspects(self) -> list[int]:
        """Return the neighbours that this rank does not wait for."""
        return [neighbor.rank for neighbor in self.neighbors if neighbor.detector.suspect]

    def arrivals(self) -> tuple[list[float], list[bool]]:
        """Return the arrival time of each neighbour's newest message, and whether it is a suspect."""
        neighbors = self.neighbors
        return [n.arrived_s for n in neighbors], [n.detector.suspect for n in neighbors]

    def counts(self) -> ExchangeCounts:
        """Return the counts so far, those before a resumed checkpoint included."""
        n_sent = sum(neighbor.send.n_sent for neighbor in self.neighbors)
        return self._counts_before + ExchangeCounts(
            messages_sent=n_sent,
            bytes_sent=n_sent * self._message.data.nbytes,
            messages_received=sum(neighbor.receive.n_received for neighbor in self.neighbors),
            superseded=sum(neighbor.send.n_superseded for neighbor in self.neighbors),
            missed=sum(policy.missed for policy in self._policies),
            suspected=sum(policy.suspected for policy in self._policies),
        )

    def state_dict(self) -> dict[str, Any]:
        """Return the vectors and failure detectors of the neighbours, without messages from after the checkpoint."""
        before = self.checkpoint_id if self._options.stop_within is None else math.inf
        later_losses = any(neighbor.receive.status.checkpoint_id >= before for neighbor in self.neighbors)
        return {
            "channels": [neighbor.receive.state_dict(before) for neighbor in self.neighbors],
            "detectors": [neighbor.detector for neighbor in self.neighbors],
            "deadline": self._options.deadline,
            "losses": None if self._losses is None or later_losses else self._losses.entries,
            "counts": self.counts(),
        }

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned, as if the messages had just arrived.

        ``oldest_round`` is that of the rank that is furthest behind. Messages of a schedule from that round on may have
        been under way at the checkpoint. The first message of the resumed run replaces them.
        """
        self._unsent_round = state.get("oldest_round", 0)
        for neighbor, channel, detector in zip(self.neighbors, state["channels"], state["detectors"], strict=True):
            vars(neighbor.detector).update(vars(detector))
            if channel is not None:
                neighbor.receive.load_state_dict(channel)
                self.newest_round = max(self.newest_round, neighbor.receive.newest_round)
        self._options.deadline.restore(state["deadline"])
        if self._losses is not None and state["losses"] is not None:
            self._losses.merge(state["losses"].ravel())
        self._counts_before = state["counts"]
