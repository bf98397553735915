"""The default method for an experiment with ``[path]``: its rounds are the sums that choose the penalty."""

from __future__ import annotations

import copy
import math
from dataclasses import replace
from typing import Any

import numpy as np

from goco_mpi.core.methods.base import Array, WorkerContext
from goco_mpi.core.methods.lbfgs import Lbfgs, RoundState
from goco_mpi.core.objectives import Objective, Penalty
from goco_mpi.core.paths import range_check
from goco_mpi.core.paths.folds import Folds
from goco_mpi.core.paths.plan import PathPlan
from goco_mpi.core.paths.search import PathState, choose_penalty
from goco_mpi.core.problem import CustomProblem, Problem
from goco_mpi.core.solvers.state import InterimResult, Solution, Watch
from goco_mpi.core.sums import Sums


class LbfgsPath(Lbfgs):
    """The parameters stay the first ones until the penalty is chosen.

    Parameters
    ----------
    tolerance : float
        Of the last fit, that to all rows.
    penalty : {'l1', 'l2'}
    folds, strengths, path_tolerance, **options
        See `PathPlan`.
    """

    def __init__(
        self,
        tolerance: float,
        penalty: str,
        folds: Folds,
        strengths: Array | int,
        path_tolerance: float,
        **options: Any,
    ) -> None:
        super().__init__(tolerance)
        self._unpenalised: Objective | None = None
        ratios, unit = (float(penalty == "l1"),), Penalty(np.empty(0))
        self._plan = PathPlan(
            folds, unit, ratios, strengths, tolerance=path_tolerance, is_mean=True, name=f"model.{penalty}", **options
        )

    def start(self, params: Array, context: WorkerContext) -> RoundState:
        """See `Lbfgs`."""
        return self._continued(PathState.first(params.copy()), context)

    def _algorithm(self, problem: Problem | CustomProblem, state: InterimResult) -> Sums[Solution]:
        assert isinstance(problem, Problem) and isinstance(state, PathState)  # `minimize` refuses a path
        plan = self._plan_for(problem.objective, problem.intercept)
        solution, _ = yield from choose_penalty(
            problem, plan, state, self.tolerance, math.inf, Watch(needs_params=True)
        )
        return solution

    def _plan_for(self, objective: Objective, intercept: bool) -> PathPlan:
        factors = objective.per_parameter(np.arange(objective.n_features) < objective.n_features - intercept)
        positive = objective.penalty.positive
        return replace(self._plan, unit=Penalty(factors, factors, factors < 0.0 if positive is None else positive))

    def path(self, state: RoundState) -> dict[str, Any] | None:
        """See `Method`."""
        assert isinstance(state.solver, PathState)
        return self._plan.summary(state.solver.scores)

    def warning(self, state: RoundState) -> str | None:
        """Return the doubts about the result, and about the choice of its penalty."""
        assert isinstance(state.solver, PathState)
        scores = state.solver.scores
        doubts = [] if scores is None or not scores.is_complete else range_check.doubts(scores, self._plan)
        return " ".join(filter(None, [*doubts, super().warning(state)])) or None

    def penalise(self, objective: Objective, intercept: bool, strength: float) -> None:
        """Give an objective a strength of the path. A second call changes nothing."""
        self._unpenalised = self._unpenalised or copy.copy(objective)
        plan = self._plan_for(objective, intercept)
        objective.penalty = plan.penalised(self._unpenalised, strength, plan.l1_ratios[0]).penalty
