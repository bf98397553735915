"""D2: exact diffusion with the whole mixing weights in place of their halves, and each shard on one worker.

    x_i <- phi_i + c sum_j w_ij (phi_j - phi_i)          phi as in `goco_mpi.core.methods.exact_diffusion`

It needs a mixing matrix without an eigenvalue below -1/3. With such a matrix c is 1, as published. Otherwise c is just
small enough.

References
----------
Tang, Lian, Yan, Zhang & Liu, "D2: decentralized training over decentralized data", ICML 2018, arXiv 1803.07068.
"""

from collections.abc import Sequence
from typing import Any, override

from goco_mpi.compute.vectors import Array
from goco_mpi.core import mixing_matrix
from goco_mpi.core.methods.exact_diffusion import ExactDiffusion, ExactDiffusionOptions, ExactDiffusionState
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.topology import Topology

MAX_NORM, SAFE_NORM = 1.3334, 1.3
"""The largest ||I - W|| with which the weights stay, and that to which they are otherwise scaled."""


class D2Options(ExactDiffusionOptions, frozen=True):
    """D2 as published, for comparison: it reaches the optimum, has no replicas, and waits for all messages."""


class D2(ExactDiffusion):
    """See the module; ``scale`` is c."""

    options = D2Options
    coded = False

    def __init__(self, scale: float) -> None:
        self._scale = scale
        self.in_effect = {} if scale == 1.0 else {"mixing_scale": scale}

    @classmethod
    @override
    def from_options(cls, options: Any, topology: Topology, seed: int) -> D2:
        norm = mixing_matrix.laplacian_norm(mixing_matrix.build(options.mixing_matrix, topology))
        return cls(1.0 if norm <= MAX_NORM else round(SAFE_NORM / norm, 3))

    @override
    def receive(
        self, state: ExactDiffusionState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        Mixing(self._scale * mixing.weights, mixing.max_age).mix(own, inbox, state.params)
