"""The solver for an L1 penalty, and for coefficients that must not be negative. Its zeros are exact.

A gradient of all columns chooses a working set. A small set gets one proximal Newton step, and a large one some
orthant-wise steps. The last of them takes the gradient of all columns again. A step is accepted if it lowers F.

The solver ends when no coefficient outside the working set would leave 0, and the estimated remaining error is
``tolerance``^2 of the loss.

`L1State.iterate` is the algorithm. The functions below it follow in the order of their use.
"""

import copy
import math
from dataclasses import dataclass, field, replace

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.linear.objectives.penalties import Penalty
from goco_mpi.linear.problem import EPSILON, MAX_WHOLE, Columns, Problem
from goco_mpi.linear.solvers import checks
from goco_mpi.linear.solvers.checks import IdleCount
from goco_mpi.linear.solvers.l1_faces import Mask, linear_change, steepest, would_leave_zero
from goco_mpi.linear.solvers.l1_newton import NewtonSteps, newton_steps
from goco_mpi.linear.solvers.l1_orthants import OrthantSteps, orthant_steps
from goco_mpi.linear.solvers.l1_working_set import Candidates, WorkingProblem, WorkingSet, candidates, most_promising
from goco_mpi.linear.solvers.line_search import parabola_minimum
from goco_mpi.linear.solvers.state import Ending, Solution, SolverState
from goco_mpi.pieces.sums import Sums, agreed

FIRST_SIZE = 128
"""Number of parameters by which a working set may always grow."""
GROWTH = 6
"""Largest ratio of a large working set to the parameters that are not 0."""
ROUNDED_ERROR = 1e-10
"""Relative remaining error at which the loss may stop falling because of rounding errors."""
ERROR_PER_FALL = 10.0
"""The estimated remaining error, relative to the fall of F in all steps of a large working set."""
MIN_ERROR_OF_LARGE = 1e-9
"""Relative remaining error at which these steps end with any tolerance."""
MAX_IDLE_SETS, MAX_REJECTIONS = 4, 20
SAFE_CHANGE = 3.0
"""Change of the outputs to which a rejected step is cut. An exponential makes Newton steps far too long."""
MAX_WARM_REJECTIONS = 3
"""Rejections in a row after which given first parameters are dropped."""
MAX_VANISHING = 60
"""Working sets in a row with which the curvature of a coefficient may halve."""
SATURATED, UNSETTLED = 1e-4, 1e-3
"""Part of its first curvature below which a coefficient must not move by more than this part of its size."""
STALLED = (
    "Rounding errors stop the loss before its optimum, as features are nearly dependent or have outliers. Remove some, "
    "or use a stronger penalty."
)


@dataclass
class Course:
    """The numbers that decide the next working set and the end. The ranks agree on all of them in each iteration.

    Attributes
    ----------
    gap : float
        The estimated remaining error of F.
    value_of_set : float
        F when the working set was chosen.
    output_size : float
        Size of the products in the outputs, from which rounding errors follow.
    n_steps_left : int
        Steps in the working set before the one that takes the gradient of all columns.
    n_rejected : int
        Rejected steps in a row.
    n_vanishing, vanishing : int
        Working sets in a row in which a curvature has halved, and the column of one that has.
    is_complete : bool
        Whether the working set has all coefficients that would leave 0.
    """

    gap: float = math.inf
    value_of_set: float = math.inf
    output_size: float = 0.0
    n_steps_left: int = 0
    n_rejected: int = 0
    n_vanishing: int = 0
    vanishing: int = 0
    is_complete: bool = False
    idle: IdleCount = field(default_factory=IdleCount)


@dataclass(frozen=True, eq=False)
class NextSet:
    """The parameters of the next working set, or None to keep its columns; and whether its steps are orthant-wise."""

    chosen: Mask | None
    is_large: bool


