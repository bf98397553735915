"""Simulate the rounds of all ranks, and their messages, in simulated time."""

import math
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.cost_model import CostModel
from goco_mpi.core.exact_goco.hop_exchange import HopOptions, hop_deadline
from goco_mpi.core.exact_goco.method import GocoExact
from goco_mpi.core.exact_goco.rounds import ExactGocoRounds
from goco_mpi.core.exchange.channels import ReceiveChannel, SendChannel
from goco_mpi.core.exchange.failure_detector import FailureDetector
from goco_mpi.core.exchange.gossip_exchange import GossipOptions, Neighbor
from goco_mpi.core.exchange.grace import Unevenness
from goco_mpi.core.exchange.messages import HEADER_SIZE, SendBuffer
from goco_mpi.core.exchange.wait_policy import message_deadline
from goco_mpi.core.methods import Algorithm, Method, WorkerContext
from goco_mpi.core.methods.options import GRADIENT_DEADLINE
from goco_mpi.core.minibatches import Batch, n_rows
from goco_mpi.core.mixing import Mixing
from goco_mpi.core.received_weights import Given
from goco_mpi.core.rounds import RankRounds, Worker
from goco_mpi.core.stragglers import StragglerModel
from goco_mpi.exact_sums.rules.computations import Computations
from goco_mpi.exact_sums.rules.patience import LATENCY_S
from goco_mpi.exact_sums.rules.sum_rounds import SumRounds
from goco_mpi.linear.solvers.solver_run import SolverRun
from goco_mpi.pieces.sums import Reached, Sums
from goco_mpi.protocol.array_messages import Message, n_bytes
from goco_mpi.protocol.attendance import Attendance, counted
from goco_mpi.protocol.counters import CumulativeCost
from goco_mpi.protocol.deadline import Deadline
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer
from goco_mpi.record.events import Events
from goco_mpi.record.recorders import EventRecorder
from goco_mpi.simulate.timed.event_queue import Kind, Queue, rare_garbage_collection
from goco_mpi.simulate.timed.rank_states import RankStates
from goco_mpi.simulate.timed.timed_exchange import (
    TimedAllreduceExchange,
    TimedExchange,
    TimedGossipExchange,
    TimedHopExchange,
    TimedSumTransport,
)
from goco_mpi.simulate.timed.timed_rank import SimulatedGradientWork, SimulatedTurnWork, TimedRank, WorkTimes

Observe = Callable[[int, float, Array, CumulativeCost], bool]
"""(round, seconds, stacked parameters, mean costs of the workers) -> whether to continue."""


@dataclass(frozen=True)
class Pacing:
    """The options of a method for late gradients and messages.

    Attributes
    ----------
    late_gradients : {'drop', 'partial', 'reuse', 'wait'}
    gradient_deadline_s, message_deadline_s : float or None
        None: automatic.
    """

    late_gradients: str = "drop"
    gradient_deadline_s: float | None = None
    message_deadline_s: float | None = None


@dataclass(frozen=True, eq=False)
class TimedRun:
    """The result of a run in simulated time.

    Attributes
    ----------
    stacked_params : ndarray of shape (n_workers, n_params)
    ranks : list of dict
        Rows of ``ranks.csv``.
    wall_s : float
        Time at which the last worker ended; infinite if all wait for a worker that never finishes its gradient.
    last_round : int
        The highest round that a worker reached.
    stop_reason : str or None
        The reason for which the method itself ended the run.
    warning : str or None
        The method's doubt about the result.
    stopped : bool
        Whether the observer ended the run.
    n_events : int
        Number of events in the queue, as a measure of the effort.
    events : list of Events or None
        The events of each worker, for a replay. None if they were not recorded, or if the run was stopped.
    attendances : list of Attendance
    given : list of Given or None
        Empty unless the ranks run a `Method`.
    """

    stacked_params: Array
    ranks: list[dict[str, Any]]
    wall_s: float
    last_round: int
    stop_reason: str | None
    warning: str | None
    stopped: bool
    n_events: int
    events: list[Events] | None
    attendances: list[Attendance]
    given: list[Given | None]


