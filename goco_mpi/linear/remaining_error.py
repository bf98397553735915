"""Estimate how far gossip is from the optimum: roughly during its rounds, and with the exact solver after them."""

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import InputError
from goco_mpi.linear.constant_model import best_intercepts, constant_params
from goco_mpi.linear.problem import EPSILON, Problem, measure_columns
from goco_mpi.pieces.sums import Computation, Sum, Sums

if TYPE_CHECKING:
    from goco_mpi.linear.solvers.state import InterimResult, SolverState

DEFAULT_TOLERANCE = 0.03
"""The tolerance of gossip by default, and that by which a run without one is judged: an error of about 0.1 %."""
FIRST_CHECK, CHECK_GROWTH = 6, 1.22
"""The round of the first check of the loss, and the factor between the rounds of two checks."""
WINDOW, MARGIN = 1.45, 3.0
"""The loss must stay the same from round t / WINDOW to t, within a part of the tolerance. If the error falls as 1 / t,
twice that change is left."""
N_PASSES, MAX_PASSES, MAX_EXACT_PASSES = 10, 200, 10_000
"""Largest number of gradients: for the estimate after the rounds, for its proof, and for ``record.optimum``."""
EXACT_TOLERANCE = 1e-8
NEAR_LOSS, NEAR_DECREASE = 0.003, 0.03
"""A result is near the optimum if its error is within both of these parts: of its loss, and of the decrease of that.
The first is a third of a noticeable 1 %, as an estimate of the error is rather too low."""
LEAST_GAIN = 0.02
"""Gain over the best constant, relative to the loss, below which a model need not be more precise."""
ROUNDING = 1e-10
"""Relative difference of two losses at the same parameters, whose rows were added up in another order."""
EXACT_FIT = 1e-10
"""Loss, relative to that of the best constant, below which it fits exactly."""
MARGIN_OF_PROOF = 0.01
"""Error of the estimate of F*, relative to the allowed error of a run."""

Run = Callable[[Computation[Any]], Any]
"""Returns the result of a computation, the same one on all ranks."""


def allowed_error(tolerance: float, loss: float, first_loss: float | None, constant: float = math.inf) -> float:
    """Return the largest F - F* within a tolerance.

    ``first_loss`` is F at the start, or None after a warm start. ``constant`` is F at the best constant.

    Examples
    --------
    >>> round(allowed_error(0.1, 2.0, 10.0), 6), round(allowed_error(0.1, 2.0, 2.5), 6)
    (0.02, 0.005)
    """
    gain = math.inf if first_loss is None else min(first_loss, constant) - loss
    scale = min(abs(loss), max(gain, LEAST_GAIN * abs(loss) if math.isfinite(constant) else 0.0))
    return tolerance**2 * scale + 16 * EPSILON * abs(loss) + EPSILON * math.sqrt(EPSILON) * abs(first_loss or 0.0)


def is_near(error: float, loss: float, reference: float | None) -> bool:
    """Return whether an error is too small to notice. ``reference`` is the first loss; None after a warm start."""
    decrease = math.inf if reference is None else reference - loss
    return bool(error <= min(NEAR_LOSS * abs(loss), NEAR_DECREASE * decrease))


def next_check(round_: float) -> int:
    """Return the round of the check of the loss that follows the one of this round."""
    return math.ceil(CHECK_GROWTH * round_)


