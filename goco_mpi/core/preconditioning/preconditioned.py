"""A gossip method that gets P^-1 g in place of each gradient g. That is the same method in the variables P^(1/2) x."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core import vectors
from goco_mpi.core.methods.base import Array, Encoding, Gradient, Method, State, WorkerContext
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.preconditioning.shared_matrix import SharedMatrix

ROUNDS_PER_AGE = 10
"""Rounds after which a neighbour's parameters may be one round older."""


class Preconditioned(Method[State]):
    """Passes all calls on to another method, whose states and messages stay as they are.

    Attributes
    ----------
    matrix : SharedMatrix
        To be set before `start` and the first gradient.
    """

    matrix: SharedMatrix

    def __init__(self, inner: Method[Any]) -> None:
        self._inner = inner
        self._round_of: dict[int, int] = {}  # from `send` to `receive`, by the identity of a state
        self.sensitive, self.in_step = inner.sensitive, inner.in_step
        self.survives, self.restarts = inner.survives, inner.restarts

    def start(self, params: Array, context: WorkerContext) -> Any:
        """Return the first state of the inner method."""
        return self._inner.start(self.matrix.first_params(params), context)

    def send(self, state: State, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        """Take the inner method's step with the preconditioned gradient.

        A slow rank's gradient is from earlier parameters. Steps are so long that the others may have gone its whole way
        since then. Only the rest of that way is used.
        """
        if gradient is not None:
            direction = self.matrix.solve(gradient.vector)
            gone = vectors.dot(gradient.vector, gradient.params - state.params)
            if gone > 0.0:
                direction *= 1.0 - gone / max(vectors.dot(gradient.vector, direction), gone)
            gradient = Gradient(direction, gradient.params, gradient.part)
        self._round_of[id(state)] = round_
        self._inner.send(state, gradient, step_size, round_, out)

    def receive(self, state: State, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float) -> None:
        """Mix, at first without older parameters: they are far behind then, and would undo the first long steps."""
        max_age = min(mixing.max_age, self._round_of.pop(id(state)) // ROUNDS_PER_AGE)
        self._inner.receive(state, own, inbox, Mixing(mixing.weights, max_age), step_size)

    def message_size(self, n_params: int) -> int:
        """See `Method`."""
        return self._inner.message_size(n_params)

    def needs_gradient(self, state: State, round_: int) -> bool:
        """See `Method`."""
        return self._inner.needs_gradient(state, round_)

    def encoding(self, state: State) -> Encoding | None:
        """See `Method`."""
        return self._inner.encoding(state)

    def counts(self, state: State) -> dict[str, int]:
        """See `Method`."""
        return self._inner.counts(state)

    def lose(self, state: State, context: WorkerContext, alive: NDArray[np.bool_]) -> None:
        """See `Method`."""
        self._inner.lose(state, context, alive)

    def resumed(self, state: State, context: WorkerContext) -> Any:
        """See `Method`."""
        return self._inner.resumed(state, context)

    def end_reason(self, state: State) -> str | None:
        """See `Method`."""
        return self._inner.end_reason(state)

    def warning(self, state: State) -> str | None:
        """See `Method`."""
        return self._inner.warning(state)
