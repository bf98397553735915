"""The base class of methods in which worker 0, the master, collects the gradients of all workers.

    master, worker 0    sends x ; receives gradients at this x, and adds its own ; takes a step
    worker i            sends its coded gradient at x, or that it is late ; receives the next x

A message is a number and a vector: whether the sender's gradient is finished, and the coded gradient or x. A gradient
is used only in the round of its x. The master sends the x before its step. It passes the decoded mean gradient to a
solver of `goco_mpi.core.methods.allreduce`; the other workers compute gradients only.

Worker 0 holds shards too, as a separate master would be idle. Its sends are synchronous, as are those to suspects in
gossip. Otherwise MPICH fills its buffers with messages to a frozen rank.
"""

from abc import abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods.allreduce import Allreduce
from goco_mpi.core.methods.base import Gradient, Method, State, WorkerContext
from goco_mpi.core.mixing import Mixing, Received

MASTER = 0


def write_message(vector: Array | float, finished: bool, out: Array) -> None:
    """Write a message, shape (1 + n_params,): whether the sender's gradient is finished, and a vector."""
    out[0] = finished
    out[1:] = vector


def has_gradient(message: Array) -> bool:
    """Return whether the sender's gradient of its round is finished."""
    return bool(message[0])


@dataclass
class MasterState(State):
    """The worker's context; on the master also the solver's state, its own gradient, and the rounds without a step."""

    context: WorkerContext
    solver: State | None
    own: Gradient | None = None
    n_undecoded: int = 0


class MasterMethod(Method[MasterState]):
    """See the module.

    Attributes
    ----------
    solver : Allreduce
        Takes the master's steps.
    """

    exchange = "central"
    survives = False
    solver: ClassVar[Allreduce[Any]]

    def message_size(self, n_params: int) -> int:
        """Return the length of a number and a vector."""
        return 1 + n_params

    def start(self, params: Array, context: WorkerContext) -> MasterState:
        """Return a state at ``params``."""
        solver = self.solver.start(params, context) if context.worker == MASTER else None
        return MasterState(params.copy(), context, solver)

    def counts(self, state: MasterState) -> dict[str, int]:
        """Return the rounds in which the master had too few gradients for a step."""
        return {"undecoded": state.n_undecoded}

    def send(self, state: MasterState, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        """Send x from the master, and gradients from the others."""
        if state.solver is None:
            write_message(0.0 if gradient is None else gradient.vector, gradient is not None, out)
        else:
            state.own = gradient
            write_message(state.params, gradient is not None, out)

    def receive(
        self, state: MasterState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        """Take a step on the master if there are enough gradients, and update x on the others."""
        if state.solver is None:
            for received in inbox:
                if received.value is not None:
                    np.copyto(state.params, received.value[1:])
            return
        finished = np.zeros(state.context.n_workers, dtype=bool)
        gradients: list[Array] = []  # ascending by worker: the master is the first, and so are its neighbours sorted
        if state.own is not None:
            finished[MASTER] = True
            gradients.append(state.own.vector)
        for j, received in zip(state.context.neighbors, inbox, strict=True):
            if received.value is not None and received.age == 0 and has_gradient(received.value):
                finished[j] = True
                gradients.append(received.value[1:])
        weights = self.weights(state.context, finished)
        if weights is None:
            state.n_undecoded += 1
        else:
            terms = zip(weights[finished].tolist(), gradients, strict=True)
            total = sum((weight * gradient for weight, gradient in terms), start=np.zeros_like(state.params))
            self.solver.advance(state.solver, total / state.context.n_workers, step_size)
            np.copyto(state.params, state.solver.params)

    @abstractmethod
    def weights(self, context: WorkerContext, finished: NDArray[np.bool_]) -> Array | None:
        """Return the weights b, shape (n_workers,), of the finished gradients: grad F is (1/N) sum_i b_i g_i.

        None if they are not enough. The master then asks for gradients at the same x again.
        """