@dataclass(eq=False, kw_only=True)
class L1State(SolverState):
    """The state of the solver between two iterations. Points and gradients are those of the working set.

    Attributes
    ----------
    penalty : Penalty
        That of all columns that are used.
    quadratic, is_warm : bool
        Whether the Hessian is constant, and whether the first parameters were given by the user.
    curvature : float
        The second derivative of the loss for a model with only an intercept.
    working : WorkingSet
    point, gradient : ndarray
    value : float or None
        F at the point; None before the first sum.
    trial : ndarray or None
        The point to try next, if it is the first one or that of a shortened step.
    steps : NewtonSteps, OrthantSteps or None
    next_set : NextSet or None
        Set while ``steps`` are still those of the working set before.
    old_diagonal : ndarray
        The diagonal of the Hessian in that set.
    course : Course
    """

    penalty: Penalty
    quadratic: bool
    is_warm: bool
    curvature: float
    working: WorkingSet
    point: Array
    gradient: Array = field(default_factory=lambda: np.empty(0))
    value: float | None = None
    trial: Array | None = None
    steps: NewtonSteps | OrthantSteps | None = None
    next_set: NextSet | None = None
    old_diagonal: Array = field(default_factory=lambda: np.empty(0))
    course: Course = field(default_factory=Course)

    def iterate(self, problem: Problem, tolerance: float) -> Sums[L1State]:
        """See `SolverState`."""
        state = replace(self, course=copy.copy(self.course), steps=copy.copy(self.steps))
        working = state.working
        if state.next_set is not None:
            yield from _prepare_steps(state, state.next_set, problem)
            return state

        trial = _proposed_trial(state) if state.trial is None else state.trial
        trial, state.course = yield from agreed((trial + 0.0, state.course))  # without negative zeros
        course, within_set = state.course, state.course.n_steps_left > 0
        if within_set:
            total = yield from WorkingProblem(problem, working).gradient(trial, working.columns)
            found = Candidates(working, total[:-1], float(total[-1]) if np.isfinite(total).all() else math.nan)
        else:
            n_more = max(int(np.count_nonzero(_kept(trial, working.n_outputs))), FIRST_SIZE)
            found = yield from candidates(problem, working, trial, state.penalty, n_more)
        state.n_passes += 1
        gradient = working.penalty.plus_gradient(trial, working.converter_from(found.columns)(found.gradient))
        value = found.loss + working.penalty.value(trial)
        rise = 0.0 if state.value is None else value - state.value
        noise = state.noise + checks.jump_of_loss(problem, working.every, course.output_size)
        value, accepted = yield from agreed((value, math.isfinite(value) and rise <= noise))

        if not accepted:
            if state.is_warm and (state.value is None or course.n_rejected + 1 >= MAX_WARM_REJECTIONS):
                cold = yield from first_state(problem, working.every, None)
                return replace(cold, n_passes=state.n_passes)
            if state.value is None:
                raise ArgumentError(checks.INFINITE_LOSS)
            _shorten(state, trial, rise)
            return state
        _accept(state, trial, value, gradient)
        if within_set:
            course.n_steps_left -= 1
            return state

        move = _move_after_set(state, value, found, tolerance)
        move, state.course = yield from agreed((move, course))
        if isinstance(move, Ending):
            state.ending = move
        elif move is not None:
            _change_set(state, move, found)
        return state

    def with_penalty(self, problem: Problem, params: Array) -> Sums[L1State | None]:
        """See `SolverState`."""
        if problem.objective.penalty.is_smooth:
            return None
        state = yield from first_state(problem, self.working.every, params)
        return replace(state, is_warm=False)  # these parameters are too good to be dropped

    def params(self) -> Array:
        """See `SolverState`."""
        params, n_outputs = self.working.params(self.point), self.working.n_outputs
        if n_outputs > 1 and self.working.every.has_intercept:
            params[-n_outputs:] -= params[-n_outputs:].mean()
        return params

    def loss(self) -> float | None:
        """See `SolverState`."""
        return self.value

    def solution(self) -> Solution:
        """See `SolverState`."""
        return Solution(self.params(), self.n_passes, self.course.gap, self.ending, self.working.every)

    @property
    def noise(self) -> float:
        """The possible rounding error of F."""
        return checks.loss_noise(self.value, self.course.output_size, self.working.every, self.working.n_outputs)

    def is_within(self, error: float) -> bool:
        """Return whether the remaining error is at most this part of F, or as small as some rounding errors."""
        return self.course.gap <= error * abs(self.value or 0.0) + (100.0 * EPSILON * self.course.output_size) ** 2

    def column_of(self, place: int) -> int:
        """Return the column of a parameter of the working set."""
        working = self.working
        return int(working.every.used[working.places[place // working.n_outputs]])


def first_state(problem: Problem, columns: Columns, params: Array | None) -> Sums[L1State]:
    """Return the state before the first gradient, at these parameters or at those of a model with only an intercept."""
    objective, n_outputs = problem.objective, problem.objective.n_outputs
    if params is not None:
        params = np.where(np.asarray(objective.penalty.positive) & (params < 0.0), 0.0, params)
    penalty = objective.penalty.of_columns(columns.used, n_outputs)
    intercept = np.full((1, n_outputs), objective.first_intercept(columns.mean_target))
    curvature = float(objective.curvatures(objective.shaped(intercept), np.array([columns.mean_target])).mean())
    point, curvature = yield from agreed((columns.first_point(objective, params), curvature))
    working = _working_set(columns, _kept(point, n_outputs), penalty, n_outputs)
    return L1State(
        penalty=penalty,
        quadratic=objective.quadratic,
        is_warm=params is not None,
        curvature=curvature,
        working=working,
        point=working.taken(point),
        trial=working.taken(point),
    )


def _kept(point: Array, n_outputs: int) -> Mask:
    """Return the parameters that every working set has: those that are not 0, and those of the last column."""
    kept: Mask = point != 0.0
    kept[-n_outputs:] = True
    return kept


def _working_set(columns: Columns, chosen: Mask, penalty: Penalty, n_outputs: int) -> WorkingSet:
    return WorkingSet(columns, np.flatnonzero(chosen.reshape(-1, n_outputs).any(axis=1)), penalty, n_outputs)


def _prepare_steps(state: L1State, next_set: NextSet, problem: Problem) -> Sums[None]:
    """Take the sums for the curvature in a new working set."""
    course, state.next_set = state.course, None
    if next_set.is_large or next_set.chosen is None:
        before = state.steps if isinstance(state.steps, OrthantSteps) else None
        state.steps = large = yield from orthant_steps(problem, state.working, state.point, state.curvature, before)
        course.n_steps_left = large.n_steps - 1
    else:
        state.steps = yield from newton_steps(problem, state.working, next_set.chosen, state.point)
    # If a curvature vanishes, as that of an outlier does, the remaining error looks too small.
    if len(state.old_diagonal):
        diagonal = state.steps.diagonal - state.steps.ridge
        fallen = np.flatnonzero((state.old_diagonal > 2.0 * diagonal) & (state.point != 0.0))
        course.n_vanishing = course.n_vanishing + 1 if len(fallen) else 0
        if len(fallen):
            course.vanishing = state.column_of(int(fallen[0]))


def _proposed_trial(state: L1State) -> Array:
    assert state.steps is not None  # the first trial is given
    state.course.output_size = math.sqrt(np.sum(state.steps.diagonal * state.point * state.point))
    accuracy = 1e-6 if state.course.is_complete and (state.quadratic or state.is_within(1e-3)) else 0.05
    return state.steps.trial(state.point, state.gradient, accuracy)


def _shorten(state: L1State, trial: Array, rise: float) -> None:
    """Go to the minimum of the parabola along the step. Each rejection in a row allows a greater reduction."""
    course, working, step = state.course, state.working, trial - state.point
    slope = linear_change(state.point, trial, state.gradient, working.penalty)
    course.gap = course.gap if course.n_rejected else abs(slope)
    course.n_rejected += 1
    length = max(parabola_minimum(slope, rise), 0.2**course.n_rejected)
    if not state.quadratic:
        squares = np.repeat(working.columns.squares, working.n_outputs)
        length = min(length, math.sqrt((SAFE_CHANGE**2 + 0.1 * squares @ state.point**2) / (squares @ step**2)))
    state.trial = state.point + length * step
    if course.n_rejected >= MAX_REJECTIONS:
        state.ending = Ending(False, STALLED)


def _accept(state: L1State, trial: Array, value: float, gradient: Array) -> None:
    course = state.course
    if state.value is not None and not course.n_rejected:
        course.gap = abs(linear_change(state.point, trial, state.gradient, state.working.penalty))
    if isinstance(state.steps, OrthantSteps):
        state.steps.remember(trial - state.point, gradient - state.gradient)
    state.point, state.value, state.gradient, state.trial, course.n_rejected = trial, value, gradient, None, 0


def _move_after_set(state: L1State, value: float, found: Candidates, tolerance: float) -> Ending | NextSet | None:
    """Return the end, the next working set, or None to keep the steps."""
    course, steps, aim = state.course, state.steps, tolerance**2
    if steps is not None:
        # A step that rounding errors have spoilt must not look like the end: a single coefficient gains this much.
        slopes, known = steepest(state.point, state.gradient, state.working.penalty)[0], steps.diagonal > 0.0
        course.gap = max(course.gap, float(np.max(slopes[known] ** 2 / steps.diagonal[known])))
        _notice_saturated(state, slopes, steps.diagonal - steps.ridge)
        if isinstance(steps, OrthantSteps):
            course.gap = ERROR_PER_FALL * max(course.gap, course.value_of_set - value)
            aim = max(aim, MIN_ERROR_OF_LARGE)
        course.idle = course.idle.after(value, state.noise, course.gap)
    course.gap, course.value_of_set = min(course.gap, abs(value)), value
    is_idle, is_complete = course.idle.n >= MAX_IDLE_SETS, course.is_complete or value <= state.noise
    if course.n_vanishing >= MAX_VANISHING or (is_idle and course.n_vanishing):
        return Ending(state.is_within(ROUNDED_ERROR), checks.unbounded(course.vanishing, state.working.every))
    if is_complete and not course.n_vanishing and state.is_within(max(aim, ROUNDED_ERROR * is_idle)):
        return Ending(converged=True)
    return Ending(False, STALLED) if is_idle else _next_set(state, found)


def _notice_saturated(state: L1State, slopes: Array, diagonal: Array) -> None:
    """Notice a coefficient that has lost its curvature and still moves, also if rounding has spoilt a step."""
    working, n_outputs = state.working, state.working.n_outputs
    first = state.curvature * working.every.weight * np.repeat(working.columns.squares, n_outputs)
    table = state.point.reshape(-1, n_outputs)
    sizes = np.abs(table - table.mean(axis=1, keepdims=True) * (n_outputs > 1)).reshape(-1)
    moves = (state.point != 0.0) & (np.abs(slopes) > UNSETTLED * diagonal * sizes)
    found = np.flatnonzero(moves & (diagonal < SATURATED * first))
    if len(found) and not state.course.n_vanishing:
        state.course.n_vanishing, state.course.vanishing = 1, state.column_of(int(found[0]))


def _next_set(state: L1State, found: Candidates) -> NextSet | None:
    course, working, columns = state.course, state.working, state.working.every
    known, gradient = found.columns, found.gradient
    point = known.converter_from(working)(state.point)
    kept, moves = _kept(point, working.n_outputs), (point != 0.0) | would_leave_zero(gradient, known.penalty)
    if state.quadratic and isinstance(state.steps, NewtonSteps) and known.taken(state.steps.chosen)[moves].all():
        course.is_complete = True
        return None
    n_kept, n_wanted = int(np.count_nonzero(kept)), int(np.count_nonzero(kept | moves))
    size = min(n_kept + max(n_kept, FIRST_SIZE), n_wanted + max(n_kept // 8, FIRST_SIZE))
    if course.idle.n:
        size = max(size, n_wanted)
    is_sparse = 4 * columns.n_entries < columns.n_rows * len(columns.used)
    is_large = size > MAX_WHOLE or (is_sparse and n_wanted > 2 * MAX_WHOLE and 2 * n_kept > FIRST_SIZE)
    if is_large:
        size = min(max(GROWTH * n_kept, 2 * MAX_WHOLE), n_wanted + n_kept)
    course.is_complete = size >= n_wanted
    has_all = np.count_nonzero(working.converter_from(known)(moves * 1.0)) == np.count_nonzero(moves)
    if is_large and has_all and len(working.places) <= 1.5 * size:
        return NextSet(None, is_large)
    best = most_promising(kept | (moves & course.is_complete), gradient, known.penalty, known.columns, size)
    chosen = np.zeros((len(columns.used), known.n_outputs), np.bool_)
    chosen[known.places] = best.reshape(-1, known.n_outputs)
    return NextSet(chosen.reshape(-1), is_large)


def _change_set(state: L1State, next_set: NextSet, found: Candidates) -> None:
    """Carry the point and its gradient over to the next working set."""
    before = working = state.working
    if next_set.chosen is not None:
        working = _working_set(before.every, next_set.chosen, state.penalty, before.n_outputs)
    state.working, state.next_set, state.point = working, next_set, working.converter_from(before)(state.point)
    state.gradient = working.penalty.plus_gradient(state.point, working.converter_from(found.columns)(found.gradient))
    if state.steps is not None:
        state.old_diagonal = working.converter_from(before)(state.steps.diagonal - state.steps.ridge)
