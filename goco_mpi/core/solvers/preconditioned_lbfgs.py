"""L-BFGS for linear models, which starts from their Hessian. Its steps and its end do not depend on units.

The sums are, in this order:

1. The statistics of the columns (`goco_mpi.core.solvers.columns`).
2. If there are many rows for each column, steps on a sample of them.
3. Steps on all rows. The preconditioner P is renewed when the loss has fallen enough to pay for that.
4. A check that the decrement is not too small (`goco_mpi.core.solvers.curvature_check`). If it fails, the steps go on.

It ends when the squared Newton decrement g' P^-1 g, about twice the remaining error, is ``tolerance``^2 of the loss.

References
----------
Erdogdu & Montanari, "Convergence rates of sub-sampled Newton methods", NIPS 2015.
"""

from __future__ import annotations

import math
from dataclasses import replace

import numpy as np

from goco_mpi.core import vectors
from goco_mpi.core.solvers import doubts
from goco_mpi.core.solvers.columns import EPSILON, Columns, ColumnSums
from goco_mpi.core.solvers.curvature_check import CurvatureCheck
from goco_mpi.core.solvers.hessian_plan import plans_in_turn
from goco_mpi.core.solvers.hessian_sums import HessianSums
from goco_mpi.core.solvers.line_search import LineSearch
from goco_mpi.core.solvers.preconditioner import Preconditioner
from goco_mpi.core.solvers.shard_terms import RowTerms, Term, Terms
from goco_mpi.core.solvers.solver import ROUNDING, Progress, Solver
from goco_mpi.core.vectors import Array

COLUMNS, HESSIAN, GRADIENT, CHECK = "columns", "hessian", "gradient", "check"
"""The kinds of sums."""
MIN_SAMPLE_ROWS, MAX_SAMPLE_ROWS = 32, 512
"""Rows of the sample per parameter."""
USUAL_SAMPLE, MAX_SAMPLE = 1 / 32, 1 / 6
"""Part of all rows in the sample."""
MIN_ENTRIES_FOR_SAMPLE = 200_000
MAX_SAMPLE_STEPS, SAMPLE_TOLERANCE = 20, 2e-2
ROUNDED_DECREMENT = 1e-5
"""Relative decrement at which the loss may stop falling because of rounding errors."""
MAX_IDLE_WHOLE, MAX_IDLE_SUMS = 4, 30
"""Sums without progress after which the steps end, with the whole Hessian and with a part of it."""
SLOW = 0.1
"""Ratio of two successive squared decrements that is slow with the whole Hessian."""
GAIN_OF_RENEWAL = 15.0
"""Rounds that a new preconditioner saves, per step and per relative fall of the loss since the last one."""
MAX_FAILED_CHECKS = 25
TIGHTENING = 0.1
"""Factor on the tolerance after each failed check."""
FIRST_DAMPING, MAX_DAMPING = 0.1, 1.0
"""Curvature that a row gains after rejected steps, relative to its part of the remaining error."""
PASSES_PER_PLAN = 120
"""Passes after which the next plan for the Hessian is tried; half as many unless the data are wide."""
SEPARATED = 1e-12
"""Loss of a classification, relative to the first one, at which all rows are classified without doubt."""


