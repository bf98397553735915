"""Momentum of a rank's own gradients, for schedules and compressed messages.

    u_i <- min(beta, t / (t + 3)) u_i + eta g_i        the inner method steps by -u_i in place of -eta g_i

GOCO's momentum also repeats the move towards the neighbours. That can oscillate if the weights change or are not
symmetric, or if the messages are rough. On one rank both forms are the same.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, override

import numpy as np

from goco_mpi.compute.fused import weighted_sum
from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods.base import Gradient, Method, State, WorkerContext, Wrapper
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.step_size import ramped_momentum


@dataclass
class OwnMomentumState(State):
    """The state of the inner method, and u. A resumed run may repeat a step, so the new u waits for its end."""

    inner: State
    velocity: Array
    pending: Array
    has_stepped: bool = False


class OwnMomentum(Wrapper[OwnMomentumState]):
    """Gives another method the steps of the module's docstring. A round without a gradient keeps u."""

    def __init__(self, inner: Method[Any], beta: float) -> None:
        super().__init__(inner)
        self._beta = beta
        self.in_effect = {"momentum": beta, "momentum_of": "own gradients"}

    @override
    def _inner_state(self, state: OwnMomentumState) -> State:
        return state.inner

    @override
    def start(self, params: Array, context: WorkerContext) -> OwnMomentumState:
        inner = self._inner.start(params, context)
        return OwnMomentumState(inner.params, inner, np.zeros_like(params), np.zeros_like(params))

    @override
    def send(
        self, state: OwnMomentumState, gradient: Gradient | None, step_size: float, round_: int, out: Array
    ) -> None:
        state.has_stepped = gradient is not None
        if gradient is not None:
            beta = ramped_momentum(self._beta, round_)
            weighted_sum(state.pending, [(step_size, gradient.vector), (beta, state.velocity)])
            gradient = replace(gradient, vector=state.pending)
        self._inner.send(state.inner, gradient, 1.0, round_, out)

    @override
    def receive(
        self, state: OwnMomentumState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        super().receive(state, own, inbox, mixing, step_size)
        state.params = state.inner.params
        if state.has_stepped:
            state.velocity, state.pending = state.pending, state.velocity
