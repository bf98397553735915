"""Synchronous data-parallel minimisation: every round the mean gradient of all workers, by one allreduce.

A solver chooses the parameters for the next gradient. It does the same arithmetic with the same numbers on every
worker, so that all have the same parameters to the last bit. This module has the base class of the solvers, and
gradient descent:

x <- x - eta_t mean_i g_i        the mean waits for the slowest worker
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from typing import Annotated, Any, TypeVar

import numpy as np

from goco_mpi.core.methods.base import Array, Gradient, Method, State, WorkerContext
from goco_mpi.core.methods.options import DescentOptions
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.table import POSITIVE, Number, one_of, only_with, unit
from goco_mpi.core.topology import Topology

S = TypeVar("S", bound=State)


class AllreduceOptions(DescentOptions, frozen=True):
    """The mean gradient of all ranks in every round. It waits for the slowest rank."""

    solver: Annotated[str, one_of("descent", "lbfgs")] = "descent"
    """``descent``: gradient descent. ``lbfgs``: L-BFGS, which needs fewer rounds and no learning rate."""
    learning_rate: Annotated[Number, POSITIVE, only_with("method.solver", "descent")] | None = None
    decay_rounds: Annotated[float, unit("rounds"), POSITIVE, only_with("method.solver", "descent")] | None = None


class Allreduce(Method[S]):
    """The base class of the solvers: workers send gradients, and receive their mean."""

    options = AllreduceOptions
    coded = False
    exchange = "allreduce"

    @classmethod
    def from_options(cls, options: AllreduceOptions, topology: Topology, seed: int) -> Allreduce[Any]:
        """Return the solver that the options name."""
        if options.solver == "descent":
            return GradientDescent()
        from goco_mpi.core.methods.allreduce_lbfgs import AllreduceLbfgs  # which extends this class

        return AllreduceLbfgs()

    def send(self, state: S, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        """Send the gradient."""
        if gradient is None:
            out[:] = 0.0
        else:
            np.copyto(out, gradient.vector)

    def receive(self, state: S, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float) -> None:
        """Continue with the mean gradient."""
        (mean,) = inbox
        assert mean.value is not None  # an allreduce is always complete
        self.advance(state, mean.value, step_size)

    @abstractmethod
    def advance(self, state: S, mean: Array, step_size: float) -> None:
        """Choose the parameters for the next gradient, ``state.params``, by the mean of this one."""


class GradientDescent(Allreduce[State]):
    """See the module."""

    def start(self, params: Array, context: WorkerContext) -> State:
        """Return a state with the parameters alone."""
        return State(params.copy())

    def advance(self, state: State, mean: Array, step_size: float) -> None:
        """Step along the mean gradient."""
        state.params -= step_size * mean