class PreconditionedLbfgs(Solver):
    """Minimises the loss of `RowTerms` plus their L2 penalty, from these parameters.

    Attributes
    ----------
    stage : str
        The kind of the next sum.
    search : LineSearch
    known_hessian : Preconditioner or None
        May be set to the `exact_hessian` of a solver for the same rows and penalty with other targets.
    needs_exact_hessian : bool
        May be set before the first sum, so that there is an `exact_hessian` unless the data are wide.
    """

    search: LineSearch
    known_hessian: Preconditioner | None = None
    needs_exact_hessian = False
    _damping, _n_rejected, _tightening = 0.0, 0, 1.0

    def __init__(self, terms: RowTerms, params: Array, tolerance: float) -> None:
        objective = terms.objective
        self.tolerance, self.stage = tolerance, COLUMNS
        self._n_outputs, self._quadratic = objective.n_outputs, objective.quadratic
        self._classifies = not objective.is_regression
        self._start = params.copy() if params.any() else None
        self._statistics = ColumnSums(objective.n_features)
        self._hessian: HessianSums | None = None
        self._preconditioner: Preconditioner | None = None
        self._progress = Progress()
        self._fraction = 1.0
        self._first_value = self._renewed_value = self._first_decrement = self._decrement = math.inf
        self._size = 0.0
        self._age = self._n_sample_steps = self._n_failed_checks = 0
        self._is_from_sample = False

    @property
    def columns(self) -> Columns:
        """The columns that are used."""
        return self._statistics.columns

    def exact_hessian(self) -> Preconditioner | None:
        """Return P if it is the Hessian everywhere."""
        return self._preconditioner if self._preconditioner is not None and self._is_exact else None

    def params(self) -> Array:
        """See `Solver`."""
        columns = self.columns
        if self.stage != COLUMNS:
            return columns.params(self.search.point, self._n_outputs)
        return np.zeros(columns.n_all * self._n_outputs) if self._start is None else self._start

    def loss(self) -> float | None:
        """See `Solver`."""
        return self.search.value if self.stage != COLUMNS and self._fraction == 1.0 else None

    def work(self) -> float:
        """See `Solver`."""
        return self._fraction if self._hessian is None else self._hessian.work

    def _term(self, terms: Terms, piece: int) -> Term:
        assert isinstance(terms, RowTerms)
        columns = self.columns
        if self.stage == COLUMNS:
            return self._statistics.term(terms, piece)
        if self._hessian is not None:
            return self._hessian.term(terms, piece)
        if self.stage == CHECK:
            return self._check.term(terms, piece)
        extra = self.search.extra(terms.n_pieces)
        return terms.value_and_gradient(self.search.trial, piece, columns, self._fraction, extra)

    def _take_sum(self, terms: Terms, total: Array) -> None:
        assert isinstance(terms, RowTerms)
        if self.stage == COLUMNS:
            self._statistics.take_sum(terms, total)
            if self._statistics.is_done:
                self._begin(terms)
        elif self._hessian is not None:
            self._hessian.take_sum(terms, total)
            if self._hessian.is_done:
                self._take_preconditioner(self._hessian)
        elif self.stage == CHECK:
            self._take_check(total)
        else:
            self._take_gradient(total, terms.n_pieces)

    def _begin(self, terms: RowTerms) -> None:
        columns, self.error = self.columns, self._statistics.error
        if self.error is not None or not len(columns.used):
            self._start = None
            self._end(converged=self.error is None)
            return
        self._penalty = terms.objective.penalty.of_columns(columns.used, self._n_outputs)
        self._first_intercept = terms.objective.first_intercept(columns.mean_target) if columns.has_intercept else 0.0
        self._plan, *self._next_plans = plans_in_turn(columns, self._l2, self._n_outputs, self._quadratic)
        is_narrow = len(self._plan.head) == len(columns.used)
        self._next_plan_at = PASSES_PER_PLAN // 2 if is_narrow else PASSES_PER_PLAN
        if is_narrow and self.needs_exact_hessian:
            self._plan = replace(self._plan, fraction=1.0)
        self.stage, self.search = GRADIENT, LineSearch(self._first_point(), columns.n_entries)
        if is_narrow and self._start is None and columns.n_entries >= MIN_ENTRIES_FOR_SAMPLE and not self._is_exact:
            per_row = len(self.search.point) / columns.n_rows
            fraction = min(max(USUAL_SAMPLE, MIN_SAMPLE_ROWS * per_row), MAX_SAMPLE_ROWS * per_row)
            self._fraction = fraction if fraction <= MAX_SAMPLE else 1.0

    def _first_point(self) -> Array:
        if self._start is not None:
            table = self.columns.point(self._start).reshape(-1, self._n_outputs)
            return (table - table.mean(axis=1, keepdims=True) if self._n_outputs > 1 else table).reshape(-1)
        point = np.zeros(len(self._penalty.l2))
        point[-1] = self._first_intercept
        return point

    @property
    def _l2(self) -> Array:
        return self._penalty.l2[:: self._n_outputs]

    @property
    def _aim(self) -> float:
        return self._tightening * self.tolerance

    @property
    def _is_exact(self) -> bool:
        """Whether P is the Hessian everywhere. The steps are then an iterative refinement."""
        return self._quadratic and self._plan.fraction == 1.0 and len(self._plan.head) == len(self._l2)

    @property
    def _noise(self) -> float:
        """The possible rounding error of F. It grows with the products that cancel in an output."""
        value, of_outputs = abs(self.search.value or 0.0), 4.0 * EPSILON * self._size
        of_logarithms = EPSILON * self.columns.weight * (self._n_outputs > 1)
        return ROUNDING * value + of_outputs * (math.sqrt(value) + of_outputs) + of_logarithms

    def _take_gradient(self, total: Array, n_pieces: int) -> None:
        search, is_first = self.search, self.search.value is None
        is_conjugate = self._quadratic and len(self._plan.head) < len(self._l2)
        accepted = search.take_sum(total, n_pieces, self._penalty, self._noise, is_conjugate)
        self.n_passes += self._fraction == 1.0
        self._n_sample_steps += self._fraction < 1.0
        self._age += accepted
        value = math.nan if search.value is None else search.value
        if is_first and self._is_from_sample and not value <= self._first_value:
            self._start_on_all_rows()
        elif not math.isfinite(value):
            self.error = "The targets, weights or first parameters must have smaller values: the loss is infinite."
            self._end(converged=False)
        elif self._preconditioner is None:
            self._first_value = value
            self._renew()
        elif search.disagrees:
            self._finish()
        elif accepted:
            self._renewed_value = value if is_first else self._renewed_value
            self._step()
        elif self._is_from_sample and self._fraction == 1.0:
            self._renew()
        elif not -search.slope > self._noise:
            self._progress.n_idle += 1
            if self._is_stalled:
                self._settle()

    def _start_on_all_rows(self) -> None:
        """Forget all steps, as when the sample has turned out to be unlike the data."""
        self._preconditioner, self._is_from_sample, self._first_decrement = None, False, math.inf
        self._leave_sample(self._first_point())

    def _leave_sample(self, point: Array) -> None:
        self._fraction, self._progress, self._decrement = 1.0, Progress(), math.inf
        self.search.restart(point)

    def _renew(self) -> None:
        if self.known_hessian is not None and self._preconditioner is None and self._is_exact:
            self._preconditioner, self._age = self.known_hessian, 0
            self._step()
            return
        self.stage, self._preconditioner = HESSIAN, None
        search, damping = self.search, self._next_damping()
        self._hessian = HessianSums(self.columns, self._l2, self._plan, search.point, self._fraction, damping)

    def _next_damping(self) -> float:
        """Return the curvature that each row gains, as in the method of Levenberg and Marquardt.

        A row that is classified without doubt has none. If such rows are all that a column has, its steps are endless.
        """
        search = self.search
        n_rejected, self._n_rejected = search.n_rejected - self._n_rejected, search.n_rejected
        if not (self._classifies and search.value and search.point.any()):
            return 0.0
        raised = min(max(10.0 * self._damping, FIRST_DAMPING), MAX_DAMPING)
        self._damping = raised if n_rejected > 1 else 0.1 * self._damping
        return self._damping * min(self._decrement, search.value) / self.columns.weight

    def _take_preconditioner(self, sums: HessianSums) -> None:
        self.stage, self._hessian, self._plan, self._preconditioner = GRADIENT, None, sums.plan, sums.result
        if sums.result is None:
            self._start_on_all_rows()
            return
        self._age, self._renewed_value, self._is_from_sample = 0, self.search.value or 0.0, self._fraction < 1.0
        if sums.result.is_whole or self._n_failed_checks or self._progress.n_idle:
            self.search.history.clear()
        self._step()

    def _step(self) -> None:
        """Choose the next sum, after a new point or a new preconditioner."""
        search, matrix, before = self.search, self._preconditioner, self._decrement
        assert matrix is not None and search.value is not None
        if self._is_exact:
            search.history.clear()
        search.propose(search.history.direction(search.gradient, matrix.solve, matrix.squared_norm))
        if not search.slope < 0.0:
            search.history.clear()
            search.propose(-matrix.solve(search.gradient))
        self._decrement = abs(search.slope)
        if self._first_decrement == math.inf and self._start is None:
            self._first_decrement = self._decrement
        if matrix.is_whole or self._age % 8 == 1:
            self._size = math.sqrt(vectors.total(lambda h, x: (h * x) @ x, matrix.diagonal.reshape(-1), search.point))
        if self._age:
            self._progress.observe(search.value, self._noise, self._decrement)
        is_slow = self._decrement > SLOW * before
        if self._fraction < 1.0:
            if self._is_within(SAMPLE_TOLERANCE) or self._n_sample_steps >= MAX_SAMPLE_STEPS:
                self._settle()
        elif self._classifies and search.value <= SEPARATED * self._first_value and not self._l2.any():
            self._end(converged=False, warning=doubts.SEPARABLE)
        elif self._n_failed_checks and not self._age:
            return  # only another step shows whether the curvature goes on falling
        elif self._is_stalled or self._is_within(0.0 if self._is_exact and not is_slow else self._aim):
            self._settle()
        elif self._age >= 2:
            self._renew_if_due(matrix, is_slow)

    def _renew_if_due(self, matrix: Preconditioner, is_slow: bool) -> None:
        value = self.search.value or 0.0
        fall = 0.0 if self._quadratic or value <= 0.0 else self._renewed_value / value - 1.0
        rounds = self._plan.rounds
        can_improve = self._is_from_sample or self._plan.fraction < 1.0 or not self._quadratic
        if GAIN_OF_RENEWAL * self._age * fall >= rounds:
            self._renew()
        elif is_slow and can_improve and self._age >= (rounds + 1.0 if matrix.is_whole else 4.0 * rounds + 20.0):
            self._plan = replace(self._plan, fraction=min(2.0 * self._plan.fraction, 1.0))
            self._renew()

    @property
    def _is_stalled(self) -> bool:
        if self._next_plans and self.n_passes >= self._next_plan_at and not self._is_converged:
            return True
        is_whole = self._preconditioner is not None and self._preconditioner.is_whole
        return self._progress.n_idle >= (MAX_IDLE_WHOLE if is_whole else MAX_IDLE_SUMS)

    def _is_within(self, tolerance: float, n_roundings: float = 1.0) -> bool:
        """Return whether the decrement is within the tolerance, or as small as some rounding errors of the outputs."""
        matrix, gradient, value = self._preconditioner, self.search.gradient, abs(self.search.value or 0.0)
        assert matrix is not None
        limit = tolerance**2 * min(value, self._first_decrement) + (n_roundings * EPSILON) ** 2 * (
            self._size**2 + value
        )
        if not (self._decrement <= limit and matrix.squared_norm(gradient) <= limit):
            return False
        # The decrement of one coefficient is never larger, unless P has left out its direction.
        return bool((gradient**2 <= 16.0 * limit * matrix.diagonal.reshape(-1)).all())

    @property
    def _is_converged(self) -> bool:
        return self._is_within(max(self.tolerance, ROUNDED_DECREMENT), n_roundings=100.0)

    def _settle(self) -> None:
        """Go on to what follows the steps, as they have reached their aim or make no progress."""
        if self._fraction < 1.0:
            if self._age and not self._quadratic:
                self._n_sample_steps = MAX_SAMPLE_STEPS
                self._renew()
            else:
                self._leave_sample(self.search.point)
        elif self._next_plans and not self._is_converged:
            self._plan, self._next_plan_at = self._next_plans.pop(0), self.n_passes + PASSES_PER_PLAN
            if self._quadratic and len(self._plan.head) == len(self._l2):
                self._start_on_all_rows()  # the steps so far may have added a null vector
            else:
                self._progress = Progress()
                self._renew()
        elif self._age and not self._is_exact and not self._is_converged and self._n_failed_checks < MAX_FAILED_CHECKS:
            self._plan, self._progress = replace(self._plan, fraction=1.0), Progress()
            self._n_failed_checks += MAX_FAILED_CHECKS // 3
            self._renew()
        elif not self._quadratic:
            self._begin_check()
        else:
            self._finish()

    def _begin_check(self) -> None:
        matrix = self._preconditioner
        assert matrix is not None
        is_whole = len(matrix.head) == len(self._l2) and not self._is_from_sample
        is_accurate = is_whole and self.tolerance <= ROUNDED_DECREMENT
        self.stage, self._check = CHECK, CurvatureCheck(self.columns, matrix, self.search, self._aim, is_accurate)

    def _take_check(self, total: Array) -> None:
        check = self._check
        check.take_sum(total, self._penalty.l2)
        if check.column is None:
            self._finish()
        elif self._n_failed_checks >= (1 if check.is_endless else MAX_FAILED_CHECKS):
            self._end(self._is_converged, doubts.unbounded(check.column, self.columns))
        else:
            self._n_failed_checks += 1
            self._tightening, self._progress = TIGHTENING * self._tightening, Progress()
            self._damping, self._n_rejected = 0.0, self.search.n_rejected  # damping hides the column of an outlier
            self._renew()

    def _finish(self) -> None:
        assert self._preconditioner is not None
        columns, matrix = self.columns, self._preconditioner
        in_span_of_rows = self._plan.is_isotropic and len(matrix.head) == columns.has_intercept
        if not self._is_converged:
            is_separated = self._classifies and (self.search.value or 0.0) <= math.sqrt(SEPARATED) * self._first_value
            self._end(False, doubts.SEPARABLE if is_separated else doubts.stalled(columns, matrix))
        elif self._quadratic and not (matrix.is_whole or in_span_of_rows or self._l2.any()):
            self._end(True, doubts.NOT_SMALLEST)
        else:
            self._end(True)
