"""A gossip method that gets P^-1 g in place of each gradient g. That is the same method in the variables P^(1/2) x."""

from __future__ import annotations

from typing import Any

from goco_mpi.core import vectors
from goco_mpi.core.methods.base import Array, Gradient, State, WorkerContext
from goco_mpi.core.preconditioning.shared_matrix import SharedMatrix
from goco_mpi.core.preconditioning.wrapper import Wrapper


class Preconditioned(Wrapper[State]):
    """Changes the gradients of another method, whose states and messages stay as they are.

    Attributes
    ----------
    matrix : SharedMatrix
        To be set before `start` and the first gradient.
    """

    matrix: SharedMatrix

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
        self._inner.send(state, gradient, step_size, round_, out)

    def resumed(self, state: State, context: WorkerContext) -> Any:
        """See `Method`."""
        return self._inner.resumed(state, context)