class Network:
    """Simulated ranks that exchange vectors, or take exact sums.

    An allreduce begins when the last rank has reached it. It takes 2 log2 N latencies and the time to send twice its
    bytes.

    Parameters
    ----------
    method : Algorithm or SolverRun
        Only a `Method` uses mixings and step sizes. Exact sums have no pacing, and record no events.
    contexts : sequence of WorkerContext, length n_workers
    mixings : sequence of Mixing, length n_workers
    step_size : callable round -> float
    stragglers : StragglerModel
        Artificial delays make gradients longer; scripted ones drop work.
    cost : CostModel
    pacing : Pacing
    n_rounds : int
    start : ndarray of shape (n_params,)
        First parameters of every rank.
    record_events : bool
        Whether to record the events of `goco_mpi.record.events`.
    batch : Batch, optional
        The rows from which a gradient is computed. Default: all.
    states : RankStates, optional
        Restores the ranks from a checkpoint, and takes their states for the next one.

    Raises
    ------
    InputError
        If the method cannot start.
    """

    rank_class = TimedRank
    """A subclass may drive the ranks in another way, such as with stalls."""

    def __init__(
        self,
        method: Algorithm | SolverRun,
        contexts: Sequence[WorkerContext],
        mixings: Sequence[Mixing],
        step_size: Callable[[int], float],
        stragglers: StragglerModel,
        cost: CostModel,
        pacing: Pacing,
        n_rounds: int,
        start: Array,
        record_events: bool = False,
        batch: Batch | None = None,
        states: RankStates | None = None,
    ) -> None:
        self._queue = Queue()
        self._states, self._newest_round = states, 0
        self._cost = cost
        self._n_rounds = n_rounds
        self._stragglers = stragglers
        self._free_s = [0.0] * len(contexts)  # time at which each worker's link is free
        self._every = n_rounds
        self._n_passed: list[int] = []
        self._due: list[int] = []
        self._reached = [0.0] * len(contexts)  # for a frozen worker, the round in which it wakes
        self._frozen: dict[int, Callable[[], None]] = {}
        self._reducing: list[tuple[Array, Array]] = []
        self._exchanges: list[Any] = []
        self._ranks: list[TimedRank] = []
        self._recorders: list[EventRecorder] = []
        self._pacing, self._batch, self._records_events = pacing, batch, record_events
        # For each worker, the indices of its neighbours by their number.
        self._indices = [{neighbor: index for index, neighbor in enumerate(one.neighbors)} for one in contexts]
        match method:
            case Method():
                self._add_methods(method, contexts, mixings, step_size, start)
            case GocoExact():
                self._add_exact_goco(method, contexts, start)
            case _:
                self._add_sums(method if isinstance(method, SolverRun) else method.start(start, contexts[0]), contexts)

    def _add_methods(
        self,
        method: Method[Any],
        contexts: Sequence[WorkerContext],
        mixings: Sequence[Mixing],
        step_size: Callable[[int], float],
        start: Array,
    ) -> None:
        pacing, size = self._pacing, method.message_size(len(start))
        uneven = Unevenness([n_rows(context.local, self._batch) for context in contexts])
        for context, mixing in zip(contexts, mixings, strict=True):
            times = self._times(context, self._batch)
            exchange: TimedAllreduceExchange | TimedGossipExchange
            if method.exchange == "allreduce":
                exchange = TimedAllreduceExchange(len(contexts), size, self._reduce, method.number_type)
            else:
                deadline = message_deadline(pacing.message_deadline_s)
                options = GossipOptions(deadline, uneven=uneven, timetable=mixing.timetable)
                exchange = self._gossip(TimedGossipExchange, context, size, options)
            gradients = SimulatedGradientWork(context, self._stragglers, pacing.late_gradients, self._batch, times)
            deadline = Deadline(pacing.gradient_deadline_s, GRADIENT_DEADLINE)
            worker = Worker(method, context, mixing, gradients, step_size, deadline)
            n_single_shards = context.local.n_shards if pacing.late_gradients == "partial" else 0
            observers = self._observers(exchange.degree, n_single_shards)
            rounds = RankRounds(worker, method.start(start, context), exchange, self._n_rounds, observers, times.clock)
            self._add(rounds, exchange, times)

    def _add_exact_goco(self, method: GocoExact, contexts: Sequence[WorkerContext], start: Array) -> None:
        size = method.message_size_in(contexts[0])
        for context in contexts:
            times = self._times(context)
            options = HopOptions(hop_deadline(self._pacing.message_deadline_s), hops=method.hops(context))
            exchange = self._gossip(TimedHopExchange, context, size, options)
            rounds = ExactGocoRounds(
                method,
                context,
                method.start(start, context),
                exchange,
                SimulatedTurnWork(context, self._stragglers, times),
                n_rounds=self._n_rounds,
                observers=self._observers(exchange.degree, context.local.n_shards),
                clock=times.clock,
            )
            self._add(rounds, exchange, times)

    def _add_sums(self, run: SolverRun, contexts: Sequence[WorkerContext]) -> None:
        cost = self._cost
        for context, own in zip(contexts, shared(run, len(contexts)), strict=True):
            assert context.holders is not None  # every context of a layout has them
            times, transmit = self._times(context), partial(self._transmit_piece, context.worker)
            latency_s = cost.latency_s + LATENCY_S
            rules = Computations(context.worker, context.holders, times.clock, latency_s, cost.bytes_per_s)
            transport = TimedSumTransport(rules.sums, cost.overhead_s, transmit, lambda: self._queue.now)
            rounds = SumRounds(own, rules, self._stragglers, context, self._n_rounds, [], times.clock)
            self._add(rounds, transport, times)

    def _add(self, rounds: Rounds, exchange: TimedExchange, times: WorkTimes) -> None:
        self._exchanges.append(exchange)
        self._ranks.append(self.rank_class(self._queue, rounds, exchange, times, self._round_changed))

    def _times(self, context: WorkerContext, batch: Batch | None = None) -> WorkTimes:
        return WorkTimes(context, self._stragglers, batch, self._cost, partial(self._clock, context.worker))

    def _gossip[E: TimedGossipExchange](
        self, kind: type[E], context: WorkerContext, message_size: int, options: GossipOptions
    ) -> E:
        worker, clock = context.worker, partial(self._clock, context.worker)
        neighbors = [self._connect(worker, index, other, message_size) for index, other in enumerate(context.neighbors)]
        return kind(worker, neighbors, message_size, options, clock, self._cost.overhead_s)

    def _observers(self, degree: int, n_single_shards: int) -> list[Observer]:
        """Return the observers of the next rank that exchanges vectors."""
        observers: list[Observer] = []
        if self._records_events:
            self._recorders.append(EventRecorder(degree, n_single_shards))
            observers.append(self._recorders[-1])
        if self._states is not None:
            observers.append(self._states.new_observer())
        return observers

    def _clock(self, worker: int) -> float:
        """Return a worker's time: that of the queue, and the time that it has just spent on messages."""
        busy_s = self._exchanges[worker].busy_s if worker < len(self._exchanges) else 0.0
        return self._queue.now + float(busy_s)

    def _connect(self, worker: int, index: int, neighbor: int, message_size: int) -> Neighbor:
        buffers = np.zeros((2, HEADER_SIZE + message_size))
        arrives = partial(self._stragglers.arrives, neighbor, worker) if self._stragglers.lossy else None

        def send(message: SendBuffer) -> SendBuffer:
            self._transmit(worker, index, neighbor, message)
            return message

        receive = ReceiveChannel(buffers, lambda buffer: buffers[buffer])
        return Neighbor(neighbor, SendChannel(send), receive, FailureDetector(), arrives)

    def _transmit(self, worker: int, index: int, neighbor: int, message: SendBuffer) -> None:
        """Send a message over a worker's link when its earlier messages have left."""
        sent_s = max(self._queue.now, self._free_s[worker]) + self._cost.sending_s(message.data.nbytes)
        self._free_s[worker] = sent_s
        deliver = partial(self._deliver, worker, index, neighbor, message)
        self._queue.add(sent_s + self._cost.latency_s, Kind.ARRIVAL, deliver)

    def _deliver(self, worker: int, index: int, neighbor: int, message: SendBuffer) -> None:
        data = message.data.copy()  # the sender may use the buffer again
        self._exchanges[worker].message_sent(index)
        if not self._ranks[neighbor].done:
            self._exchanges[neighbor].arrive(self._indices[neighbor][worker], data)
            self._ranks[neighbor].message_pending()

    def _transmit_piece(self, worker: int, receiver: int, message: Message) -> None:
        """Send a message of a standby sum when a worker's earlier messages have left."""
        sent_s = max(self._queue.now, self._free_s[worker]) + self._cost.sending_s(n_bytes(message))
        self._free_s[worker] = sent_s

        def deliver() -> None:
            self._exchanges[receiver].pending.append((worker, message))
            self._ranks[receiver].message_pending()

        self._queue.add(sent_s + self._cost.latency_s, Kind.ARRIVAL, deliver)

    def _reduce(self, own: Array, total: Array) -> None:
        """Add a worker's vector to an allreduce. It ends some time after the last worker has done so."""
        self._reducing.append((own, total))
        n_ranks = len(self._ranks)
        if len(self._reducing) == n_ranks:
            self._queue.add(self._queue.now + self._cost.allreduce_s(n_ranks, own.nbytes), Kind.ARRIVAL, self._reduced)

    def _reduced(self) -> None:
        reducing, self._reducing = self._reducing, []
        result = np.sum([own for own, _ in reducing], axis=0)
        for _, total in reducing:
            np.copyto(total, result)
        for exchange in self._exchanges:
            exchange.complete()
        for rank in self._ranks:
            rank.message_pending()

    def _round_changed(self, rank: TimedRank, before: int) -> None:
        """Count the ranks that have reached a round; a row of the history is due when half of them have."""
        self._newest_round = max(self._newest_round, rank.rounds.round)
        for row in range(before // self._every + 1, rank.rounds.round // self._every + 1):
            while len(self._n_passed) <= row:
                self._n_passed.append(0)
            self._n_passed[row] += 1
            if self._n_passed[row] == (len(self._ranks) + 1) // 2:
                self._due.append(row * self._every)

    def _is_frozen(self, worker: int, round_: float, wake: Callable[[], None]) -> bool:
        """Return whether a worker freezes in its round, and wake those whose round all others have reached."""
        round_ = max(round_, self._reached[worker])
        self._reached[worker] = self._stragglers.injection.first_awake(worker, round_)
        if freezes := self._reached[worker] > round_:
            self._frozen[worker] = wake
        for other in [one for one in self._frozen if self._reached[one] == min(self._reached)]:
            self._queue.add(self._queue.now, Kind.FINISH, self._frozen.pop(other))
        return freezes

    @rare_garbage_collection()
    def run(
        self,
        observe: Observe = lambda *_: True,
        every: int | None = None,
        pause: Callable[[int], None] = lambda round_: None,
    ) -> TimedRun:
        """Simulate all rounds.

        Parameters
        ----------
        observe : callable (round, seconds, stacked parameters, costs) -> bool
            Called when half of the workers have reached a round that is a multiple of ``every``, with the parameters of
            all that are not far behind. If it returns False the run ends.
        every : int, optional
            Default: the number of rounds.
        pause : callable (round) -> None
            Called between two times at which events happen, when the fastest worker has reached a further round.

        Raises
        ------
        RunError
            If the parameters grow without bound.
        """
        self._every = every or self._n_rounds
        if self._states is not None:
            self._states.attach([rank.rounds for rank in self._ranks], self._queue)
            for rank in self._ranks:
                self._round_changed(rank, 0)
            oldest_round = min(rank.rounds.round for rank in self._ranks)
            self._due = [round_ for round_ in self._due if round_ >= oldest_round]  # no rank has earlier parameters
        stopped, paused_in = not observe(0, 0.0, self._stacked(), CumulativeCost(0.0, 0.0)), self._newest_round
        for worker, rank in enumerate(self._ranks):
            rank.is_frozen = partial(self._is_frozen, worker) if self._stragglers.injection.freezes else None
            rank.begin()
        while not stopped:
            if self._due and self._queue.next_s > self._queue.now:  # after all events of this time
                due, self._due = self._due, []
                stacked = self._stacked()[counted([rank.rounds.attendance for rank in self._ranks])]
                stopped = not all(observe(round_, self._queue.now, stacked, self._spent()) for round_ in due)
                continue
            if paused_in < self._newest_round and self._queue.next_s > self._queue.now:
                pause(paused_in := self._newest_round)
            action = self._queue.next()
            if action is None:
                break
            action()
        return self._result(stopped)

    def _stacked(self) -> Array:
        """Return the parameters of all workers. If the method has one result, all get those of the best worker."""
        if (newest := self._newest()).has_one_result:
            return np.tile(newest.params, (len(self._ranks), 1))
        return np.stack([rank.rounds.result for rank in self._ranks])

    def _newest(self) -> Rounds:
        return max((rank.rounds for rank in self._ranks), key=lambda one: (one.merit(), one.round))

    def _spent(self) -> CumulativeCost:
        costs = np.mean([rank.rounds.cost() for rank in self._ranks], axis=0)
        return CumulativeCost(*costs.tolist())

    def _result(self, stopped: bool) -> TimedRun:
        endless = not stopped and not all(rank.done for rank in self._ranks)  # no event is left
        for rank in self._ranks:
            if not rank.done:
                rank.rounds.counts.wall_s = self._queue.now
        newest = self._newest()
        events = [
            Events(recorder.table(), exchange.degree)
            for recorder, exchange in zip(self._recorders, self._exchanges, strict=False)
        ]
        return TimedRun(
            stacked_params=self._stacked(),
            ranks=[{"rank": number, **rank.rounds.all_counts()} for number, rank in enumerate(self._ranks)],
            wall_s=math.inf if endless else max(rank.rounds.counts.wall_s for rank in self._ranks),
            last_round=newest.round,
            stop_reason=newest.stop_reason,
            warning=newest.warning(),
            stopped=stopped,
            n_events=self._queue.n_done,
            events=events if events and not stopped else None,
            attendances=[rank.rounds.attendance for rank in self._ranks],
            given=[rank.rounds.given(newest.round) for rank in self._ranks if isinstance(rank.rounds, RankRounds)],
        )


def shared(run: SolverRun, n_ranks: int) -> list[SolverRun]:
    """Return a run for each rank with the sums and states of this one. The first rank with a total answers the sum."""
    steps_of_ranks = [deque[Any]() for _ in range(n_ranks)]

    def follow(steps: deque[Any], solver: object, watch: object) -> Sums[object]:
        request = run.request
        while request is not None:
            total = yield request
            if not steps:
                run.end_round(total)
                for of_rank in steps_of_ranks:
                    of_rank.append((run.solver, run.request))
            solver, request = steps.popleft()
            yield Reached(solver)
        return run.result()

    return [SolverRun(partial(follow, steps), run.solver) for steps in steps_of_ranks]
