"""CHOCO-SGD: the step of GOCO with compressed messages, which update copies of the neighbours' vectors.

    v_i = x_i - eta_t g_i                          v_i = x_i without a gradient
    xhat_i <- xhat_i + C(v_i - xhat_i)             public copy; sent: C(v_i - xhat_i), see core.compression
    x_i <- v_i + gamma sum_j w_ij (xhat_ij - xhat_i)       xhat_ij: this worker's copy of j

over the neighbours with a message from the last ``max_age`` rounds. The worker compares the copies with its own public
copy, not with v_i. The changes of two neighbours then cancel while both copies are up to date, and the mean changes by
the gradients alone, however coarse the compression is. A fixed point is that of GOCO with the mixing matrix (1 - gamma)
I + gamma W.

References
----------
Koloskova, Stich & Jaggi, "Decentralized stochastic optimization and gossip algorithms with compressed
communication" (CHOCO-SGD), ICML 2019, arXiv 1902.00340.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Annotated, Any, Literal

import msgspec
import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core import mixing_matrix
from goco_mpi.core.compression import KINDS, Codec, Compression, Copy
from goco_mpi.core.methods.base import Gradient, Method, State, WorkerContext
from goco_mpi.core.methods.options import DeadlineOptions, MixingMatrix
from goco_mpi.core.methods.own_momentum import OwnMomentum
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.table import FRACTION, Number, Rounds, one_of, only_with, unit
from goco_mpi.core.topology import Topology


class ChocoOptions(DeadlineOptions, frozen=True):
    """The method goco with compressed messages, for slow networks."""

    compression: Annotated[str, one_of(*KINDS)] = "quantize"
    """Content of a message: all parameters in few bits (``quantize``), those that changed most (``top_k``), or some at
    random (``random_k``)."""
    compression_ratio: Annotated[Number, FRACTION, only_with("method.compression", "top_k", "random_k")] = 0.1
    """Fraction of the parameters in a message."""
    compression_bits: Annotated[Literal[2, 4, 8, 16], unit("bits"), only_with("method.compression", "quantize")] = 8
    """Bits of each parameter in a message."""
    consensus_step: Annotated[Number, FRACTION] | None = None
    """gamma: how far a rank moves towards its neighbours. Default: by the compression and the graph."""
    momentum: Annotated[Number, msgspec.Meta(ge=0.0, lt=1.0)] = 0.0
    """Part of a rank's last step along its gradients that the next one repeats."""
    max_age: Annotated[Rounds, msgspec.Meta(ge=0, le=2**31)] = 30
    """Rounds after which a neighbour's parameters are no longer used."""
    mixing_matrix: MixingMatrix = "metropolis"
    """Weights of the neighbours: ``metropolis``, or ``lazy_metropolis`` with half of these."""

    late_messages = "use_older"


@dataclass
class ChocoState(State):
    """v, the public copy, and the copies of the neighbours in their order."""

    worker: int
    neighbors: tuple[int, ...]
    codec: Codec
    consensus_step: float
    public: Copy
    copies: list[Copy]
    local: Array = field(init=False)

    def __post_init__(self) -> None:
        self.local = self.params.copy()


class Choco(Method[ChocoState]):
    """See the module.

    Parameters
    ----------
    compression : Compression
    norm : float
        ||I - W||, for the automatic consensus step.
    """

    options = ChocoOptions

    def __init__(self, compression: Compression, norm: float) -> None:
        self._compression = compression
        self._norm = norm

    @classmethod
    def from_options(cls, options: ChocoOptions, topology: Topology, seed: int) -> Method[Any]:
        """Return the method with these options."""
        norm = mixing_matrix.laplacian_norm(mixing_matrix.build(options.mixing_matrix, topology))
        method = cls(compression_of(options, seed), norm)
        return OwnMomentum(method, options.momentum) if options.momentum else method

    def message_size(self, n_params: int) -> int:
        """Return the length of a compressed message."""
        return self._compression.codec(n_params).size

    def start(self, params: Array, context: WorkerContext) -> ChocoState:
        """Return a state in which all copies are the first parameters, which are the same on all workers."""
        codec = self._compression.codec(params.size)
        return ChocoState(
            params.copy(),
            worker=context.worker,
            neighbors=context.neighbors,
            codec=codec,
            consensus_step=self._compression.step(params.size, self._norm),
            public=codec.copy(params),
            copies=[codec.copy(params) for _ in context.neighbors],
        )

    def send(self, state: ChocoState, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        """Take the local step, and send the compressed difference to the public copy."""
        np.copyto(state.local, state.params)
        if gradient is not None:
            state.local -= step_size * gradient.vector
        state.codec.encode(state.local, state.public, state.worker, out)

    def receive(
        self, state: ChocoState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        """Update the copies, and average with them."""
        np.copyto(state.params, state.local)
        for received, j, copy, weight in zip(inbox, state.neighbors, state.copies, mixing.weights, strict=True):
            if received.value is None:
                continue
            state.codec.decode(received.value, copy, j, mixing.max_age)
            if received.age <= mixing.max_age:
                with np.errstate(all="ignore"):  # divergence is reported elsewhere
                    difference = copy.value - state.public.value
                    difference *= state.consensus_step * weight
                    state.params += np.where(copy.known, difference, 0.0)


def compression_of(options: ChocoOptions, seed: int) -> Compression:
    """Return how messages are compressed."""
    return Compression(
        options.compression, options.compression_ratio, options.compression_bits, seed, options.consensus_step
    )
