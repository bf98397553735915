"""GOCO: gossip-based decentralized learning with gradient coding.

    gradient    g_i = (N/M) sum_{k held by i} a_ik grad f_k(x_i)
    local step  v_i = x_i - eta_t g_i  if finished in time, else v_i = x_i
    gossip      x_i <- v_i + sum_j w_ij (v_j - v_i)

`Descent` below has the last two lines. The other parts are in `goco_mpi.core`:

==================================  =====================================
the shards k that worker i holds    ``placement.py``
the weights a_ik                    ``encoding.py``
the gradient g_i                    ``local_objective.py``
the neighbours j, and their w_ij    ``topology.py``, ``mixing_matrix.py``
w_ij that change with the round     ``schedule.py``, ``timetable.py``
the sum over the neighbours         ``mixing.py``
==================================  =====================================

`goco_mpi.core.rounds` has the deadlines. ``late_gradients`` decides what happens to a gradient that is late. A
worker with a late gradient still gossips.

``momentum`` is our addition (`GocoWithMomentum`). A step with a gradient then adds min(beta, t / (t + 3)) m_i to v_i,
unless the worker has skipped rounds. m_i is the change of x_i in the round before, times 1 minus the w_ij of the older
messages that were mixed in that round. Without this factor, late messages make the parameters oscillate and grow.
On some graphs the w_ij shrink for the same reason (`mixing_scale`). A schedule has ``own_momentum.py`` instead.

Three options wrap the method, so that an experiment with only its name runs
``Preconditioned(Averaged(RecentParams(AdaptiveWeights(Goco))))``. With ``rates`` the a_ik follow observed completion
rates (``adaptive_weights.py``). With ``preconditioned`` the step is along P^-1 g_i (``preconditioned.py``). With
``average`` the result is an average of the late rounds (``averaged.py``).

References
----------
Li & Skoglund, "Gradient coding in decentralized learning for evading stragglers", arXiv 2402.04193.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any

import msgspec
import numpy as np

from goco_mpi.compute.fused import weighted_sum
from goco_mpi.compute.vectors import Array
from goco_mpi.core import mixing_matrix
from goco_mpi.core.methods.base import Gradient, Method, State, WorkerContext
from goco_mpi.core.methods.options import GossipOptions, MethodOptions, Rates, Weights, common_option
from goco_mpi.core.methods.own_momentum import OwnMomentum
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.step_size import ramped_momentum
from goco_mpi.core.table import Number
from goco_mpi.core.topology import Topology

if TYPE_CHECKING:
    import scipy.sparse as sp

MAX_OSCILLATION = 0.9
"""Limit of (1 + 2 beta) s in `mixing_scale`, with a margin below 1."""


class Descent(Method[State]):
    """The local step v = x - eta g (v = x without a gradient), then the average with the neighbours."""

    def start(self, params: Array, context: WorkerContext) -> State:
        """Return a state with the parameters alone."""
        return State(params.copy())

    def send(self, state: State, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        """Send v_i = x_i - eta g_i, or x_i if the gradient is late."""
        if gradient is None:
            np.copyto(out, state.params)
        else:
            weighted_sum(out, [(-step_size, gradient.vector), (1.0, state.params)])

    def receive(self, state: State, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float) -> None:
        """Continue with x_i = v_i + sum_j w_ij (v_j - v_i), over the neighbours whose v_j has arrived."""
        mixing.mix(own, inbox, state.params)


class GocoOptions(GossipOptions, frozen=True):
    """Gossip with gradient coding: the method of the paper."""

    weights: Weights = "coverage"
    """Encoding weights, which compensate for late gradients by the completion rates: by their mean (``mean_rate``), by
    the rank's own rate (``own_rate``), by those of all holders of a shard (``coverage``), or not at all (``equal``)."""
    rates: Rates | None = None
    """Source of the completion rates: the table [inject] (``stated``), or observation over all rounds (``counted``) or
    recent ones (``recent``), or only of whether a rank still sends messages (``live``). Default:
    ``live`` with late_gradients = "reuse", and ``recent`` without. It is ``stated`` if [inject] makes ranks late,
    unless ``goco`` or ``qg_momentum`` has replicas, and some ranks lose more real or simulated seconds than others."""
    momentum: Annotated[Number, msgspec.Meta(ge=0.0, lt=1.0)] = 0.0
    """Part of a rank's last move that its next step repeats. 0.7 speeds up classifiers that need many rounds, and
    slows down the others. It is our addition to the paper's method."""
    age_grows: bool | None = None
    """Use a neighbour's parameters for a tenth of the rounds so far, and at least for 5. It has no effect with a
    schedule, without ``use_older``, or with another ``max_age`` than 30. Default: for a built-in method with replicas
    and observed rates, if neither ``max_age`` nor ``inject.message_loss`` is given."""


