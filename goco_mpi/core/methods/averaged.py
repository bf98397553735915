"""``method.average = true``: a worker's result is an average of its late parameters. The steps stay the same.

The parameters of round t have a weight that grows with t^`POWER`. Late gradients and minibatches make single steps
noisy, and the average removes most of that. It needs no knowledge of the last round, and one more vector.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import override

from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods.base import Gradient, State, WorkerContext, Wrapper
from goco_mpi.core.mixing import Mixing, Received

POWER = 6
"""The last tenth of the rounds then has half of the weight."""


@dataclass
class AveragedState(State):
    """The state of the inner method, the average, the round of the last message, and the rounds in the average."""

    inner: State
    average: Array
    round: int = 0
    n_rounds: int = 0


class Averaged(Wrapper[AveragedState]):
    """Keeps an average of the late parameters of another method."""

    def _inner_state(self, state: AveragedState) -> State:
        return state.inner

    @override
    def start(self, params: Array, context: WorkerContext) -> AveragedState:
        inner = self._inner.start(params, context)
        return AveragedState(inner.params, inner, inner.params.astype(float))

    @override
    def resumed(self, state: AveragedState, context: WorkerContext) -> AveragedState:
        inner = self._inner.resumed(state.inner, context)
        return AveragedState(inner.params, inner, state.average, state.round, state.n_rounds)

    @override
    def send(self, state: AveragedState, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        state.round = round_
        self._inner.send(state.inner, gradient, step_size, round_, out)
        state.params = state.inner.params

    def receive(
        self, state: AveragedState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        """Mix, and add the new parameters to the average. They also stand for skipped rounds."""
        super().receive(state, own, inbox, mixing, step_size)
        state.params = state.inner.params
        kept = (min(state.n_rounds, state.round) / (state.round + 1)) ** (POWER + 1)
        state.average += (1.0 - kept) * (state.params - state.average)
        state.n_rounds = state.round + 1

    def result(self, state: AveragedState) -> Array:
        """Return the average."""
        return state.average
