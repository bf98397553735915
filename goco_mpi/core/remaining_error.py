"""Estimate how far gossip is from the optimum: roughly during its rounds, and with a few exact sums after them."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from goco_mpi.core.problem import EPSILON, Problem
from goco_mpi.core.sums import Computation, Sums
from goco_mpi.core.vectors import Array

if TYPE_CHECKING:
    from goco_mpi.core.solvers.state import InterimResult, SolverState

DEFAULT_TOLERANCE = 0.03
"""The tolerance by which a run without one is judged, and which ``goco init`` writes: an error of about 0.1 %."""
FIRST_CHECK, CHECK_GROWTH = 6, 1.22
"""The round of the first check of the loss, and the factor between the rounds of two checks."""
WINDOW, MARGIN = 1.45, 3.0
"""The loss must stay the same from round t / WINDOW to t, within a part of the tolerance. If the error falls as 1 / t,
twice that change is left."""
N_PASSES = 10
"""Largest number of gradients for the estimate after the rounds."""


def allowed_error(tolerance: float, loss: float, first_loss: float | None) -> float:
    """Return the largest F - F* within a tolerance. ``first_loss`` is F at 0, or None after a warm start.

    Examples
    --------
    >>> round(allowed_error(0.1, 2.0, 10.0), 6), round(allowed_error(0.1, 2.0, 2.5), 6)
    (0.02, 0.005)
    """
    scale = abs(loss) if first_loss is None else min(abs(loss), max(first_loss - loss, 0.0))
    return tolerance**2 * scale + 16 * EPSILON * abs(loss) + EPSILON * math.sqrt(EPSILON) * abs(first_loss or 0.0)


@dataclass
class LossChecks:
    """The loss at the mean of all workers in some rounds, which shows when more rounds would gain little.

    Attributes
    ----------
    tolerance : float
    checks : list of (float, float)
        Round and loss.

    Examples
    --------
    >>> checks = LossChecks(0.1)
    >>> next(t for t in range(999) if checks.is_due(t) and checks.has_settled(t, 1.0 + 0.5**t, first_loss=2.0))
    16
    """

    tolerance: float
    checks: list[tuple[float, float]] = field(default_factory=list)

    def is_due(self, round_: int) -> bool:
        """Return whether the loss of this round is to be computed."""
        return round_ >= (CHECK_GROWTH * self.checks[-1][0] if self.checks else FIRST_CHECK)

    def has_settled(self, round_: float, loss: float, first_loss: float | None) -> bool:
        """Add the loss of a round, and return whether the run can end."""
        self.checks.append((round_, loss))
        first = max((earlier for earlier, _ in self.checks if WINDOW * earlier <= round_), default=None)
        losses = [value for earlier, value in self.checks if first is not None and earlier >= first]
        return bool(losses) and MARGIN * (max(losses) - min(losses)) <= allowed_error(self.tolerance, loss, first_loss)


def lowest_loss(problem: Problem, params: Array) -> Computation[float]:
    """Return the estimate of F* by a few steps of the exact solver, which remove most of the error of a result."""
    from goco_mpi.core.solvers.solver import Start, minimize
    from goco_mpi.core.solvers.state import Watch

    def estimate(first: SolverState) -> Sums[float]:
        states: list[InterimResult] = [first]

        def observe(state: InterimResult) -> InterimResult:
            states[0] = state
            return state

        solution = yield from minimize(problem, first, 1e-8, N_PASSES, Watch(observe, needs_whole=True))
        loss = states[0].loss()
        return math.inf if loss is None else loss - solution.gap

    return Computation("remaining error", estimate, Start(params.copy()))
