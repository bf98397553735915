"""Minimise a problem. `fit`, ``goco run`` and simulations all start here."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, cast

import numpy as np

from goco_mpi.core.problem import CustomProblem, Problem, measure_columns
from goco_mpi.core.solvers import lbfgs
from goco_mpi.core.solvers.state import Ending, Solution, SolverState, Watch
from goco_mpi.core.sums import Reached, Sum, Sums
from goco_mpi.core.vectors import Array

if TYPE_CHECKING:
    from goco_mpi.core.solvers.preconditioner import Preconditioner


def minimize(
    problem: Problem | CustomProblem,
    state: SolverState,
    tolerance: float,
    max_passes: float = math.inf,
    watch: Watch | None = None,
) -> Sums[Solution]:
    """Iterate from a `Start` or a later state until the solver ends, or would take a sum beyond ``max_passes``.

    Raises
    ------
    ArgumentError
        If no model can be fitted to the data.
    """
    from goco_mpi.core.solvers.in_slices import in_slices

    watch = watch or Watch()
    slices_begin = isinstance(problem, Problem) and not watch.needs_whole
    while state.ending is None:
        if slices_begin and (sliced := (yield from in_slices(state, cast("Problem", problem), watch))) is not state:
            state, slices_begin = sliced, False
        iteration = state.iterate(problem, tolerance)
        following = yield from iteration if state.n_passes <= max_passes else _unless_it_needs_a_sum(iteration)
        if following is None:
            if (whole := (yield from state.made_whole())) is not state:
                yield Reached(watch.observe(whole))
            return whole.solution()
        state = following
        yield Reached(watch.observe(state))
    return state.solution()


def _unless_it_needs_a_sum(iteration: Sums[SolverState]) -> Sums[SolverState | None]:
    """Return the state after an iteration that only judges the last sum, and None for any other."""
    try:
        request = next(iteration)
        while not isinstance(request, Sum):
            request = iteration.send((yield request))
    except StopIteration as end:
        return cast("SolverState", end.value)
    return None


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
            from goco_mpi.core.solvers import plain_lbfgs

            return plain_lbfgs.first_state(self.first_params, self.first_norm)
        columns = yield from measure_columns(problem)
        params = self.first_params if self.first_params.any() else None
        if not len(columns.used):
            return Start(np.zeros_like(self.first_params), ending=Ending(converged=True))
        if problem.objective.penalty.is_smooth:
            state = yield from lbfgs.first_state(problem, columns, params, self.needs_hessian, self.known_hessian)
        else:
            from goco_mpi.core.solvers import l1_solver

            state = yield from l1_solver.first_state(problem, columns, params)
        return replace(state, n_passes=self.n_passes)

    def params(self) -> Array:
        """See `SolverState`."""
        return self.first_params

    def loss(self) -> float | None:
        """See `SolverState`."""
        return self.value

    def solution(self) -> Solution:
        """See `SolverState`."""
        return replace(super().solution(), gap=0.0)