@dataclass
class LossChecks:
    """The loss at the mean of all workers in some rounds, which shows when more rounds would gain little.

    Attributes
    ----------
    tolerance : float
    checks : list of (float, float)
        Round and loss.
    safe_step : callable (gradient) -> ndarray, optional
        For `is_far`, in a run whose learning rate decays.
    was_far : bool
        Whether the loss has once settled far from the optimum.

    Examples
    --------
    >>> checks = LossChecks(0.1)
    >>> next(t for t in range(999) if checks.is_due(t) and checks.has_settled(t, 1.0 + 0.5**t, first_loss=2.0))
    16
    """

    tolerance: float
    checks: list[tuple[float, float]] = field(default_factory=list)
    safe_step: Callable[[Array], Array] | None = None
    was_far: bool = False
    _points: list[tuple[Array, Array]] = field(default_factory=list)

    @property
    def due(self) -> int:
        """The round of the next check."""
        return next_check(self.checks[-1][0]) if self.checks else FIRST_CHECK

    def is_due(self, round_: int) -> bool:
        """Return whether the loss of this round is to be computed."""
        return round_ >= self.due

    def has_settled(self, round_: float, loss: float, first_loss: float | None) -> bool:
        """Add the loss of a round, and return whether the run can end."""
        self.checks.append((round_, loss))
        first = max((earlier for earlier, _ in self.checks if WINDOW * earlier <= round_), default=None)
        losses = [value for earlier, value in self.checks if first is not None and earlier >= first]
        return bool(losses) and MARGIN * (max(losses) - min(losses)) <= allowed_error(self.tolerance, loss, first_loss)

    def note_gradient(self, params: Array, gradient: Array) -> None:
        """Keep the gradient of F at the mean of a check."""
        self._points = [*self._points[-1:], (params, gradient)]

    def is_far(self, first_loss: float | None) -> bool:
        """Return whether the gradient shows that a settled loss is above the tolerance.

        The bias of gossip falls with the learning rate, which may take far longer than a window of checks. The error is
        at least the gain of the best step along the way from the check before, and then of a safe step. That bound may
        be loose, so a run that was far goes on to a `MARGIN` below the tolerance.
        """
        if self.safe_step is None or not self._points:
            return False
        (before, gradient_before), (params, gradient) = self._points[0], self._points[-1]
        way, change, gain = params - before, gradient - gradient_before, 0.0
        if (curvature := float(way @ change)) > 0.0:
            length = float(way @ gradient) / curvature
            gain, gradient = 0.5 * curvature * length**2, gradient - length * change
        gain += 0.5 * float(gradient @ self.safe_step(gradient))
        allowed = allowed_error(self.tolerance, self.checks[-1][1], first_loss)
        self.was_far |= gain > allowed
        return self.was_far and MARGIN * gain > allowed

    def only_wavers(self, first_loss: float | None) -> bool:
        """Return whether the lowest loss no longer falls, and the last one is a low point within the tolerance of it.

        Examples
        --------
        >>> def wavers(*errors):
        ...     return LossChecks(0.1, [(1.22**k, 1.0 + e / 100) for k, e in enumerate(errors)]).only_wavers(None)
        >>> wavers(0.5, 2.0, 1.5, 0.7), wavers(2.0, 2.0, 1.5, 0.7), wavers(0.5, 2.0, 0.7, 1.4), wavers(0.5, 5, 4, 3)
        (True, False, False, False)
        """
        round_, loss = self.checks[-1]
        first = round_ / (WINDOW * CHECK_GROWTH)
        before = min((value for earlier, value in self.checks if earlier <= first), default=math.inf)
        lately = min(value for earlier, value in self.checks if earlier > first)
        allowed = allowed_error(self.tolerance, loss, first_loss)
        return MARGIN * (max(before, loss) - lately) <= allowed and loss - before <= allowed


class Found(NamedTuple):
    """The end of the exact solver: its parameters, its estimate of F*, and the error that it expects in that."""

    params: Array
    lowest: float
    error: float


@dataclass(frozen=True)
class Assessment:
    """The facts that the exact solver, or `goco_mpi.linear.error_estimate`, finds about the result of a run.

    Attributes
    ----------
    constant : float
        F at the best constant; infinite for a model without an intercept.
    optimum : float or None
        F*, if it was asked for and found.
    error : float or None
        F - F* at the result, if it was asked for and is known.
    allowed : float or None
        The largest error within the tolerance; None if no error was asked for.
    """

    constant: float = math.inf
    optimum: float | None = None
    error: float | None = None
    allowed: float | None = None


@dataclass(frozen=True, eq=False)
class Ended:
    """The result of a run: its parameters and their loss, the first loss, and whether that is of a warm start."""

    params: Array
    loss: float
    first_loss: float
    is_warm: bool

    def allowed_error(self, tolerance: float, constant: float) -> float:
        """Return the largest error within a tolerance, given `Assessment.constant`."""
        allowed = allowed_error(tolerance, self.loss, None if self.is_warm else self.first_loss, constant)
        fits_exactly = math.isfinite(constant) and 0.0 <= self.loss <= min(tolerance**4, EXACT_FIT) * constant
        return max(allowed, self.loss) if fits_exactly else allowed  # no part of a loss that tends to 0 can be reached


