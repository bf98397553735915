"""Mix only recent parameters in the first rounds. Older ones are far behind, and would undo the first long steps.

A slow rank skips rounds. Its message then has the number of the present round, but the parameters of an earlier one.
Each message therefore ends with that lag.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from goco_mpi.core.methods.base import Array, Gradient, State, WorkerContext
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.preconditioning.wrapper import Wrapper

ROUNDS_PER_AGE = 10
"""Rounds after which a neighbour's parameters may be one round older than the worker's own."""


@dataclass
class RecentParamsState(State):
    """The state of the inner method, and the round of the last message."""

    inner: State
    round: int = -1


class RecentParams(Wrapper[RecentParamsState]):
    """Limits the age of the parameters that another method mixes."""

    def _inner_state(self, state: RecentParamsState) -> State:
        return state.inner

    def message_size(self, n_params: int) -> int:
        """Return the length of the inner method's message and the lag."""
        return self._inner.message_size(n_params) + 1

    def start(self, params: Array, context: WorkerContext) -> RecentParamsState:
        """See `Method`."""
        inner = self._inner.start(params, context)
        return RecentParamsState(inner.params, inner)

    def resumed(self, state: RecentParamsState, context: WorkerContext) -> RecentParamsState:
        """See `Method`."""
        inner = self._inner.resumed(state.inner, context)
        return RecentParamsState(inner.params, inner, state.round)

    def send(
        self, state: RecentParamsState, gradient: Gradient | None, step_size: float, round_: int, out: Array
    ) -> None:
        """Append the rounds since the last message, if the worker has skipped some."""
        out[-1] = round_ - state.round if round_ > state.round + 1 else 0
        state.round = round_
        self._inner.send(state.inner, gradient, step_size, round_, out[:-1])

    def receive(
        self, state: RecentParamsState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        """Mix. From the round in which the limit reaches that of ``mixing``, lags do not count."""
        max_age = state.round // ROUNDS_PER_AGE + int(own[-1])
        is_early = max_age < mixing.max_age
        messages = [
            one if one.value is None else Received(one.value[:-1], one.age + int(one.value[-1]) * is_early)
            for one in inbox
        ]
        super().receive(state, own[:-1], messages, Mixing(mixing.weights, max_age) if is_early else mixing, step_size)
        state.params = state.inner.params
