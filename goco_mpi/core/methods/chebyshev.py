"""GOCO with several gossip rounds a gradient, accelerated by Chebyshev polynomials.

    round 0      v = x - eta_t g ;  x_1 = W v                                 lambda: second largest |eigenvalue| of W
    round k      x_{k+1} = c_k W x_k - (c_k - 1) x_{k-1} ;  x_K is where the next gradient is taken
                 c_k = 2 / (2 - lambda r_k) ,  r_{k+1} = lambda / (2 - lambda r_k) ,  r_1 = lambda ,  x_0 = v

which is x_K = T_K(W / lambda) v / T_K(1 / lambda): disagreement shrinks by 1 / T_K(1 / lambda), about
2 (1 - sqrt(2 (1 - lambda)))^K, where K plain rounds shrink it by lambda^K. The average stays what it is.

The polynomial is that of one matrix, so that every worker waits for all messages of every round.

References
----------
Scaman, Bach, Bubeck, Lee & Massoulie, "Optimal algorithms for smooth and strongly convex distributed optimization
in networks", ICML 2017, arXiv 1702.08704.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated

import msgspec
import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core import mixing_matrix
from goco_mpi.core.methods.base import Gradient, Method, State, WorkerContext
from goco_mpi.core.methods.options import MixingMatrix, NeighborOptions
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.table import Rounds
from goco_mpi.core.topology import Topology

LEAST_RADIUS = 1e-3
"""Smallest value of lambda. With less, one round is enough."""


class ChebyshevOptions(NeighborOptions, frozen=True):
    """The method goco with several gossip rounds for each gradient; it waits for all ranks."""

    gossip_rounds: Annotated[Rounds, msgspec.Meta(ge=1, le=50)] = 3
    """K: rounds for each gradient, the first of which computes it."""
    mixing_matrix: MixingMatrix = "metropolis"
    """Weights of the neighbours: ``metropolis``, or ``lazy_metropolis`` with half of these."""


@dataclass
class ChebyshevState(State):
    """k, r_k and x_{k-1} of the module."""

    before: Array
    k: int = 0
    ratio: float = 0.0


class Chebyshev(Method[ChebyshevState]):
    """One step of GOCO, and then several accelerated rounds of gossip.

    Parameters
    ----------
    n_rounds : int
        K, one of which computes a gradient.
    radius : float
        lambda, in [0, 1).
    """

    options = ChebyshevOptions
    steps_along_gradient = False
    in_step = True
    survives = False

    def __init__(self, n_rounds: int, radius: float) -> None:
        self._n_rounds = n_rounds
        self._radius = max(radius, LEAST_RADIUS)

    @classmethod
    def from_options(cls, options: ChebyshevOptions, topology: Topology, seed: int) -> Chebyshev:
        """Return the method with these options."""
        matrix = mixing_matrix.build(options.mixing_matrix, topology)
        return cls(options.gossip_rounds, 1.0 - mixing_matrix.spectral_gap(matrix))

    def start(self, params: Array, context: WorkerContext) -> ChebyshevState:
        """Return a state before a round with a gradient."""
        return ChebyshevState(params.copy(), before=params.copy())

    def needs_gradient(self, state: ChebyshevState, round_: int) -> bool:
        """Return whether this is the first of K rounds."""
        return state.k == 0

    def send(self, state: ChebyshevState, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        """Send v in the first round, and x_k in the others."""
        np.copyto(out, state.params)
        if gradient is not None:
            out -= step_size * gradient.vector

    def receive(
        self, state: ChebyshevState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        """Average with the neighbours, and extrapolate."""
        mixing.mix(own, inbox, state.params)
        if state.k == 0:
            state.ratio = self._radius
        else:
            rest = 2.0 - self._radius * state.ratio
            state.params *= 2.0 / rest
            state.params -= (2.0 / rest - 1.0) * state.before
            state.ratio = self._radius / rest
        np.copyto(state.before, own)
        state.k = (state.k + 1) % self._n_rounds
