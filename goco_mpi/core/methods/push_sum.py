"""GOCO on running sums: the average over all workers stays exact, also with lost and late messages.

    z_i <- z_i - eta omega_i g_i                 numerator; omega_i: weight, 1 at the start
    sigma_i += s_i (z_i, omega_i)                s_i = 1 / (1 + degree); sent: sigma_i
    (z_i, omega_i) <- s_i (z_i, omega_i) + sum_j (sigma_j - rho_ij) ;  rho_ij = sigma_j
    x_i = z_i / omega_i

A worker whose weight is below a millionth keeps it until it receives some: if its neighbours do not answer, only
rounding errors would remain.

sum_i z_i + (the parts under way) changes by the gradients alone. The sums grow without bound and need double precision:
each round rounds off one part in 1e16 of all that was ever sent.

When a worker fails, the others restart from their x_i with weight 1, and then use messages only from workers that have
restarted too.

References
----------
Hadjicostis, Vaidya & Dominguez-Garcia, "Robust distributed average consensus via exchange of running
sums", IEEE TAC 2016; Nedic & Olshevsky, "Distributed optimization over time-varying directed graphs", IEEE TAC 2015.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods.base import Gradient, Method, State, WorkerContext
from goco_mpi.core.methods.options import DeadlineOptions, Rates, Weights
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.errors import InputError

LEAST_WEIGHT = 1e-6
"""omega below which a worker keeps its weight: see the module."""


class PushSumOptions(DeadlineOptions, frozen=True):
    """Gossip with gradient coding in which late and lost messages change nothing in the average of all ranks."""

    weights: Weights = "coverage"
    """Encoding weights, with the values of goco."""
    rates: Rates | None = None
    """Source of the completion rates, with the values of goco."""


@dataclass
class PushSumState(State):
    """The vectors of the module; ``mass`` is (z, omega), shape (n_params + 1,)."""

    mass: Array
    sigma: Array
    rho: Array
    degree: int


class PushSum(Method[PushSumState]):
    """Sends the running sums of its parameters and of its weight."""

    options = PushSumOptions
    restarts = True

    def message_size(self, n_params: int) -> int:
        """Return the length of sigma."""
        return n_params + 1

    def start(self, params: Array, context: WorkerContext) -> PushSumState:
        """Return a state of weight one.

        Raises
        ------
        InputError
            If the parameters are not float64: see the module.
        """
        if params.dtype != np.float64:
            raise InputError(
                f"method.kind = 'push_sum' needs parameters of float64. Got {params.dtype}: its sums grow in every "
                "round, and so do their rounding errors. Use float64, or method.kind = 'goco'."
            )
        n = params.size + 1
        degree = len(context.neighbors)
        return PushSumState(params.copy(), np.append(params, 1.0), np.zeros(n), np.zeros((degree, n)), degree)

    def lose(self, state: PushSumState, context: WorkerContext, alive: NDArray[np.bool_]) -> None:
        """Restart from the parameters."""
        state.degree = int(alive[list(context.neighbors)].sum())
        state.mass[:-1] = state.params
        state.mass[-1] = 1.0
        state.sigma[:] = 0.0
        state.rho[:] = 0.0

    def send(self, state: PushSumState, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        """Take the step with the numerator, and send the running sum."""
        if gradient is not None:
            state.mass[:-1] -= step_size * state.mass[-1] * gradient.vector
        if state.mass[-1] >= LEAST_WEIGHT:
            state.mass *= 1.0 / (1.0 + state.degree)
            state.sigma += state.mass
        np.copyto(out, state.sigma)

    def receive(
        self, state: PushSumState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        """Add the new parts of the neighbours' running sums."""
        for received, rho in zip(inbox, state.rho, strict=True):
            if received.value is not None:
                state.mass += received.value - rho
                np.copyto(rho, received.value)
        np.divide(state.mass[:-1], state.mass[-1], out=state.params)
