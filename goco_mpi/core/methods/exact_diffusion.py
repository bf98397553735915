"""Exact diffusion with gradient memory: the exact optimum with one vector a message, on symmetric links.

    psi_i = x_i - eta m_i                        m_i = last finished coded gradient
    phi_i = psi_i + x_i - psi_i(before)          first round: phi_i = psi_i ; sent: phi_i
    x_i <- phi_i / 2 + 1/2 sum_j w_ij phi_j

Gradients may be late. Messages may not: two neighbours must both use the other's message, or neither. So a worker waits
for all messages.

sum_i (x_i - psi_i(before)) stays zero. When a worker fails, its part is missing: the others restart as in the first
round, and then use messages only from workers that have restarted too.

References
----------
Yuan, Ying, Zhao & Sayed, "Exact diffusion for distributed optimization and learning", arXiv 1702.05122.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods.base import Gradient, Method, State, WorkerContext
from goco_mpi.core.methods.options import DeadlineOptions, MixingMatrix
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.table import one_of


class ExactDiffusionOptions(DeadlineOptions, frozen=True):
    """Gossip that reaches the optimum itself, and waits for all messages."""

    late_gradients: Annotated[str, one_of("drop", "reuse", "wait")] = "drop"
    """Use of a gradient that misses its deadline: none (``drop``), or from the round in which it is finished
    (``reuse``). Until then the previous gradient is used. ``wait``: wait for all gradients."""
    mixing_matrix: MixingMatrix = "metropolis"
    """Weights of the neighbours: ``metropolis``, or ``lazy_metropolis`` with half of these."""

    late_messages = "pairwise"


@dataclass
class ExactDiffusionState(State):
    """The vectors of the module: m, and the psi of the round before (None in the first round)."""

    memory: Array
    psi: Array | None = None


class ExactDiffusion(Method[ExactDiffusionState]):
    """Corrects each step by the last one, and then averages with the neighbours."""

    options = ExactDiffusionOptions
    reaches_optimum = True
    in_step = True
    remembers = True
    restarts = True

    def start(self, params: Array, context: WorkerContext) -> ExactDiffusionState:
        """Return a state without a gradient."""
        return ExactDiffusionState(params.copy(), np.zeros_like(params))

    def lose(self, state: ExactDiffusionState, context: WorkerContext, alive: NDArray[np.bool_]) -> None:
        """Restart from the parameters."""
        state.psi = None

    def send(
        self, state: ExactDiffusionState, gradient: Gradient | None, step_size: float, round_: int, out: Array
    ) -> None:
        """Send phi."""
        if gradient is not None:
            np.copyto(state.memory, gradient.vector)
        psi = state.params - step_size * state.memory
        np.copyto(out, psi)
        if state.psi is not None:
            out += state.params
            out -= state.psi
        state.psi = psi

    def receive(
        self, state: ExactDiffusionState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        """Average with the neighbours, and move half of the way there."""
        mixing.mix(own, inbox, state.params)
        state.params += own
        state.params *= 0.5
