"""Coded push-pull with gradient memory: linear convergence to the optimum, also with late workers.

    m_i   last finished coded gradient           y_i   tracker of the mean gradient
    u_i = y_i + m_i+ - m_i                       m_i+ = g_i if finished, else m_i
    sigma_i += s_i u_i                           s_i = 1 / (1 + degree): the part of u_i for each neighbour
    y_i = s_i u_i + sum_j (sigma_j - rho_ij) ;  rho_ij = sigma_j       over the neighbours j with a new message
    v_i = x_i - eta y_i                          sent: (v_i, sigma_i)
    x_i <- v_i + sum_j w_ij (v_j - v_i)          any row-stochastic rule

sigma is cumulative. If a message is lost or superseded, the next one includes its part, so that at any time
sum_i y_i + (the parts under way) = sum_i m_i.

When a worker fails, its y_j and the parts under way are lost. The others restart with y_i = m_i and all sums at zero,
and then use messages only from workers that have restarted too. Among these the sums are equal again.

A worker that stands still would keep its old m_j in the sum, and swallow its part of every u_i. `TakeOver` removes it:

    h_j   the newest known round of worker j, sent with each message; j is silent if that is long ago
    y_i = m_i - sum_j (sigma_i - rho_ij)         above over all neighbours j, here over those that are not silent
    a_ik = c / (working holders of shard k)      with the largest c for which no weight grows

A very slow worker is not silent, but its m_j is from parameters that the others have long left. They would go far past
the optimum before the next one arrives. It stays in the graph, with m_j = 0 and a_jk = 0:

    p_j   the newest known round in which j finished a gradient within `LONG_GAP` rounds; j is slow if that is long ago

A worker is *working* unless it is silent or slow. A slow one also works if a shard has no other holder that does.

The optimum does not depend on c. Larger weights would make steps that are stable without a silent worker oscillate.
Nobody takes over without copies, or if ``[inject]`` has a worker that never finishes.

References
----------
Tian, Sun & Scutari, "ASY-SONATA", arXiv 1803.10359; Pu, Shi, Xu & Nedic, "Push-pull gradient
methods for distributed optimization in networks", IEEE TAC 2021; running sums: Hadjicostis, Vaidya &
Dominguez-Garcia, "Robust distributed average consensus via exchange of running sums", IEEE TAC 2016.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Annotated

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array, dot
from goco_mpi.core.methods.base import Encoding, Gradient, Method, State, WorkerContext
from goco_mpi.core.methods.options import GossipOptions
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.table import one_of
from goco_mpi.protocol.attendance import LONG_GAP, is_silent, longest_pause


class PushPullOptions(GossipOptions, frozen=True):
    """Gossip that reaches the optimum itself, with messages twice as long."""

    late_gradients: Annotated[str, one_of("drop", "reuse", "wait")] = "drop"
    """Use of a gradient that misses its deadline: none (``drop``), or from the round in which it is finished
    (``reuse``). Until then the previous gradient is used. ``wait``: wait for all gradients and messages."""
    late_messages: Annotated[str, one_of("skip", "use_older", "pairwise")] = "skip"
    """Replacement for late messages of neighbours, with the values of goco."""


@dataclass
class PushPullState(State):
    """The vectors of the module: m, y, sigma, the rho of each neighbour, and the sum of what neighbours sent."""

    memory: Array
    tracker: Array
    sigma: Array
    rho: Array
    inflow: Array
    degree: int


class PushPull(Method[PushPullState]):
    """Averages the parameters, and steps along a tracked sum of the gradients."""

    options = PushPullOptions
    reaches_optimum = True
    remembers = True
    restarts = True

    def message_size(self, n_params: int) -> int:
        """Return the length of v and sigma."""
        return 2 * n_params

    def start(self, params: Array, context: WorkerContext) -> PushPullState:
        """Return a state without a gradient."""
        n = params.size
        return PushPullState(
            params.copy(),
            memory=np.zeros(n),
            tracker=np.zeros(n),
            sigma=np.zeros(n),
            rho=np.zeros((len(context.neighbors), n)),
            inflow=np.zeros(n),
            degree=len(context.neighbors),
        )

    def lose(self, state: PushPullState, context: WorkerContext, alive: NDArray[np.bool_]) -> None:
        """Restart from the gradient memory."""
        state.degree = int(alive[list(context.neighbors)].sum())
        np.copyto(state.tracker, state.memory)
        for vector in (state.sigma, state.rho, state.inflow):
            vector[:] = 0.0

    def send(self, state: PushPullState, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        """Update the tracker and send (v, sigma)."""
        n = state.params.size
        share = 1.0 / (1.0 + state.degree)
        u = state.tracker.copy()
        if gradient is not None and not _is_outdated(gradient, state, step_size, round_):
            u += gradient.vector - state.memory
            np.copyto(state.memory, gradient.vector)
        u *= share
        state.sigma += u
        np.add(u, state.inflow, out=state.tracker)
        state.inflow[:] = 0.0
        np.subtract(state.params, step_size * state.tracker, out=out[:n])
        out[n : 2 * n] = state.sigma

    def receive(
        self, state: PushPullState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        """Average the first halves, and add the new parts of the running sums."""
        n = state.params.size
        halves = [
            received if received.value is None else replace(received, value=received.value[:n]) for received in inbox
        ]
        mixing.mix(own[:n], halves, state.params)
        for received, rho in zip(inbox, state.rho, strict=True):
            if received.value is not None:
                state.inflow += received.value[n : 2 * n] - rho
                np.copyto(rho, received.value[n : 2 * n])


def _is_outdated(gradient: Gradient, state: PushPullState, step_size: float, round_: int) -> bool:
    """Return whether this is a very late first gradient, along which the parameters have already gone over a step.

    It would drive them far past the optimum until the next one arrives.
    """
    if round_ <= LONG_GAP or state.memory.any():
        return False
    return dot(gradient.vector, gradient.params - state.params) > step_size * dot(gradient.vector, gradient.vector)


@dataclass
class TakeOverState(PushPullState):
    """The state of `PushPull`, and this worker's view of the others.

    Attributes
    ----------
    heard, prompt : ndarray of shape (n_workers,)
        h and p.
    alive, working : ndarray of shape (n_workers,), bool
    linked : ndarray of shape (n_neighbors,), bool
        The neighbours in the sum.
    point : ndarray of shape (n_params,)
        The parameters of the last gradient.
    finished_round : int
        The round in which that gradient was first used.
    """

    context: WorkerContext
    heard: Array
    prompt: Array
    alive: NDArray[np.bool_]
    working: NDArray[np.bool_]
    linked: NDArray[np.bool_]
    point: Array
    finished_round: int = field(default=0, init=False)
    round: int = field(default=-1, init=False)
    encoding: Encoding | None = field(default=None, init=False)


class TakeOver(PushPull):
    """Push-pull in which the other holders of its shards take over from a silent or very slow worker; see the module.

    Parameters
    ----------
    held : ndarray of shape (n_workers, n_shards), bool
    replaces_slow : bool
        False if gradients are late by a random draw. A long gap then says nothing about the next one.
    """

    def __init__(self, held: NDArray[np.bool_], replaces_slow: bool = True) -> None:
        self._held, self._n_workers, self._replaces_slow = held, len(held), replaces_slow

    def message_size(self, n_params: int) -> int:
        """Return the length of v, sigma, h and p."""
        return 2 * n_params + 2 * self._n_workers

    def start(self, params: Array, context: WorkerContext) -> PushPullState:
        """Return a state in which all workers are working."""
        state = super().start(params, context)
        alive = np.ones(context.n_workers, np.bool_)
        return TakeOverState(
            **vars(state),
            context=context,
            heard=np.zeros(len(alive)),
            prompt=np.zeros(len(alive)),
            alive=alive,
            working=alive,
            linked=np.ones(state.degree, np.bool_),
            point=params.copy(),
        )

    def lose(self, state: PushPullState, context: WorkerContext, alive: NDArray[np.bool_]) -> None:
        """Restart with all neighbours that have not failed."""
        assert isinstance(state, TakeOverState)
        super().lose(state, context, alive)
        state.alive = state.working = alive
        state.linked, state.encoding = alive[list(context.neighbors)], None

    def encoding(self, state: PushPullState) -> Encoding | None:
        """Return the weights that make up for holders which are not working; None while there is none."""
        assert isinstance(state, TakeOverState)
        return state.encoding

    def send(self, state: PushPullState, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        """Append h and p to the message. A slow worker takes its gradient out of the sum."""
        assert isinstance(state, TakeOverState)
        if state.round < 0:  # a resumed run may begin in any round
            state.heard[:] = state.prompt[:] = state.finished_round = round_
        state.heard[state.context.worker] = state.round = round_
        if gradient is not None:
            _note_gradient(state, gradient)
        if not state.working[state.context.worker]:
            gradient = Gradient(np.zeros_like(state.params), state.params)
        super().send(state, gradient, step_size, round_, out)
        out[-2 * self._n_workers :] = np.concatenate([state.heard, state.prompt])

    def receive(
        self, state: PushPullState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        """Take silent workers out of the sum, and those that are back in again. Weigh the working ones."""
        assert isinstance(state, TakeOverState)
        context, pause = state.context, longest_pause(state.round)
        for value in (one.value for one in inbox if one.value is not None):
            heard, prompt = value[-2 * self._n_workers :].reshape(2, -1)
            np.maximum(state.heard, heard, out=state.heard)
            np.maximum(state.prompt, prompt, out=state.prompt)
        present = state.alive & ~is_silent(state.heard, state.round)
        is_recent = np.array([one.value is not None and one.age <= pause for one in inbox], np.bool_)
        linked = present[list(context.neighbors)] & (state.linked | is_recent)
        for place in np.flatnonzero(linked != state.linked):
            state.inflow += (-1.0 if linked[place] else 1.0) * (state.sigma - state.rho[place])
        state.linked, state.degree = linked, int(linked.sum())
        messages = [one if is_linked else Received(None, 0) for one, is_linked in zip(inbox, linked, strict=True)]
        super().receive(state, own, messages, mixing, step_size)
        working = self._working(present, is_silent(state.prompt, state.round))
        if not np.array_equal(working, state.working):
            state.working, state.encoding = working, self._weights(context, state.alive, working)

    def _working(self, present: NDArray[np.bool_], is_slow: NDArray[np.bool_]) -> NDArray[np.bool_]:
        """Return the present workers, without the slow ones whose shards all have a fast holder."""
        if not (self._replaces_slow and (present & is_slow).any()):
            return present
        has_fast_holder = self._held[present & ~is_slow].any(axis=0)
        is_needed = self._held[:, ~has_fast_holder].any(axis=1)
        return np.asarray(present & (is_needed | ~is_slow))

    def _weights(self, context: WorkerContext, alive: NDArray[np.bool_], working: NDArray[np.bool_]) -> Encoding | None:
        if np.array_equal(alive, working):
            return None
        if not working[context.worker]:
            return Encoding(np.zeros(len(context.shards)))
        n_alive, n_working = self._held[alive].sum(axis=0), self._held[working].sum(axis=0)
        c = np.min(n_working / np.maximum(n_alive, 1), where=n_working > 0, initial=1.0)
        return Encoding(alive.sum() / context.n_shards * c / n_working[list(context.shards)])


def _note_gradient(state: TakeOverState, gradient: Gradient) -> None:
    """Update the worker's own p, unless ``reuse`` only repeats the last gradient.

    Where the parameters no longer change, a new gradient equals the last one. A working worker then stays so.
    """
    worker = state.context.worker
    is_current = state.working[worker] and np.array_equal(gradient.params, state.params)
    if np.array_equal(gradient.params, state.point) and not is_current:
        return
    if state.round - state.finished_round <= LONG_GAP:
        state.prompt[worker] = state.round
    state.finished_round = state.round
    np.copyto(state.point, gradient.params)
