"""Compute the parameters of a recorded run again from its events, to check that the run followed the equations.

The events say which gradient and which messages each rank used in each step. The steps are computed with the functions
of the method itself. `goco_mpi.simulate.matrix_rounds` tests those functions independently.
"""

import heapq
from abc import ABC, abstractmethod
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, override

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core.exact_goco.held_shares import Turn
from goco_mpi.core.exact_goco.method import GocoExact
from goco_mpi.core.gradient_work import FinishedGradient
from goco_mpi.core.methods import Gradient, Method, State, WorkerContext
from goco_mpi.core.minibatches import Batch
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.errors import RunError
from goco_mpi.linear.solvers.solver_run import SolverRun
from goco_mpi.record.events import NONE, EventLog, Events

_Sent = tuple[int, int, int]
"""A message, as (sender, step of the sender, hop)"""


@dataclass(frozen=True, eq=False)
class Start:
    """State of a worker before its first recorded event, for runs that were resumed from a checkpoint.

    Attributes
    ----------
    state : State
    step : int
        Number of the first event.
    received : sequence of (int, int, ndarray) or None, length degree
        The newest message of each neighbour at that time: its step, its round and its content.
    last : FinishedGradient, optional
        The last finished gradient, which later steps may use.
    counted : sequence of int, length degree, optional
        The links of a schedule that have counted (`goco_mpi.core.timetable`).
    """

    state: State
    step: int = 0
    received: Sequence[tuple[int, int, Array] | None] = ()
    last: FinishedGradient | None = None
    counted: Sequence[int] = ()


def replay_gossip(
    method: Method[Any] | GocoExact,
    contexts: Sequence[WorkerContext],
    mixings: Sequence[Mixing],
    step_size: Callable[[int], float],
    events: Sequence[Events],
    start: Array,
    batch: Batch | None = None,
    starts: Sequence[Start] | None = None,
) -> Array:
    """Return the final parameters of all workers of a gossip run.

    In each step a worker uses a recorded gradient, sends its message and mixes the recorded messages of its neighbours.
    The steps are computed in an order in which every message exists before it is used. Steps of early rounds come
    first, so that few messages are in memory at a time.

    Parameters
    ----------
    method : Method or GocoExact
    contexts : sequence of WorkerContext, length n_workers
    mixings : sequence of Mixing, length n_workers
    step_size : callable round -> float
    events : sequence of Events, length n_workers
    start : ndarray of shape (n_params,)
        First parameters of every worker.
    batch : Batch, optional
        Draws the rows of each gradient. Default: all rows.
    starts : sequence of Start, length n_workers, optional
        For a run that was resumed from a checkpoint. The states are modified.

    Returns
    -------
    ndarray of shape (n_workers, n_params)

    Raises
    ------
    RunError
        If no run can have such events.
    """
    for rank, own in enumerate(events):
        _check_form(rank, own)
    if starts is None:
        starts = [Start(method.start(start, context)) for context in contexts]
    workers = [
        _ExactGocoWorker(method, context, table, begin)
        if isinstance(method, GocoExact)
        else _MethodWorker(method, context, table, begin, mixing, step_size, batch)
        for context, mixing, table, begin in zip(contexts, mixings, events, starts, strict=True)
    ]
    for worker in workers:
        worker.check(workers)
    messages = _Messages(workers)
    waiting: defaultdict[_Sent, list[_Worker]] = defaultdict(list)
    ready = [(worker.round, worker.index) for worker in workers]
    heapq.heapify(ready)
    while ready:
        worker = workers[heapq.heappop(ready)[1]]
        if worker.message is None:
            worker.message = worker.send()
            for hop in range(len(worker.hops)) if worker.done else (worker.hop,):  # the last message goes to all
                messages.add((worker.index, worker.step, hop), worker.message)
                for other in waiting.pop((worker.index, worker.step, hop), []):
                    heapq.heappush(ready, (other.round, other.index))
        if worker.done:
            continue
        needed = worker.inputs()
        missing = messages.first_missing(needed)
        if missing is not None:
            waiting[missing].append(worker)
            continue
        worker.receive(messages.take(needed), workers)
        heapq.heappush(ready, (worker.round, worker.index))
    for worker in workers:
        if not worker.done:
            raise RunError(
                f"The events are inconsistent: step {worker.step} of rank {worker.index} uses a message that depends "
                "on this step."
            )
    return np.stack([worker.result() for worker in workers])


