"""The state before the first sum, which chooses the solver."""

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.problem import CustomProblem, Problem, columns_with_means
from goco_mpi.linear.solvers import l1_solver, lbfgs, plain_lbfgs
from goco_mpi.linear.solvers.state import Ending, Solution, SolverState
from goco_mpi.linear.solvers.vanishing_penalty import with_vanishing_penalty
from goco_mpi.pieces.sums import Sums

if TYPE_CHECKING:
    from goco_mpi.linear.solvers.preconditioner import Preconditioner


@dataclass(eq=False)
class Start(SolverState):
    """The state before the first sum. Its iteration measures the columns, and chooses the solver.

    Attributes
    ----------
    first_params : ndarray of shape (n_params,)
    needs_hessian : bool
        Whether the solution of a quadratic loss should have the exact Hessian, unless the data are wide.
    known_hessian : Preconditioner or None
        That of a solution for the same rows and penalty, with other targets.
    first_norm : float
        For a custom problem, the norm of the gradient to which the tolerance refers; 0: that of the first gradient.
    value : float or None
        F at the first parameters, if an earlier solver has computed it.
    """

    first_params: Array
    needs_hessian: bool = False
    known_hessian: Preconditioner | None = None
    first_norm: float = 0.0
    value: float | None = None

    def iterate(self, problem: Problem | CustomProblem, tolerance: float) -> Sums[SolverState]:
        """See `SolverState`."""
        state: SolverState
        if isinstance(problem, CustomProblem):
            return plain_lbfgs.first_state(self.first_params, self.first_norm)
        columns, means = yield from columns_with_means(problem)
        params = self.first_params if self.first_params.any() else None
        if not len(columns.used):
            return Start(np.zeros_like(self.first_params), ending=Ending(converged=True))
        if problem.objective.penalty.is_smooth:
            first = yield from lbfgs.first_state(problem, columns, params, self.needs_hessian, self.known_hessian)
            state = yield from with_vanishing_penalty(first, problem, means)
        else:
            state = yield from l1_solver.first_state(problem, columns, params)
        return replace(state, n_passes=self.n_passes)

    def params(self) -> Array:
        """See `SolverState`."""
        return self.first_params

    def portable(self) -> dict[str, Any]:
        """See `SolverState`."""
        return super().portable() | {"first_norm": self.first_norm}

    def continued(self, portable: dict[str, Any]) -> Start:
        """Return a new solver that starts at the parameters."""
        return Start(portable["params"], n_passes=portable["n_passes"], first_norm=portable.get("first_norm", 0.0))

    def loss(self) -> float | None:
        """See `SolverState`."""
        return self.value

    def solution(self) -> Solution:
        """See `SolverState`."""
        return replace(super().solution(), gap=0.0)
