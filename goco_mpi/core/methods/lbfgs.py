"""The default method: each round is one sum of a solver of `goco_mpi.core.solvers`, which waits for no slow rank."""

from __future__ import annotations

import copy
import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any

import numpy as np

from goco_mpi.core.methods.base import Array, Gradient, Method, State, WorkerContext
from goco_mpi.core.methods.options import MethodOptions
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.table import POSITIVE, Number
from goco_mpi.core.topology import Topology

if TYPE_CHECKING:
    from goco_mpi.core.solvers.solver import Solver

SOLVER_VERSION = 2
"""Recorded with each run. It rises when the solver takes other steps, as older runs then cannot be replayed."""


class LbfgsOptions(MethodOptions, frozen=True):
    """L-BFGS with exact sums. It does not wait for slow ranks."""

    tolerance: Annotated[Number, POSITIVE] = 1e-7
    """The run ends when the estimated remaining error is the square of this fraction of the loss. With an objective of
    your own: when the norm of the gradient has fallen to this fraction of the first one."""


@dataclass
class SolverState(State):
    """The best parameters so far, and the solver that has found them."""

    solver: Solver
    context: WorkerContext

    def __getstate__(self) -> dict[str, Any]:
        """Leave out the rows of this rank when the state is sent to another one."""
        return {"params": self.params, "solver": self.solver}

    def __copy__(self) -> SolverState:
        return SolverState(self.params, self.solver, self.context)

    def __deepcopy__(self, memo: dict[int, Any]) -> SolverState:
        return SolverState(self.params.copy(), copy.deepcopy(self.solver, memo), self.context)


class LbfgsState(State):
    """The state in checkpoints of solver version 1. A new solver continues from its parameters."""

    first_norm: float


class Lbfgs(Method[SolverState]):
    """Takes the rounds of a run through the sums of a solver."""

    options = LbfgsOptions
    coded = False
    exchange = "standby"
    steps = False
    steps_along_gradient = False
    reaches_optimum = True
    sensitive = True
    in_step = True

    def __init__(self, tolerance: float) -> None:
        self.tolerance = tolerance

    @classmethod
    def from_options(cls, options: LbfgsOptions, topology: Topology, seed: int) -> Lbfgs:
        """Return the method with these options."""
        return cls(options.tolerance)

    def start(self, params: Array, context: WorkerContext) -> SolverState:
        """Return a state before the first sum.

        Raises
        ------
        InputError
            If the objective has no loss of single shards.
        """
        from goco_mpi.core.solvers.choice import solver_for  # ranks of other methods do not need the solvers

        return SolverState(params.copy(), solver_for(context.terms, params, self.tolerance), context)

    def resumed(self, state: Any, context: WorkerContext) -> SolverState:
        """Return the state with which a checkpoint's state continues."""
        from goco_mpi.core.solvers.plain_lbfgs import PlainLbfgs

        if isinstance(state, SolverState):
            state.context, state.solver.tolerance = context, self.tolerance
            return state
        new = self.start(state.params, context)
        if isinstance(new.solver, PlainLbfgs):
            new.solver = PlainLbfgs(state.params, self.tolerance, state.first_norm)
        return new

    def needs_gradient(self, state: SolverState, round_: int) -> bool:
        """Return False: the gradient is a sum over the shards."""
        return False

    def term(self, state: SolverState, context: WorkerContext, shard: int) -> Any:
        """Return what a shard adds to the solver's next sum."""
        return state.solver.term(context.terms, shard)

    def work(self, state: SolverState, context: WorkerContext) -> float:
        """Return the work of this round's terms, relative to a gradient on all rows."""
        return state.solver.work()

    def end_reason(self, state: SolverState) -> str | None:
        """Return the reason for which the solver has ended."""
        return state.solver.end_reason

    def warning(self, state: SolverState) -> str | None:
        """Return the solver's doubt about its result, or the reason for which it has none."""
        return state.solver.error or state.solver.warning

    def loss(self, state: SolverState) -> float | None:
        """Return F at the parameters; None before it has been computed on all rows."""
        return state.solver.loss()

    def send(self, state: SolverState, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        """Do nothing: the terms are the messages."""

    def receive(
        self, state: SolverState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        """Continue with the sum over all shards."""
        (total,), solver = inbox, state.solver
        assert total.value is not None  # a sum is always complete
        if solver.end_reason is None:
            solver.take_sum(state.context.terms, total.value)
            state.params = solver.params() if solver.error is None else np.full_like(state.params, math.nan)
