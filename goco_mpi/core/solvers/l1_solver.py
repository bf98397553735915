"""The solver for an L1 penalty, and for coefficients that must not be negative. Its zeros are exact.

A gradient of all columns chooses a working set. A small set gets one proximal Newton step, and a large one some
orthant-wise steps. The last of them takes the gradient of all columns again. A step is accepted if it lowers F.

The solver ends when no coefficient outside the working set would leave 0, and the estimated remaining error is
``tolerance``^2 of the loss.

Ranks with different processors round differently, but must choose the same working set. Each sum therefore includes the
trial of the first piece, with which all ranks continue.
"""

from __future__ import annotations

import math

import numpy as np

from goco_mpi.core.solvers import doubts
from goco_mpi.core.solvers.columns import EPSILON, MAX_WHOLE, Columns, ColumnSums
from goco_mpi.core.solvers.l1_faces import Mask, linear_change, steepest, would_leave_zero
from goco_mpi.core.solvers.l1_newton import NewtonSteps
from goco_mpi.core.solvers.l1_orthants import OrthantSteps
from goco_mpi.core.solvers.l1_working_set import WorkingSet, WorkingTerms, most_promising
from goco_mpi.core.solvers.shard_terms import RowTerms, Term, Terms
from goco_mpi.core.solvers.solver import ROUNDING, Progress, Solver
from goco_mpi.core.vectors import Array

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


