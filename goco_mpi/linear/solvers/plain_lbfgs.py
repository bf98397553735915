"""L-BFGS for objectives of which only the loss and the gradient are known."""

import math
from dataclasses import dataclass, field, replace
from typing import Any

from goco_mpi.compute import vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.linear.problem import CustomProblem
from goco_mpi.linear.solvers.checks import ROUNDING, IdleCount
from goco_mpi.linear.solvers.line_search import LineSearch
from goco_mpi.linear.solvers.preconditioner import Preconditioner
from goco_mpi.linear.solvers.state import Ending, SolverState
from goco_mpi.linear.solvers.step_history import StepHistory
from goco_mpi.pieces.sums import Sums, agreed

ROUNDED_GRADIENT = 1e-6
"""Norm of the gradient, relative to the first one, at which the loss may stop falling because of rounding errors."""
MAX_IDLE_SUMS = 10
ASSUMED_ENTRIES = 1 << 28
"""Size of the data from which the number of remembered steps follows."""


@dataclass(eq=False, kw_only=True)
class PlainLbfgsState(SolverState):
    """The state between two iterations. They end when the gradient has fallen to ``tolerance`` times ``first_norm``.

    Attributes
    ----------
    search : LineSearch
    first_norm, norm : float
        The norm of the gradient at the start, and at the point.
    idle : IdleCount
    """

    search: LineSearch
    first_norm: float
    norm: float = math.inf
    idle: IdleCount = field(default_factory=IdleCount)

    def iterate(self, problem: CustomProblem, tolerance: float) -> Sums[PlainLbfgsState]:
        """See `SolverState`."""
        state = replace(self, search=self.search.copy(), n_passes=self.n_passes + 1)
        search, noise = state.search, ROUNDING * abs(self.search.value or 0.0)
        if search.value is None:
            yield from search.evaluate(problem.gradient, None)
        else:
            if search.step is None:
                yield from search.propose(Preconditioner.of_number(self.norm, len(search.point)))
            search.step = yield from agreed(search.step)
            yield from search.try_step(problem.gradient, None, noise)

        state.norm = norm = yield from agreed(math.sqrt(vectors.dot(search.gradient, search.gradient)))
        if search.value is None or not (math.isfinite(search.value) and math.isfinite(norm)):
            raise ArgumentError("The loss or its gradient is infinite or NaN at the first parameters.")
        state.first_norm, state.idle = self.first_norm or norm, self.idle.after(search.value, noise, norm * norm)
        if norm <= tolerance * state.first_norm:
            state.ending = Ending(converged=True)
        elif state.idle.n >= MAX_IDLE_SUMS:
            state.ending = Ending(converged=norm <= ROUNDED_GRADIENT * state.first_norm)
        return state

    def params(self) -> Array:
        """See `SolverState`."""
        return self.search.point

    def portable(self) -> dict[str, Any]:
        """See `SolverState`."""
        return super().portable() | {"first_norm": self.first_norm}

    def loss(self) -> float | None:
        """See `SolverState`."""
        return self.search.value


def first_state(params: Array, first_norm: float) -> PlainLbfgsState:
    """Return the state before the first gradient."""
    search = LineSearch(params.copy(), StepHistory.empty(len(params), ASSUMED_ENTRIES))
    return PlainLbfgsState(search=search, first_norm=first_norm)
