"""The default method: each round is one sum of a solver of `goco_mpi.linear.solvers`, which waits for no slow rank."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, cast

from goco_mpi.compute.vectors import Array, copied
from goco_mpi.core.methods.base import Algorithm, State, WorkerContext
from goco_mpi.core.methods.options import MethodOptions
from goco_mpi.core.table import AUTO, POSITIVE, Auto, Number

if TYPE_CHECKING:
    from goco_mpi.linear.paths.plan import PathPlan
    from goco_mpi.linear.problem import Problem
    from goco_mpi.linear.refit import RefitPlan
    from goco_mpi.linear.solvers.solver_run import SolverRun
    from goco_mpi.linear.solvers.state import InterimResult, Solution, Watch
    from goco_mpi.linear.standard_errors import ErrorPlan
    from goco_mpi.pieces.sums import Sums


class LbfgsOptions(MethodOptions, frozen=True):
    """L-BFGS with exact sums. It does not wait for slow ranks."""

    tolerance: Annotated[Number, POSITIVE] | Auto = AUTO  # type: ignore[assignment]
    """The run ends when the estimated remaining error is the square of this fraction of the loss. With an objective of
    your own: when the norm of the gradient has fallen to this fraction of the first one. ``"auto"`` is 1e-7 below
    100,000 rows. On more rows it ends earlier, far below the statistical error."""


@dataclass
class RoundState(State):
    """The attributes of a `SolverRun` that a checkpoint stores."""

    solver: InterimResult
    n_repeated: int


def resume(run: SolverRun, stored: Mapping[str, Any]) -> int:
    """Start a new run at the iteration of a checkpoint; return how many rounds it repeats."""
    state: RoundState | None = stored["state"]
    if state is None:
        run.start_at(run.solver.continued(stored["solver"]))
        return 0
    run.start_at(state.solver)
    return state.n_repeated


class Lbfgs(Algorithm):
    """Starts the solver, whose sums `goco_mpi.exact_sums.rules.sum_rounds` takes.

    A ``plan`` chooses the penalty. With ``refit``, the solver scores the test rows, and then fits them too.
    With ``errors``, the last rounds are the sums of the standard errors.
    """

    options = LbfgsOptions
    coded = False
    exchange = "standby"
    steps = False
    steps_along_gradient = False
    reaches_optimum = True
    sensitive = True

    def __init__(
        self,
        tolerance: float | str,
        plan: PathPlan | None = None,
        refit: RefitPlan | None = None,
        errors: ErrorPlan | None = None,
    ) -> None:
        self.tolerance, self._plan, self._refit, self._errors = tolerance, plan, refit, errors

    def start(self, params: Array, context: WorkerContext) -> SolverRun:
        """Return the solver before its first sum.

        Raises
        ------
        InputError
            If the objective has no loss of single shards.
        """
        from goco_mpi.linear.solvers.solver import minimize  # ranks of other methods do not need the solvers
        from goco_mpi.linear.solvers.solver_run import SolverRun
        from goco_mpi.linear.solvers.start import Start

        problem, (tolerance, plan) = context.terms, self._precision(context)
        if plan is not None:
            from goco_mpi.linear.paths.path_run import PathRun

            return PathRun(cast("Problem", problem), plan, copied(params), tolerance, self._refit)

        def one_fit(state: Any, watch: Watch) -> Sums[Solution]:
            return minimize(problem, state, tolerance, watch=watch)

        algorithm: Callable[[Any, Watch], Sums[Solution]] = one_fit
        first: InterimResult = Start(copied(params))
        if self._refit is not None:
            from goco_mpi.linear.refit import RefitState, score_and_refit

            algorithm = partial(score_and_refit, cast("Problem", problem), self._refit, None, tolerance)
            first = RefitState(fit=first)
        if self._errors is not None:
            from goco_mpi.linear.standard_errors import ErrorState, fit_with_errors

            algorithm = partial(fit_with_errors, cast("Problem", problem), self._errors, algorithm)
            first = ErrorState(fit=first)
        return SolverRun(algorithm, first)

    def _precision(self, context: WorkerContext) -> tuple[float, PathPlan | None]:
        """Return the tolerance of the last fit and the plan for the penalty, given the size of the data."""
        from goco_mpi.linear import precision
        from goco_mpi.linear.problem import Problem

        problem, plan = context.terms, self._plan
        if not isinstance(self.tolerance, str):
            return self.tolerance, plan
        if self._errors is not None or not isinstance(problem, Problem):
            return precision.FINEST, plan
        prepared = problem.preparation
        starts = None if prepared is None or prepared.scale is not None else prepared.category_starts
        shape = context.n_samples, [] if starts is None else starts.tolist()
        if plan is not None and precision.searches_roughly(*shape, not problem.objective.is_regression, plan.is_short):
            plan = replace(plan, is_approximate=True)
        return precision.of_coefficients(context.n_samples), plan