def replay_allreduce(
    method: Method[Any],
    contexts: Sequence[WorkerContext],
    step_size: Callable[[int], float],
    events: Sequence[Events],
    start: Array,
    batch: Batch | None = None,
    disturbed: bool = False,
    starts: Sequence[Start] | None = None,
) -> Array:
    """Return the final parameters of all workers of an allreduce run.

    The arguments are those of `replay_gossip`. MPI may have summed the messages in another order: ``disturbed`` adds
    rounding errors of that size to every sum, which shows how much they affect the result.
    """
    first = events[0].table
    for rank, own in enumerate(events):
        _check_form(rank, own)
        if own.table.shape != first.shape or (own.table != first).any():
            raise RunError(f"The events are inconsistent: rank {rank} has other rounds than rank 0.")
    states = [begin.state for begin in starts] if starts else [method.start(start, context) for context in contexts]
    messages = np.empty((len(contexts), method.message_size(start.size)), method.number_type)
    no_mixing = Mixing(np.empty(0), 0)
    for round_, point in zip(events[0].rounds[:-1].tolist(), events[0].points[:-1].tolist(), strict=True):
        if point != round_:
            raise RunError(f"The events are not those of an allreduce: round {round_} does not use its own gradient.")
        eta = step_size(round_)
        for context, state, message in zip(contexts, states, messages, strict=True):
            local = context.local if batch is None else batch.of(context.local, context.worker, round_)
            gradient = Gradient(local.gradient(state.params), state.params.copy())
            method.send(state, gradient, eta, round_, message)
        mean = messages.mean(axis=0)
        if disturbed:
            signs = 1.0 - 2.0 * ((np.arange(mean.size) + round_) % 2)
            mean += signs * np.finfo(method.number_type).eps * np.abs(messages).max(axis=0)
        for state, message in zip(states, messages, strict=True):
            method.receive(state, message, [Received(mean, 0)], no_mixing, eta)
    return np.stack([method.result(state) for state in states])


def _check_form(rank: int, events: Events) -> None:
    table = events.table
    if table.dtype != np.int32 or table.ndim != 2 or not len(table) or table.shape[1] < 2 + events.degree:
        raise RunError(f"The events of rank {rank} are invalid: they do not match the communication graph.")


class _Messages:
    """The messages that have been sent and will still be used."""

    def __init__(self, workers: Sequence[_Worker]) -> None:
        self._uses_left = Counter(
            (j, int(step), worker.hop_of[j])
            for worker in workers
            for j, column in worker.used_by_neighbor()
            for step in column
            if step != NONE
        )
        self._available = {
            (j, step, worker.hop_of[j]): message
            for worker in workers
            for j, (step, _, message) in worker.received.items()
            if step < workers[j].first
        }

    def add(self, sent: _Sent, message: Array) -> None:
        if self._uses_left[sent]:
            self._available[sent] = message

    def first_missing(self, needed: Sequence[_Sent | None]) -> _Sent | None:
        """Return the first of the ``needed`` messages that has not been sent yet, or None."""
        return next((sent for sent in needed if sent is not None and sent not in self._available), None)

    def take(self, needed: Sequence[_Sent | None]) -> list[Array | None]:
        """Return the ``needed`` messages, and drop those that are not used again."""
        taken = [None if sent is None else self._available[sent] for sent in needed]
        for sent in needed:
            if sent is not None:
                self._uses_left[sent] -= 1
                if not self._uses_left[sent]:
                    del self._available[sent]
        return taken


