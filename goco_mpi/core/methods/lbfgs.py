"""The default method: each round is one sum of a solver of `goco_mpi.core.solvers`, which waits for no slow rank."""

from __future__ import annotations

import copy
import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, cast

import numpy as np

from goco_mpi.core.methods.base import Array, Gradient, Method, State, WorkerContext
from goco_mpi.core.methods.options import MethodOptions
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.sums import Computation, Sum, Sums
from goco_mpi.core.table import POSITIVE, Number
from goco_mpi.core.topology import Topology
from goco_mpi.errors import InputError

if TYPE_CHECKING:
    from goco_mpi.core.problem import CustomProblem, Problem
    from goco_mpi.core.solvers.state import InterimResult, Solution, SolverState

SOLVER_VERSION = 3
"""Recorded with each run. It rises when the solver takes other steps, as older runs then cannot be replayed."""
STATE_VERSION = 4
"""Recorded, too. It rises when checkpoints store other fields; see `goco_mpi.core.solvers.retired`."""


class LbfgsOptions(MethodOptions, frozen=True):
    """L-BFGS with exact sums. It does not wait for slow ranks."""

    tolerance: Annotated[Number, POSITIVE] = 1e-7
    """The run ends when the estimated remaining error is the square of this fraction of the loss. With an objective of
    your own: when the norm of the gradient has fallen to this fraction of the first one."""


@dataclass
class RoundState(State):
    """The best parameters so far, and the solver that has found them.

    Attributes
    ----------
    solver : InterimResult
        Its state after the last iteration.
    n_repeated : int
        Rounds of the iteration in progress. A resumed run repeats them.
    computation : Computation
        That iteration and the later ones. A checkpoint leaves it out.
    """

    solver: InterimResult
    n_repeated: int
    computation: Computation[Solution]

    def __getstate__(self) -> dict[str, Any]:
        """Leave out the computation, which has the rows of this rank, when the state is sent to another one."""
        return {"params": self.params, "solver": self.solver, "n_repeated": self.n_repeated}

    def __copy__(self) -> RoundState:
        """Return a state with the same request. Only one of the two may continue."""
        return RoundState(self.params, self.solver, self.n_repeated, copy.copy(self.computation))


class Lbfgs(Method[RoundState]):
    """Takes the rounds of a run through the sums of a solver."""

    options = LbfgsOptions
    coded = False
    exchange = "standby"
    has_standby_holders = True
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

    def start(self, params: Array, context: WorkerContext) -> RoundState:
        """Return a state before the first sum.

        Raises
        ------
        InputError
            If the objective has no loss of single shards.
        """
        from goco_mpi.core.solvers.solver import Start  # ranks of other methods do not need the solvers

        return self._continued(Start(params.copy()), context)

    def resumed(self, state: Any, context: WorkerContext) -> RoundState:
        """Return the state at the beginning of the iteration in which a checkpoint was made."""
        if isinstance(state, RoundState):
            return self._continued(state.solver, context)
        from goco_mpi.core.solvers.retired import start_of_run

        return self._continued(start_of_run(state), context)

    def _continued(self, solver: InterimResult, context: WorkerContext) -> RoundState:
        computation = Computation("lbfgs", partial(self._algorithm, context.terms), solver)
        computation.start()
        state = RoundState(solver.params(), solver, 0, computation)
        _update(state)
        return state

    def _algorithm(self, problem: Problem | CustomProblem, state: InterimResult) -> Sums[Solution]:
        from goco_mpi.core.solvers.solver import minimize
        from goco_mpi.core.solvers.state import Watch

        return minimize(problem, cast("SolverState", state), self.tolerance, watch=Watch(needs_params=True))

    def repeated_rounds(self, state: Any) -> int:
        """Return the rounds of the iteration in progress."""
        return state.n_repeated if isinstance(state, RoundState) else 0

    def needs_gradient(self, state: RoundState, round_: int) -> bool:
        """Return False: the gradient is a sum over the shards."""
        return False

    def computation(self, state: RoundState) -> Computation[Solution]:
        """Return the solver in progress."""
        return state.computation

    def term(self, state: RoundState, context: WorkerContext, shard: int) -> Any:
        """Return what a shard adds to the solver's next sum."""
        return state.computation.term(shard)

    def work(self, state: RoundState, context: WorkerContext) -> float:
        """Return the work of this round's terms, relative to a gradient on all rows."""
        request = state.computation.request
        return request.work if isinstance(request, Sum) else 0.0

    def end_reason(self, state: RoundState) -> str | None:
        """Return the reason for which the solver has ended."""
        if isinstance(state.computation.outcome, InputError):
            return "no_progress"
        ending = state.solver.ending
        return None if ending is None else "tolerance" if ending.converged else "no_progress"

    def warning(self, state: RoundState) -> str | None:
        """Return the solver's doubt about its result, or the reason for which it has none."""
        if isinstance(state.computation.outcome, InputError):
            return str(state.computation.outcome)
        return None if state.solver.ending is None else state.solver.ending.warning

    def loss(self, state: RoundState) -> float | None:
        """Return F at the parameters; None before it has been computed on all rows."""
        return state.solver.loss()

    def send(self, state: RoundState, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        """Do nothing: the terms are the messages."""

    def receive(
        self, state: RoundState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        """Continue with the sum over all shards. There is none if the solver has ended, or has got it already."""
        (total,) = inbox
        if state.computation.request is not None and total.value is not None:
            state.computation.answer(total.value)
        _update(state)


def _update(state: RoundState) -> None:
    """Take over the last iteration of the computation."""
    computation = state.computation
    (solver,), state.n_repeated = computation.state, computation.n_sums_of_iteration
    if isinstance(computation.outcome, InputError):
        state.params = np.full_like(state.params, math.nan)
    elif solver is not state.solver:
        state.solver, state.params = solver, solver.params()
