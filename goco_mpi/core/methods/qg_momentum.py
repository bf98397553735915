"""GOCO with quasi-global momentum: momentum of the parameters' whole change in a round, mixing included.

    v_i = x_i - eta_t (g_i + beta m_i)             v_i = x_i without a gradient
    x_i+ = v_i + sum_j w_ij (v_j - v_i)
    m_i <- beta m_i + (1 - beta) (x_i - x_i+) / eta_t

Ordinary momentum of a worker's own gradients pulls it towards its own data: at a fixed point it is still g_i / (1 -
beta), so that a run ends where one with the step eta / (1 - beta) does. Here m_i is zero at a fixed point, which is
that of GOCO without momentum.

References
----------
Lin, Karimireddy, Stich & Jaggi, "Quasi-global momentum: accelerating decentralized deep learning on
heterogeneous data", ICML 2021, arXiv 2102.04761.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated

import msgspec
import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods.base import Gradient, Method, State, WorkerContext
from goco_mpi.core.methods.goco import GocoOptions
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.table import Number
from goco_mpi.core.topology import Topology


class QgMomentumOptions(GocoOptions, frozen=True):
    """The method goco with momentum, for badly scaled problems."""

    momentum: Annotated[Number, msgspec.Meta(gt=0.0, lt=1.0)] = 0.9
    """beta: the part of the momentum that is kept in each round."""


@dataclass
class MomentumState(State):
    """The vector m of the module."""

    momentum: Array


class QgMomentum(Method[MomentumState]):
    """See the module.

    Parameters
    ----------
    beta : float
        In (0, 1).
    """

    options = QgMomentumOptions
    steps_along_gradient = False

    def __init__(self, beta: float) -> None:
        self.beta = beta

    @classmethod
    def from_options(cls, options: QgMomentumOptions, topology: Topology, seed: int) -> QgMomentum:
        """Return the method with these options."""
        return cls(options.momentum)

    def start(self, params: Array, context: WorkerContext) -> MomentumState:
        """Return a state without momentum."""
        return MomentumState(params.copy(), np.zeros_like(params))

    def send(self, state: MomentumState, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        """Send v."""
        if gradient is None:
            np.copyto(out, state.params)
        else:
            np.multiply(state.momentum, self.beta, out=out)
            out += gradient.vector
            out *= -step_size
            out += state.params

    def receive(
        self, state: MomentumState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        """Average with the neighbours, and update the momentum."""
        before = state.params.copy()
        mixing.mix(own, inbox, state.params)
        before -= state.params
        before *= (1.0 - self.beta) / step_size
        state.momentum *= self.beta
        state.momentum += before