class _Worker(ABC):
    """One worker and its progress through its events. ``hops`` has the places of the neighbours of each hop."""

    def __init__(
        self, context: WorkerContext, events: Events, start: Start, hops: Sequence[Sequence[int]], message_size: int
    ) -> None:
        self.index = context.worker
        self.local = context.local
        self.neighbors = context.neighbors
        self.hops, self.hop = hops, 0
        self.hop_of = {context.neighbors[place]: hop for hop, places in enumerate(hops) for place in places}
        self.inbox: list[Received] = []
        self.message_size = message_size
        self.events = events
        self.first = self.step = start.step
        self.end = start.step + len(events.table)
        self.received = {
            j: newest for j, newest in zip(context.neighbors, start.received, strict=False) if newest is not None
        }
        self.state: Any = start.state
        self.message: Array | None = None
        self.gradients: dict[int, Any] = {} if start.last is None else {start.last.step: start.last.gradient}
        self.last_use = {int(point): step for step, point in enumerate(events.points, start.step) if point != NONE}

    @property
    def row(self) -> int:
        return self.step - self.first

    @property
    def round(self) -> int:
        return int(self.events.rounds[self.row])

    @property
    def done(self) -> bool:
        return self.step == self.end - 1

    def round_of_message(self, sender: _Worker, step: int) -> int:
        """Return the round of a message that this worker used."""
        if step < sender.first:
            return self.received[sender.index][1]
        return int(sender.events.rounds[step - sender.first])

    def used_by_neighbor(self) -> list[tuple[int, NDArray[np.int32]]]:
        return [(j, self.events.used[:, column]) for column, j in enumerate(self.neighbors)]

    def check(self, workers: Sequence[_Worker]) -> None:
        """Check that a run can have had these events."""
        table = self.events.table
        if self.events.degree != len(self.neighbors):
            raise self._error("do not match the communication graph")
        if (np.diff(self.events.rounds) < 0).any():
            raise self._error("go back to an earlier round")
        points, steps = self.events.points, np.arange(self.first, self.end)
        taken_before = (points < self.first) & (points != NONE)
        if (points > steps).any() or not set(points[taken_before].tolist()) <= self.gradients.keys():
            raise self._error("use a gradient before it was computed")
        if (table[-1, 1 : 2 + self.events.degree] != NONE).any():
            raise self._error("continue after the shutdown message")
        self._check_shards(table[:, 2 + self.events.degree :])
        for j, column in self.used_by_neighbor():
            taken = column[:-1]
            before = taken[(taken < workers[j].first) & (taken != NONE)]
            known = {self.received[j][0]} if j in self.received else set()
            if (taken >= workers[j].end).any() or not set(before.tolist()) <= known:
                raise self._error(f"use a message that rank {j} never sent")
            if (np.diff(taken) < 0).any():
                raise self._error(f"use an older message of rank {j} after a newer one")

    def _check_shards(self, words: NDArray[np.int32]) -> None:
        if not words.size:
            return
        held = EventLog(0, self.local.n_shards)
        held.append(0, 0, [], range(self.local.n_shards))
        mask = held.events().table[0, 2:]
        if words.shape[1] != mask.size or (words & ~mask).any():
            raise self._error("use shards that the rank does not hold")
        points = self.events.points
        if words[points == NONE].any():
            raise self._error("name shards in a step without a gradient")
        for step, point in enumerate(points):
            if point != NONE and (words[step] != words[self.last_use[int(point)] - self.first]).any():
                raise self._error("use one gradient with different shards")

    def _error(self, reason: str) -> RunError:
        return RunError(f"The events of rank {self.index} are invalid: they {reason}.")

    def inputs(self) -> list[_Sent | None]:
        """Return the message of each neighbour that the present hop uses, or None."""
        used = [(self.neighbors[place], int(self.events.used[self.row, place])) for place in self.hops[self.hop]]
        return [None if step == NONE else (j, step, self.hop) for j, step in used]

    def send(self) -> Array:
        """Return the message of this hop. A step begins with its gradient, if any step uses that."""
        message, gradient = np.empty(self.message_size), None
        if self.hop == 0:
            if self.step in self.last_use:
                shards = self.events.finished_shards(self.last_use[self.step] - self.first)
                self.gradients[self.step] = self._compute(shards)
            if (point := int(self.events.points[self.row])) != NONE:
                gradient = self.gradients.pop(point) if self.last_use[point] == self.step else self.gradients[point]
        self._write(gradient, message)
        return message

    def receive(self, messages: Sequence[Array | None], workers: Sequence[_Worker]) -> None:
        """Process the messages of the neighbours, and go on to the next hop or step."""
        assert self.message is not None
        self.inbox = [
            Received(message, 0 if sent is None else self.round - self.round_of_message(workers[sent[0]], sent[1]))
            for sent, message in zip(self.inputs(), messages, strict=True)
        ]
        self.hop = (self.hop + 1) % len(self.hops)
        if self.hop == 0:
            self._mix(self.message)
            self.inbox, self.step = [], self.step + 1
        self.message = None

    @abstractmethod
    def _compute(self, shards: list[int] | None) -> Any:
        """Return the gradient of these shards, or of all, at the present parameters."""

    @abstractmethod
    def _write(self, gradient: Any, message: Array) -> None:
        """Write the message of this hop."""

    @abstractmethod
    def _mix(self, own: Array) -> None:
        """End the step with the messages of its last hop."""

    @abstractmethod
    def result(self) -> Array:
        """Return the parameters that the worker ends with."""