def assess(problem: Problem, run: Run, ended: Ended, tolerance: float | None, needs_optimum: bool) -> Assessment:
    """Compute F* if the run ``needs_optimum``, and with a ``tolerance`` the error of its result.

    A few steps from the result usually remove most of its error. They only prove that the error is large: a solver that
    makes no progress would find none. So a small error is believed when the solver has converged.
    """
    constant = run(constant_loss(problem))
    reference, optimum = min(ended.first_loss, constant), None
    if needs_optimum:
        found = run(solving(problem, np.zeros_like(ended.params)))
        optimum = found.lowest if found.error <= ROUNDING * abs(reference) else None
    if tolerance is None:
        return Assessment(constant, optimum)
    loss, allowed = ended.loss, ended.allowed_error(tolerance, constant)
    if optimum is not None and not is_below(loss, optimum, reference):
        return Assessment(constant, optimum, max(loss - optimum, 0.0), allowed)
    found = run(solving(problem, ended.params, EXACT_TOLERANCE, N_PASSES))
    if loss - min(found.lowest, reference) <= allowed and found.error > MARGIN_OF_PROOF * allowed:
        enough = max(math.sqrt(MARGIN_OF_PROOF * allowed / (loss or 1.0)), EXACT_TOLERANCE)
        found = run(solving(problem, found.params, enough, MAX_PASSES))
    error = max(loss - min(found.lowest, reference), 0.0)
    is_known = error > allowed or found.error <= MARGIN_OF_PROOF * allowed
    return Assessment(constant, optimum, error if is_known and math.isfinite(error) else None, allowed)


def is_below(loss: float, optimum: float, reference: float) -> bool:
    """Return whether a loss is further below the optimum that was found than rounding explains."""
    return optimum - loss > 10 * ROUNDING * max(abs(reference), abs(optimum))


def constant_loss(problem: Problem) -> Computation[float]:
    """Return F at the best constant; infinite for a model without an intercept."""

    def loss() -> Sums[float]:
        if not problem.intercept:
            return math.inf
        try:
            intercepts = yield from best_intercepts(problem, (yield from measure_columns(problem)))
        except InputError:  # float64 cannot compute with these columns
            return math.inf
        return (yield from _loss(problem, constant_params(intercepts, problem.objective.n_params)))

    return Computation("best constant", loss)


def solving(
    problem: Problem, params: Array, tolerance: float = EXACT_TOLERANCE, max_passes: int = MAX_EXACT_PASSES
) -> Computation[Found]:
    """Return the steps of the exact solver from some parameters."""
    from goco_mpi.linear.solvers.solver import minimize
    from goco_mpi.linear.solvers.start import Start
    from goco_mpi.linear.solvers.state import Watch

    def solve(first: SolverState) -> Sums[Found]:
        states: list[InterimResult] = [first]

        def observe(state: InterimResult) -> InterimResult:
            states[0] = state
            return state

        try:
            solution = yield from minimize(problem, first, tolerance, max_passes, Watch(observe, needs_whole=True))
        except InputError:  # as for a loss that overflows
            return Found(params, math.inf, math.inf)
        loss, ending = states[0].loss(), solution.ending
        if loss is None and ending is not None:  # no feature is other than 0
            loss = yield from _loss(problem, solution.params)
        if loss is None or not math.isfinite(loss + solution.gap):
            return Found(params, math.inf, math.inf)
        error = math.inf if ending is None else 0.0 if ending.converged else min(solution.gap, abs(loss))
        return Found(solution.params, float(loss) - (0.0 if ending else min(solution.gap, abs(loss))), error)

    return Computation("remaining error", solve, Start(params.copy()))


def _loss(problem: Problem, params: Array) -> Sums[float]:
    return float((yield Sum("loss", lambda piece: np.array([problem.objective.loss(params, problem.read(piece))])))[0])
