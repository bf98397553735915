"""Run any method in synchronous rounds, worker by worker, in one process.

In every round each worker computes a gradient, sends one message and receives those of its neighbours, with the
functions of the method itself. A script decides which gradients and messages are late. No time is simulated. If the
method also has a stacked form, `goco_mpi.simulate.matrix_rounds` computes the same rounds faster.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import repeat
from typing import Any, cast

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.gradient_work import GradientWork
from goco_mpi.core.methods import Gradient, Method, State, WorkerContext
from goco_mpi.core.methods.master import MASTER, write_message
from goco_mpi.core.minibatches import Batch
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.simulator_state import SimulatorState
from goco_mpi.core.stragglers import StragglerModel
from goco_mpi.errors import divergence
from goco_mpi.protocol.observed_rounds import has_diverged
from goco_mpi.record.flatten import flatten
from goco_mpi.simulate.checkpoint.continuation import Continuation
from goco_mpi.simulate.matrix_rounds import Count, Observe

Deliver = Callable[[Sequence[Array], int], Iterable[list[Received]]]
"""(messages of all workers, round) -> inbox of each worker"""


def run_in_lockstep(
    method: Method[Any],
    contexts: Sequence[WorkerContext],
    mixings: Sequence[Mixing],
    step_size: Callable[[int], float],
    stragglers: StragglerModel,
    n_rounds: int,
    start: Array,
    *,
    late: str = "drop",
    batch: Batch | None = None,
    observe: Observe = lambda round_, stacked_params: True,
    count: Count = lambda n_shard_gradients: None,
    continuation: Continuation | None = None,
) -> Array:
    """Run ``n_rounds`` rounds of a method and return all workers' parameters.

    Parameters
    ----------
    method : Method
    contexts : sequence of WorkerContext, length n_workers
    mixings : sequence of Mixing, length n_workers
    step_size : callable round -> float
    stragglers : StragglerModel
        A scripted model (`StragglerModel.scripted`). Only gossip messages can be lost.
    n_rounds : int
    start : ndarray of shape (n_params,)
        First parameters of every worker.
    late, batch, observe, count, continuation
        As in `goco_mpi.simulate.matrix_rounds.simulate`.

    Returns
    -------
    ndarray of shape (n_workers, n_params)

    Raises
    ------
    RunError
        If the parameters grow without bound.
    """
    continuation = continuation or Continuation()
    start = continuation.start(start)
    states = [method.start(start, context) for context in contexts]
    works = [GradientWork(context.worker, context.local, stragglers, late, batch) for context in contexts]
    counted = [[0] * len(context.neighbors) for context in contexts]
    message_size = method.message_size(len(start))
    stacked_params = np.tile(start, (len(states), 1))
    for i, stored in enumerate(continuation.rank_states(states)):
        states[i], counted[i] = stored["state"], stored["counted"]
        works[i].load_state_dict(stored["gradients"])
    edges = Edges(contexts, [range(len(context.neighbors)) for context in contexts], stragglers, mixings)
    if continuation.stored is not None:
        edges.newest = continuation.stored.common["messages"]
        stacked_params = np.stack([method.result(state) for state in states])
    continuation.present = partial(_present, states, works, counted, edges)
    deliveries = {"gossip": edges.deliver, "allreduce": _average, "central": partial(_through_master, states[MASTER])}
    deliver = cast("Deliver", deliveries[method.exchange])
    n_counted, first_round = sum(work.counts.shard_gradients for work in works), continuation.round
    for t in range(first_round, n_rounds):
        if not observe(t, stacked_params):
            return stacked_params
        eta = step_size(t)
        # NaN makes it visible if a method does not fill its message.
        messages = [np.full(message_size, np.nan) for _ in states]
        for state, work, message in zip(states, works, messages, strict=True):
            method.send(state, _gradient(method, state, work, t), eta, t, message)
        n_shard_gradients = sum(work.counts.shard_gradients for work in works)
        count(n_shard_gradients - n_counted)
        n_counted = n_shard_gradients
        for i, inbox in enumerate(deliver(messages, t)):
            method.receive(states[i], messages[i], inbox, mixings[i].of_step(t, inbox, counted[i]), eta)
        stacked_params = np.stack([method.result(state) for state in states])
        if has_diverged(stacked_params):
            raise divergence(t, eta if method.steps else None)
    observe(max(n_rounds, first_round), stacked_params)
    return stacked_params


def _present(
    states: Sequence[State], works: Sequence[GradientWork], counted: Sequence[list[int]], edges: Edges
) -> SimulatorState:
    """Return the state between two rounds."""
    ranks = [
        flatten({"state": state, "gradients": work.state_dict(), "counted": of_rank})
        for state, work, of_rank in zip(states, works, counted, strict=True)
    ]
    return SimulatorState({"messages": edges.newest}, ranks)


def _gradient(method: Method[Any], state: State, work: GradientWork, t: int) -> Gradient | None:
    """Return the gradient that a worker uses in round ``t``: a new one, part of one, its last one, or None."""
    if method.needs_gradient(state, t):
        work.start(state.params, t, t, method.encoding(state))
        while work.compute_block():
            pass
        found = work.finish()
    else:
        found = work.last
    return None if found is None else found.gradient


def _average(messages: Sequence[Array], t: int) -> Iterator[list[Received]]:
    """Deliver the mean of all messages to every worker."""
    return repeat([Received(np.mean(messages, axis=0), 0)], len(messages))


def _through_master(master: State, messages: Sequence[Array], t: int) -> Iterator[list[Received]]:
    """Deliver the gradients to the master, and its new parameters to the other workers.

    The caller processes the first inbox before it asks for the second, so that the master has updated its parameters.
    """
    yield [Received(message, 0) for message in messages[MASTER + 1 :]]
    answer = np.empty_like(messages[MASTER])
    write_message(master.params, False, answer)
    yield from repeat([Received(answer, 0)], len(messages) - 1)


class Edges:
    """The newest message that each worker has received from each of its neighbours at some ``places``."""

    def __init__(
        self,
        contexts: Sequence[WorkerContext],
        places: Sequence[Sequence[int]],
        stragglers: StragglerModel,
        mixings: Sequence[Mixing] = (),
    ) -> None:
        edges = [(one.worker, one.neighbors[place]) for one in contexts for place in places[one.worker]]
        self._dest, self._source = np.array(edges, dtype=np.int64).reshape(-1, 2).T
        self._stragglers = stragglers
        weights = [mixing.timetable.weights for mixing in mixings if mixing.timetable is not None]
        self._is_link = np.hstack(weights) != 0.0 if weights else np.ones((1, len(edges)), dtype=bool)
        self.newest: list[tuple[int, Array | None]] = [(-1, None)] * len(edges)

    def deliver(self, messages: Sequence[Array], t: int) -> list[list[Received]]:
        """Deliver to every worker the newest message of each neighbour, except those of round ``t`` that are lost."""
        is_sent = self._is_link[t % len(self._is_link)]
        for edge in np.flatnonzero(is_sent & self._stragglers.arriving(self._source, self._dest, t)):
            self.newest[edge] = t, messages[int(self._source[edge])]
        inboxes: list[list[Received]] = [[] for _ in messages]
        for dest, (sent_in, message) in zip(self._dest, self.newest, strict=True):
            inboxes[dest].append(Received(message, t - sent_in))
        return inboxes