class _MethodWorker(_Worker):
    def __init__(
        self,
        method: Method[Any],
        context: WorkerContext,
        events: Events,
        start: Start,
        mixing: Mixing,
        step_size: Callable[[int], float],
        batch: Batch | None,
    ) -> None:
        degree = len(context.neighbors)
        super().__init__(context, events, start, [range(degree)], method.message_size(context.local.n_params))
        self._method, self._mixing, self._step_size, self._batch = method, mixing, step_size, batch
        self._counted = list(start.counted) or [0] * degree

    @override
    def _compute(self, shards: list[int] | None) -> Gradient:
        params, encoding = self.state.params.copy(), self._method.encoding(self.state)
        local = self.local if encoding is None else self.local.reweighted(encoding.weights)
        if self._batch is not None:
            local = self._batch.of(local, self.index, self.step)
        if shards is None:
            return Gradient(local.gradient(params), params)
        vector = sum((local.gradient(params, shard) for shard in shards), start=np.zeros_like(params))
        return Gradient(vector, params, len(shards) / local.n_shards)

    @override
    def _write(self, gradient: Gradient | None, message: Array) -> None:
        self._method.send(self.state, gradient, 0.0 if self.done else self._step_size(self.round), self.round, message)

    @override
    def _mix(self, own: Array) -> None:
        mixing = self._mixing.of_step(self.round, self.inbox, self._counted)
        self._method.receive(self.state, own, self.inbox, mixing, self._step_size(self.round))

    @override
    def result(self) -> Array:
        return self._method.result(self.state)


class _ExactGocoWorker(_Worker):
    def __init__(self, method: GocoExact, context: WorkerContext, events: Events, start: Start) -> None:
        super().__init__(context, events, start, method.hops(context), method.message_size_in(context))
        self._method = method

    @override
    def _compute(self, shards: list[int] | None) -> Turn:
        turn = self._method.next_turn(self.state, shards or [])
        assert turn is not None  # its shards are given
        for _ in turn.blocks():
            pass
        return turn

    @override
    def _write(self, gradient: Turn | None, message: Array) -> None:
        if self.hop == 0:
            self._method.send(self.state, gradient, self.round, message)
        else:
            self._method.relay(self.state, self.inbox, self.hop, message)

    @override
    def _mix(self, own: Array) -> None:
        self._method.receive(self.state, self.inbox)

    @override
    def result(self) -> Array:
        return np.asarray(self.state.params)


def replay_sums(
    run: SolverRun,
    contexts: Sequence[WorkerContext],
    events: Sequence[Events],
    disturbed: bool,
    last_round: int,
    n_further: int = 0,
) -> Array:
    """Return the final parameters of all workers of a recorded run on exact sums.

    The events say which worker has computed which shard. That does not change the sums. ``disturbed`` adds rounding
    errors to each sum, which shows how much they affect the result. That is of ``last_round``, which some
    workers of a stopped run may have passed. A solver that has not ended there gets up to ``n_further`` more rounds.

    Raises
    ------
    RunError
        If no worker has computed some shard in a round.
    """
    holders = contexts[0].holders
    assert holders is not None  # every context of a layout has them
    first = min(int(own.rounds[0]) for own in events)
    for round_ in range(first, min(max(int(own.rounds[-1]) for own in events), last_round) + n_further):
        if run.end_reason() is not None:  # a run that resumed after its end has a round without a sum
            break
        _check_complete(contexts, events, round_)
        total = holders.total(run.term)
        if disturbed:
            # The errors differ between rounds: a rejected step is shortened by the difference of two losses.
            errors = (1 - 2 * (np.arange(total.size) % 2)) * (-2, 2, -6, 6)[round_ % 4]
            total = total * (1 + errors * np.finfo(total.dtype).eps).astype(total.dtype)
        run.end_round(total)
    return np.tile(run.params, (len(contexts), 1))


def _check_complete(contexts: Sequence[WorkerContext], events: Sequence[Events], round_: int) -> None:
    """Check that the workers together have computed all shards, in a round that all of them have recorded."""
    steps = [np.flatnonzero(own.rounds[:-1] == round_) for own in events]
    if not all(len(found) == 1 for found in steps):
        return  # a worker stopped before it had recorded this round, in which it may have computed shards
    missing = set(range(contexts[0].n_shards))
    for context, own, step in zip(contexts, events, steps, strict=True):
        missing -= {context.shards[place] for place in own.finished_shards(int(step[0])) or ()}
    if missing:
        raise RunError(f"The events are inconsistent: no rank has computed shard {min(missing)} in round {round_}.")
