"""Gradient tracking as published: each worker steps along its estimate of the mean gradient, which it also gossips.

    y_i = z_i + m_i                              m_i: last finished gradient;  at first z_i = 0
    sent: (x_i - eta y_i, y_i)
    x_i <- sum_j w_ij (x_j - eta y_j) ;  z_i <- sum_j w_ij y_j - m_i

The z_i add up to 0 only if two neighbours both use the other's message. So a worker waits for all messages, and the
others restart when one fails. `goco_mpi.core.methods.push_pull` needs no such wait.

References
----------
Di Lorenzo & Scutari, "NEXT", arXiv 1602.00591; Nedic, Olshevsky, Shi & Uribe, "Geometrically convergent distributed
optimization with uncoordinated step-sizes", arXiv 1609.05877.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import override

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods.base import Gradient, Method, State, WorkerContext
from goco_mpi.core.methods.exact_diffusion import ExactDiffusionOptions
from goco_mpi.core.mixing import Mixing, Received


class GradientTrackingOptions(ExactDiffusionOptions, frozen=True):
    """Gradient tracking as published, for comparison: it has no replicas, and waits for all messages."""


@dataclass
class TrackingState(State):
    """The vectors m and z of the module."""

    memory: Array
    correction: Array


class GradientTracking(Method[TrackingState]):
    """See the module."""

    options = GradientTrackingOptions
    coded = False
    reaches_optimum = in_step = remembers = restarts = True

    @override
    def message_size(self, n_params: int) -> int:
        return 2 * n_params

    @override
    def start(self, params: Array, context: WorkerContext) -> TrackingState:
        return TrackingState(params.copy(), np.zeros_like(params), np.zeros_like(params))

    @override
    def lose(self, state: TrackingState, context: WorkerContext, alive: NDArray[np.bool_]) -> None:
        state.correction[:] = 0.0

    @override
    def send(self, state: TrackingState, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        if gradient is not None:
            np.copyto(state.memory, gradient.vector)
        stepped, tracker = out.reshape(2, -1)
        np.add(state.correction, state.memory, out=tracker)
        np.subtract(state.params, step_size * tracker, out=stepped)

    @override
    def receive(
        self, state: TrackingState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        mixing.mix(own, inbox, mixed := np.empty_like(own))
        state.params[:], tracker = mixed.reshape(2, -1)
        np.subtract(tracker, state.memory, out=state.correction)
