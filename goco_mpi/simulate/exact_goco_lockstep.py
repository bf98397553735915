"""Run exact GOCO in synchronous rounds, worker by worker, in one process."""

from collections.abc import Callable, Sequence

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.config.layout import ExactGocoLayout
from goco_mpi.core.exact_goco.method import ExactState
from goco_mpi.core.exact_goco.rounds import TurnWork
from goco_mpi.core.methods import WorkerContext
from goco_mpi.core.simulator_state import SimulatorState
from goco_mpi.errors import divergence
from goco_mpi.protocol.observed_rounds import has_diverged
from goco_mpi.record.flatten import flatten
from goco_mpi.simulate.checkpoint.continuation import Continuation
from goco_mpi.simulate.lockstep import Edges
from goco_mpi.simulate.matrix_rounds import Count, Observe


class ExactGocoLockstep:
    """All workers of exact GOCO. A script decides which turns and messages are lost."""

    def __init__(
        self, layout: ExactGocoLayout, contexts: Sequence[WorkerContext], start: Array, continuation: Continuation
    ) -> None:
        self._method = method = layout.method
        stragglers, start = layout.stragglers.scripted(), continuation.start(start)
        self._states = [method.start(start, context) for context in contexts]
        self._works = [TurnWork(context, stragglers) for context in contexts]
        self._message_size = layout.message_size(contexts[0])
        hops = zip(*map(method.hops, contexts), strict=True)
        self._hops = [Edges(contexts, places, stragglers) for places in hops]
        self._continuation, continuation.present = continuation, self._present
        if continuation.stored is not None:
            self._restore(continuation.stored)

    @property
    def best(self) -> ExactState:
        """The state of the worker whose parameters all would end with."""
        return max(self._states, key=lambda state: state.merit)

    def run(self, n_rounds: int, observe: Observe, count: Count, ended: Callable[[ExactState], object]) -> Array:
        """Go through the rounds, as `goco_mpi.simulate.lockstep.run_in_lockstep` does.

        ``ended`` gets the best state before the last call of ``observe``.
        """
        t = self._continuation.round
        while t < n_rounds and self.best.end_reason is None:
            if not observe(t, self._stacked()):
                return self._stacked()
            count(self._round(t))
            if has_diverged(np.stack([state.params for state in self._states])):
                raise divergence(t, None)
            t += 1
        ended(self.best)
        observe(t, self._stacked())
        return self._stacked()

    def _round(self, t: int) -> int:
        """Take the turns of a round and all its hops; return the shards that were computed."""
        method, states = self._method, self._states
        messages, n_shards = self._new_messages(), 0
        for state, work, message in zip(states, self._works, messages, strict=True):
            if (turn := method.next_turn(state)) is not None:
                work.start(turn, t)
                while work.compute_block():
                    pass
                turn = work.end(turn, is_done=True)
            n_shards += 0 if turn is None else len(turn.shards)
            method.send(state, turn, t, message)
        for hop, edges in enumerate(self._hops[:-1], 1):
            inboxes, messages = edges.deliver(messages, t), self._new_messages()
            for state, inbox, message in zip(states, inboxes, messages, strict=True):
                method.relay(state, inbox, hop, message)
        for state, inbox in zip(states, self._hops[-1].deliver(messages, t), strict=True):
            method.receive(state, inbox)
        return n_shards

    def _new_messages(self) -> list[Array]:
        return [np.full(self._message_size, np.nan) for _ in self._states]

    def _stacked(self) -> Array:
        return np.tile(self.best.params, (len(self._states), 1))

    def _present(self) -> SimulatorState:
        """Return the state between two rounds, with the part that `flatten` leaves out."""
        ranks = [flatten({"state": state, "shares": state.shares.state_dict()}) for state in self._states]
        return SimulatorState({"messages": [edges.newest for edges in self._hops]}, ranks)

    def _restore(self, stored: SimulatorState) -> None:
        for worker, own in enumerate(self._continuation.rank_states(self._states)):
            self._states[worker] = own["state"]
            for _ in own["state"].shares.load_state_dict(own["shares"]):
                pass
        for edges, newest in zip(self._hops, stored.common["messages"], strict=True):
            edges.newest = newest
