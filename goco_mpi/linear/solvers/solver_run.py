"""A solver in progress, as ``goco run`` and simulations see it between two sums."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import InputError
from goco_mpi.linear.solvers.state import InterimResult
from goco_mpi.pieces.sums import Computation, Sums


class SolverRun(Computation[Any]):
    """A computation whose states are interim results. It starts at once.

    Its attributes only change in `end_round`, so that a run which stops in the middle of a round has those of the last.

    Attributes
    ----------
    solver : InterimResult
        The state after the last iteration.
    params : ndarray of shape (n_params,)
        The best parameters so far; NaN if no model can be fitted.
    n_repeated : int
        Rounds of the iteration in progress. A resumed run repeats them.
    """

    def __init__(self, algorithm: Callable[[Any], Sums[Any]], solver: InterimResult) -> None:
        super().__init__("lbfgs", algorithm)
        self.start_at(solver)

    def start_at(self, solver: InterimResult) -> None:
        """Begin with the iteration that follows a state."""
        self.state, self.solver, self.params = (solver,), solver, solver.params()
        self.start()
        self.end_round()

    def end_round(self, total: Array | None = None) -> None:
        """Continue with the total of a sum, unless it has been answered already, and take over the last iteration."""
        if total is not None:
            self.answer(total)
        (solver,), self.n_repeated = self.state, self.n_sums_of_iteration
        if isinstance(self.outcome, InputError):
            self.params = np.full_like(self.params, math.nan)
        elif solver is not self.solver:
            self.solver, self.params = solver, solver.params()

    def end_reason(self) -> str | None:
        """Return why the solver has ended: ``tolerance`` or ``no_progress``; None if it goes on."""
        if isinstance(self.outcome, InputError):
            return "no_progress"
        ending = self.solver.ending
        return None if ending is None else "tolerance" if ending.converged else "no_progress"

    def warning(self) -> str | None:
        """Return the solver's doubt about its result, or the reason for which it has none."""
        if isinstance(self.outcome, InputError):
            return str(self.outcome)
        return None if self.solver.ending is None else self.solver.ending.warning

    def path(self) -> dict[str, Any] | None:
        """Return the scores of the penalties so far, if the run chooses one."""
        return None