def age_grows(options: MethodOptions) -> bool:
    """Return that option of `GocoOptions`; false if the method has no such option, or one with its own meaning."""
    return bool(common_option(options, "age_grows", GocoOptions))


def momentum_of(options: MethodOptions) -> float:
    """Return the momentum of `GocoOptions`; 0 if the method has no such option, or one with its own meaning."""
    return float(common_option(options, "momentum", GocoOptions) or 0.0)


class Goco(Descent):
    """A step along the coded gradient, if it is in time, and then the average with the neighbours."""

    options = GocoOptions

    @classmethod
    def from_options(cls, options: Any, topology: Topology, seed: int) -> Method[Any]:
        """Return the method, with momentum if the options ask for it."""
        if not (beta := momentum_of(options)):
            return cls()
        if topology.changing is not None:
            return OwnMomentum(cls(), beta)
        return GocoWithMomentum(beta, mixing_scale(beta, mixing_matrix.build(options.mixing_matrix, topology)))


def mixing_scale(beta: float, matrix: sp.csr_array) -> float:
    """Return the largest factor on the weights of the neighbours with which a momentum is stable; at most 1.

    With an eigenvalue -s of the matrix, the workers oscillate against each other unless (1 + 2 beta) s < 1. The factor
    has three digits, so that all ranks find the same one.

    Examples
    --------
    >>> from goco_mpi.core.topology import build
    >>> [mixing_scale(0.7, mixing_matrix.metropolis(build(kind, 16))) for kind in ("ring", "torus")]
    [1.0, 0.859]
    """
    allowed, norm = 1.0 + MAX_OSCILLATION / (1.0 + 2.0 * beta), mixing_matrix.laplacian_norm(matrix)
    return 1.0 if norm <= allowed else round(allowed / norm, 3)


@dataclass
class MoveState(State):
    """The vector m of the module, the round of the last message, and the round of m."""

    move: Array
    sent_round: int = -1
    moved_round: int = -1


class GocoWithMomentum(Method[MoveState]):
    """GOCO whose steps repeat a part of the last move; see the module."""

    def __init__(self, beta: float, scale: float = 1.0) -> None:
        self.beta, self._scale = beta, scale
        self.in_effect = {"momentum": beta} if scale == 1.0 else {"momentum": beta, "mixing_scale": scale}

    def start(self, params: Array, context: WorkerContext) -> MoveState:
        """Return a state without a move."""
        return MoveState(params.copy(), np.zeros_like(params))

    def send(self, state: MoveState, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        """Send v_i. The move stays, as a checkpoint may be written now and the resumed run then repeats this step."""
        Descent().send(state, gradient, step_size, round_, out)
        state.sent_round = round_
        if gradient is not None and round_ == state.moved_round + 1:
            out += ramped_momentum(self.beta, round_) * state.move

    def receive(
        self, state: MoveState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        """Average with the neighbours, and keep the move of this round."""
        np.copyto(state.move, state.params)
        if self._scale < 1.0:
            mixing = Mixing(self._scale * mixing.weights, mixing.max_age)
        used = mixing.mix(own, inbox, state.params)
        older = sum(w for w, one, is_used in zip(mixing.weights, inbox, used, strict=True) if is_used and one.age > 0)
        np.subtract(state.params, state.move, out=state.move)
        state.move *= 1.0 - older
        state.moved_round = state.sent_round