class L1Solver(Solver):
    """Minimises the loss of `RowTerms` plus their penalty, from these parameters.

    Attributes
    ----------
    gap : float
        The estimated remaining error of F.
    """

    _working: WorkingSet
    _point: Array
    _trial: Array

    def __init__(self, terms: RowTerms, params: Array, tolerance: float) -> None:
        objective = terms.objective
        self.tolerance = tolerance
        self._n_outputs, self._quadratic = objective.n_outputs, objective.quadratic
        assert objective.penalty.positive is not None
        self._statistics = ColumnSums(objective.n_features)
        self._reset(np.where(objective.penalty.positive & (params < 0.0), 0.0, params) if params.any() else None)

    def _reset(self, start: Array | None) -> None:
        self._start, self._is_warm = start, start is not None
        self.gap, self.end_reason = math.inf, None
        self._steps: NewtonSteps | OrthantSteps | None = None
        self._progress = Progress()
        self._value: float | None = None
        self._value_of_set = math.inf
        self._gradient = self._old_diagonal = np.empty(0)
        self._size = 0.0
        self._n_steps_left = self._n_rejected = self._n_vanishing = self._vanishing = 0
        self._is_complete = False

    @property
    def columns(self) -> Columns:
        """The columns that are used."""
        return self._statistics.columns

    def params(self) -> Array:
        """See `Solver`."""
        if self._value is None:
            return np.zeros(self.columns.n_all * self._n_outputs) if self._start is None else self._start
        params = self._working.params(self._point)
        if self._n_outputs > 1 and self.columns.has_intercept:
            params[-self._n_outputs :] -= params[-self._n_outputs :].mean()
        return params

    def loss(self) -> float | None:
        """See `Solver`."""
        return self._value

    def work(self) -> float:
        """See `Solver`."""
        return self._steps.work if self._steps is not None and self._steps.diagonal is None else 1.0

    def _term(self, terms: Terms, piece: int) -> Term:
        assert isinstance(terms, RowTerms)
        if not self._statistics.is_done:
            return self._statistics.term(terms, piece)
        if self._steps is not None and self._steps.diagonal is None:
            return self._steps.term(terms, piece)
        working, extra = self._working, np.zeros(len(self._trial)) if piece else self._trial
        if self._n_steps_left:
            return WorkingTerms(terms, working).value_and_gradient(self._trial, piece, working.columns, 1.0, extra)
        return terms.value_and_gradient(working.spread(self._trial), piece, self.columns, 1.0, extra)

    def _take_sum(self, terms: Terms, total: Array) -> None:
        assert isinstance(terms, RowTerms)
        if not self._statistics.is_done:
            self._statistics.take_sum(terms, total)
            if self._statistics.is_done:
                self._begin(terms)
        elif self._steps is not None and self._steps.diagonal is None:
            self._steps.take_sum(terms, total)
            if self._steps.diagonal is not None:
                self._take_diagonal(self._steps.diagonal - self._steps.ridge)
                self._propose()
        else:
            size = len(total) - len(self._trial) - 1
            self._trial = total[size + 1 :] + 0.0
            self._take_gradient(float(total[size]), total[:size])
            if self._is_warm and (self.error or self._n_rejected >= MAX_WARM_REJECTIONS):
                self._reset(None)
                self._begin(terms)

    def _begin(self, terms: RowTerms) -> None:
        columns, objective, self.error = self.columns, terms.objective, self._statistics.error
        if self.error is not None or not len(columns.used):
            self._start, self.gap = None, 0.0
            self._end(converged=self.error is None)
            return
        self._penalty = objective.penalty.of_columns(columns.used, self._n_outputs)
        intercept = np.full((1, self._n_outputs), objective.first_intercept(columns.mean_target))
        point = np.zeros(len(self._penalty.l2)) if self._start is None else columns.point(self._start)
        if self._start is None and columns.has_intercept:
            point[-self._n_outputs :] = intercept[0]
        self._curvature = float(
            objective.curvatures(objective.shaped(intercept), np.array([columns.mean_target])).mean()
        )
        self._working = self._working_set(self._kept(point))
        self._point = self._trial = self._working.taken(point)

    def _kept(self, point: Array) -> Mask:
        """Return the parameters that every working set has: those that are not 0, and those of the last column."""
        kept: Mask = point != 0.0
        kept[-self._n_outputs :] = True
        return kept

    def _working_set(self, chosen: Mask) -> WorkingSet:
        places = np.flatnonzero(chosen.reshape(-1, self._n_outputs).any(axis=1))
        return WorkingSet(self.columns, places, self._penalty, self._n_outputs)

    @property
    def _noise(self) -> float:
        """The possible rounding error of F. It grows with the products that cancel in an output."""
        value, of_outputs = abs(self._value or 0.0), 4.0 * EPSILON * self._size
        of_logarithms = EPSILON * self.columns.weight * (self._n_outputs > 1)
        return ROUNDING * value + of_outputs * (math.sqrt(value) + of_outputs) + of_logarithms

    def _is_within(self, error: float) -> bool:
        return self.gap <= error * abs(self._value or 0.0) + (100.0 * EPSILON * self._size) ** 2

    def _take_gradient(self, loss: float, total: Array) -> None:
        """Accept the trial, or shorten its step."""
        self.n_passes += 1
        point, trial, penalty = self._point, self._trial, self._working.penalty
        value = loss + penalty.value(trial)
        gradient = penalty.plus_gradient(trial, total if self._n_steps_left else self._working.taken(total))
        is_finite = math.isfinite(value) and bool(np.isfinite(total).all())
        if self._value is not None:
            slope, rise = linear_change(point, trial, self._gradient, penalty), value - self._value
            if not (is_finite and rise <= self._noise):
                self._shorten(slope, rise)
                return
            self.gap = abs(slope) if not self._n_rejected else self.gap
            if isinstance(self._steps, OrthantSteps):
                self._steps.remember(trial - point, gradient - self._gradient)
        elif not is_finite:
            self.error = "The targets, weights or first parameters must have smaller values: the loss is infinite."
            self._end(converged=False)
            return
        self._point, self._value, self._gradient, self._n_rejected, self._start = trial, value, gradient, 0, None
        if self._n_steps_left:
            self._n_steps_left -= 1
            self._propose()
        else:
            self._review(value, total)

    def _shorten(self, slope: float, rise: float) -> None:
        """Go to the minimum of the parabola along the step. Each rejection in a row allows a greater reduction."""
        self.gap = self.gap if self._n_rejected else abs(slope)
        self._n_rejected += 1
        best = 0.5 * slope / (slope - rise) if rise > 0.0 > slope > -math.inf else 0.0
        length, step = max(best, 0.2**self._n_rejected), self._trial - self._point
        if not self._quadratic:
            squares = np.repeat(self._working.columns.squares, self._n_outputs)
            length = min(length, math.sqrt((SAFE_CHANGE**2 + 0.1 * squares @ self._point**2) / (squares @ step**2)))
        self._trial = self._point + length * step
        if self._n_rejected >= MAX_REJECTIONS:
            self._end(False, STALLED)

    def _review(self, value: float, gradient: Array) -> None:
        """End, or choose the next working set, given the gradient of the loss for all columns."""
        point, steps = self._working.spread(self._point), self._steps
        moves = (point != 0.0) | would_leave_zero(gradient, self._penalty)
        slopes = steepest(self._point, self._gradient, self._working.penalty)[0]
        aim = self.tolerance**2
        if steps is not None and steps.diagonal is not None:
            # A step that rounding errors have spoilt must not look like the end: a single coefficient gains this much.
            known = steps.diagonal > 0.0
            self.gap = max(self.gap, float(np.max(slopes[known] ** 2 / steps.diagonal[known])))
            self._notice_saturated(slopes, steps.diagonal - steps.ridge)
            if isinstance(steps, OrthantSteps):
                self.gap = ERROR_PER_FALL * max(self.gap, self._value_of_set - value)
                aim = max(aim, MIN_ERROR_OF_LARGE)
            self._progress.observe(value, self._noise, self.gap)
        self.gap, self._value_of_set = min(self.gap, abs(value)), value
        is_idle = self._progress.n_idle >= MAX_IDLE_SETS
        is_complete = self._is_complete or value <= self._noise
        if self._n_vanishing >= MAX_VANISHING or (is_idle and self._n_vanishing):
            self._end(self._is_within(ROUNDED_ERROR), doubts.unbounded(self._vanishing, self.columns))
        elif is_complete and not self._n_vanishing and self._is_within(max(aim, ROUNDED_ERROR * is_idle)):
            self._end(converged=True)
        elif is_idle:
            self._end(False, STALLED)
        else:
            self._choose(point, gradient, moves)

    def _choose(self, point: Array, gradient: Array, moves: Mask) -> None:
        """Choose a working set, and the kind of its steps."""
        kept, steps, before = self._kept(point), self._steps, self._working
        n_kept, n_wanted = int(np.count_nonzero(kept)), int(np.count_nonzero(kept | moves))
        if self._quadratic and isinstance(steps, NewtonSteps) and steps.chosen[moves].all():
            self._is_complete = True
            self._propose()
            return
        size = min(n_kept + max(n_kept, FIRST_SIZE), n_wanted + max(n_kept // 8, FIRST_SIZE))
        if self._progress.n_idle:
            size = max(size, n_wanted)
        columns = self.columns
        is_sparse = 4 * columns.n_entries < columns.n_rows * len(columns.used)
        is_large = size > MAX_WHOLE or (is_sparse and n_wanted > 2 * MAX_WHOLE and 2 * n_kept > FIRST_SIZE)
        if is_large:
            size = min(max(GROWTH * n_kept, 2 * MAX_WHOLE), n_wanted + n_kept)
        self._is_complete = size >= n_wanted
        has_all = np.count_nonzero(before.taken(moves)) == np.count_nonzero(moves)
        if not (is_large and has_all and len(before.places) <= 1.5 * size):
            chosen = most_promising(kept | (moves & self._is_complete), gradient, self._penalty, columns, size)
            self._working = self._working_set(chosen)
        working = self._working
        self._point = working.taken(point)
        self._gradient = working.penalty.plus_gradient(self._point, working.taken(gradient))
        if steps is not None and steps.diagonal is not None:
            self._old_diagonal = working.carrier(before)(steps.diagonal - steps.ridge)
        if is_large:
            self._steps = OrthantSteps(
                working, self._point, self._curvature, steps if isinstance(steps, OrthantSteps) else None
            )
            self._n_steps_left = self._steps.n_steps - 1
        else:
            self._steps = NewtonSteps(working, chosen, self._point)

    def _take_diagonal(self, diagonal: Array) -> None:
        """Notice a curvature that vanishes, as that of an outlier does. The remaining error then looks too small."""
        if len(self._old_diagonal):
            fallen = np.flatnonzero((self._old_diagonal > 2.0 * diagonal) & (self._point != 0.0))
            self._n_vanishing = self._n_vanishing + 1 if len(fallen) else 0
            if len(fallen):
                self._vanishing = self._column_of(fallen[0])

    def _notice_saturated(self, slopes: Array, diagonal: Array) -> None:
        """Notice a coefficient that has lost its curvature and still moves, also if rounding has spoilt a step."""
        first = self._curvature * self.columns.weight * np.repeat(self._working.columns.squares, self._n_outputs)
        table = self._point.reshape(-1, self._n_outputs)
        sizes = np.abs(table - table.mean(axis=1, keepdims=True) * (self._n_outputs > 1)).reshape(-1)
        moves = (self._point != 0.0) & (np.abs(slopes) > UNSETTLED * diagonal * sizes)
        found = np.flatnonzero(moves & (diagonal < SATURATED * first))
        if len(found) and not self._n_vanishing:
            self._n_vanishing, self._vanishing = 1, self._column_of(found[0])

    def _column_of(self, place: int) -> int:
        return int(self.columns.used[self._working.places[place // self._n_outputs]])

    def _propose(self) -> None:
        assert self._steps is not None and self._steps.diagonal is not None
        self._size = math.sqrt(np.sum(self._steps.diagonal * self._point * self._point))
        accuracy = 1e-6 if self._is_complete and (self._quadratic or self._is_within(1e-3)) else 0.05
        self._trial = self._steps.trial(self._point, self._gradient, accuracy)
