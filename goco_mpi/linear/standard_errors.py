"""Classical and robust standard errors of a fit without a penalty, from exact sums.

Let w be the weights, s the derivatives of the rows' losses by their outputs, and G(f) = X' diag(f) X.

=========  ====================================================================================
classical  dispersion G(w e)^+, where e is the curvature that a row is expected to have
robust     B G(w^2 s^2) B, with B = G(w c)^+ for the curvatures c. Counts have w in place of w^2
=========  ====================================================================================

The dispersion is Pearson's sum of w s^2 / e, divided by the observations minus the rank.

A value without events has an infinite coefficient, at which its rows have no curvature. A solver stops somewhere on
the way there. Such *separated* rows are left out of G, so that their coefficients have no estimate.

`covariance_of` is the algorithm. The functions below it follow in the order of their use.

The solver's preconditioner cannot serve for G, as it may be sampled, old or in single precision.
"""

import functools
import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.linear.covariance import Covariance
from goco_mpi.linear.objectives.gram import gram, product_passes, products_along, symmetric
from goco_mpi.linear.problem import Columns, Piece, Problem, measure_columns
from goco_mpi.linear.solvers.state import InterimResult, Solution, Watch, WithFit
from goco_mpi.linear.solvers.weak_directions import WeakDirections, measure_weak_directions
from goco_mpi.linear.without_events import n_outcomes
from goco_mpi.pieces.sums import Reached, Sum, Sums, agreed

WITHOUT_DISPERSION = ("logistic", "poisson")
VANISHED = 1e-8
"""Derivative of a row's loss, relative to the mean one, up to which the row is separated."""
MAX_MOVE = 0.5
"""Change of an output in one more Newton step from which a row is separated. Such rows move by 1, and others hardly."""
MAX_ATTEMPTS = 10
LONG_DIRECTION = 1e3
"""Length of a direction of unit curvature, for columns of norm 1, from which a product with G has too few digits."""


class ErrorPlan(NamedTuple):
    """The kind of the errors, ``classical`` or ``robust``, and whether a weight counts equal observations."""

    kind: str
    weights_are_counts: bool


def covariance_of(problem: Problem, params: Array, plan: ErrorPlan) -> Sums[Covariance]:
    """Return the covariance of the optimum of a model with one output, or raise an `ArgumentError`."""
    columns = yield from measure_columns(problem)
    if not len(columns.used):
        raise ArgumentError("Standard errors need an intercept, or a feature that is not 0 in all rows.")
    point = yield from agreed(columns.point(params))
    outputs = functools.cache(lambda piece: _outputs(problem.piece(piece, columns), point))
    fit = whole = _Fit(problem, columns, outputs, plan)
    totals = of_all = yield from whole.totals()
    if may_separate := n_outcomes(problem.objective) > 0:
        fit = replace(whole, vanished=VANISHED * of_all.derivatives / of_all.weight)
        totals = yield from fit.totals()

    for _ in range(MAX_ATTEMPTS):
        directions = yield from _directions(fit, lambda rows: rows.weights * rows.curvatures, totals.curvature)
        root = directions.strong / math.sqrt(totals.curvature or 1.0)
        if not may_separate or (fewer := (yield from _without_moving_rows(fit, totals, point, root))) is None:
            break
        fit, totals = fewer
    else:
        root = root * math.nan

    n_observations, rank = of_all.weight if plan.weights_are_counts else of_all.n_rows, root.shape[1]
    has_dispersion = plan.kind == "classical" and problem.objective.name not in WITHOUT_DISPERSION
    if has_dispersion and totals.n_rows < of_all.n_rows:
        rank = (yield from _directions(whole, lambda rows: rows.weights, of_all.weight)).strong.shape[1]
    degrees = n_observations - rank
    if plan.kind == "robust":
        root = (yield from _sandwich(fit, root, directions)) if degrees > 0 else root * math.nan
    elif has_dispersion:
        root = root * (math.sqrt(totals.pearson / degrees) if degrees > 0 else math.nan)
    facts = plan.kind, n_observations, degrees if has_dispersion else math.inf
    found = Covariance(root, directions.directions, 1.0 / directions.norms, *facts)
    if plan.kind == "classical" and problem.objective.name == "poisson" and degrees > 0:
        found = replace(found, dispersion=totals.pearson / degrees)
    return (yield from agreed(_of_parameters(found, columns)))


def _outputs(found: Piece, point: Array) -> Array:
    """Return the outputs of the rows of a piece, without their offsets."""
    return found.rows.matrix.times(found.own(point[:, None]))[:, 0]


class _Rows(NamedTuple):
    """The rows of a piece that count: their places, their weights as the user has given them, s, e, and e or c."""

    piece: Piece
    places: NDArray[np.intp]
    weights: Array
    derivatives: Array
    expected: Array
    curvatures: Array

    def spread(self, values: Array) -> Array:
        """Return values of these rows for all rows of the piece."""
        found = np.zeros(self.piece.rows.n_rows)
        found[self.places] = values
        return found


class _Totals(NamedTuple):
    """The sums over the rows that count of 1, w, w |s|, w c, w s^2 / e and 1 / (w c)."""

    n_rows: float
    weight: float
    derivatives: float
    curvature: float
    pearson: float
    inverse_curvature: float


@dataclass(frozen=True, eq=False)
class _Fit:
    """The rows at the optimum, without those whose derivative has ``vanished``, or that one of the ``steps`` moves."""

    problem: Problem
    columns: Columns
    outputs: Callable[[int], Array]
    plan: ErrorPlan
    vanished: float = -1.0
    steps: tuple[Array, ...] = ()

    def rows(self, piece: int) -> _Rows:
        found, objective = self.problem.piece(piece, self.columns), self.problem.objective
        rows = found.rows
        outputs = self.outputs(piece) + (0.0 if rows.offsets is None else rows.offsets)
        objective.residuals(derivatives := outputs.copy(), rows.targets, None)
        is_separated = np.abs(derivatives) <= self.vanished
        for step in self.steps:
            is_separated |= _outputs(found, step) * np.sign(derivatives) < -MAX_MOVE
        is_separated &= rows.targets == 0.0 if objective.is_regression else True
        places = np.flatnonzero((rows.weights > 0.0) & ~is_separated)
        outputs, targets = outputs[places], rows.targets[places]
        expected = objective.curvatures(outputs.copy(), objective.inverse_link(outputs))
        curvatures = objective.curvatures(outputs, targets) if self.plan.kind == "robust" else expected
        weights = rows.weights[places] / objective.unit_weight
        return _Rows(found, places, weights, derivatives[places], expected, curvatures)

    def totals(self) -> Sums[_Totals]:
        def term(piece: int) -> Array:
            _, places, weights, derivatives, expected, curvatures = self.rows(piece)
            factors = np.abs(derivatives), curvatures, np.where(derivatives == 0.0, 0.0, derivatives**2 / expected)
            sums = weights.sum(), *(weights @ one for one in factors), np.sum(1.0 / (weights * curvatures))
            return np.array([len(places), *sums])

        return (yield from agreed(_Totals(*(yield Sum("totals of errors", term, 0.5)).tolist())))

    def gram(self, factors: Callable[[_Rows], Array]) -> Sums[Array]:
        def term(piece: int) -> Array:
            rows = self.rows(piece)
            return gram(rows.piece.rows.matrix, self.columns.used, rows.places, factors(rows))

        return symmetric((yield Sum("products of errors", term, self.work)), len(self.columns.used))

    @property
    def work(self) -> float:
        return product_passes(self.columns.n_entries / self.columns.n_rows, len(self.columns.used), 1)


def _directions(fit: _Fit, factors: Callable[[_Rows], Array], total: float) -> Sums[WeakDirections]:
    """Return the directions of G(factors / total). With factors that add up to 1, an empty column has a usual size."""

    def curvatures(rows: _Rows) -> Array:
        return factors(rows) / (total or 1.0)

    def of_piece(piece: int, _: object) -> tuple[Piece, Any]:
        rows = fit.rows(piece)
        return rows.piece, [(0, rows.spread(curvatures(rows)))]

    products = yield from fit.gram(curvatures)
    return (yield from measure_weak_directions({0: products}, fit.columns, fit.columns.used, of_piece, fit.work))[0]


def _without_moving_rows(fit: _Fit, totals: _Totals, point: Array, root: Array) -> Sums[tuple[_Fit, _Totals] | None]:
    """Return the fit without the rows that one more Newton step would move, and its totals; None if there are none.

    A row's curvature times its squared move is at most the squared Newton decrement, which mostly saves a pass.
    """
    slopes = root.T @ (yield from fit.problem.gradient(point, fit.columns))[:-1] / fit.problem.objective.unit_weight
    step, decrement = yield from agreed((-root @ slopes, float(slopes @ slopes)))
    if decrement * totals.inverse_curvature < MAX_MOVE**2:
        return None
    fewer = replace(fit, steps=(*fit.steps, step))
    return None if (kept := (yield from fewer.totals())).n_rows == totals.n_rows else (fewer, kept)


def _sandwich(fit: _Fit, root: Array, directions: WeakDirections) -> Sums[Array]:
    """Return the root of the robust covariance, given that of B. Long directions are measured on the rows."""

    def squares(rows: _Rows) -> Array:
        return rows.weights ** (1 if fit.plan.weights_are_counts else 2) * rows.derivatives**2

    def along(piece: int) -> Array:
        rows = fit.rows(piece)
        return products_along(rows.piece.rows.matrix, fit.columns.used, long, rows.spread(squares(rows))).ravel()

    lengths = np.linalg.norm(directions.strong * directions.norms[:, None], axis=0)
    places, long = yield from agreed((found := np.flatnonzero(lengths > LONG_DIRECTION), root[:, found]))
    middle = root.T @ (yield from fit.gram(squares)) @ root
    if len(places):
        measured = (yield Sum("long directions", along, fit.work)).reshape(-1, len(places))
        middle[:, places] = root.T @ measured[: len(root)]
        middle[places] = middle[:, places].T
        middle[np.ix_(places, places)] = measured[len(root) :]
    if not np.isfinite(middle).all():
        return root * math.nan
    values, vectors = np.linalg.eigh(middle)
    return np.asarray(root @ (vectors * np.sqrt(np.maximum(values, 0.0))))


def _of_parameters(of_point: Covariance, columns: Columns) -> Covariance:
    """Return the covariance of all parameters. A column that is empty or constant adds to the null space."""
    size, unused = len(columns.used), np.setdiff1d(np.arange(columns.n_all), columns.used)
    to_params = replace(columns, target_shift=0.0).params(np.eye(size).ravel(), size)
    found = of_point.mapped(to_params.reshape(columns.n_all, size))
    null = np.eye(columns.n_all)[:, unused]
    null[-1] -= [columns.constants.get(column, 0.0) for column in unused.tolist()]
    found.sizes[unused] = 1.0
    return replace(found, null=np.hstack([found.null, null]))


@dataclass(eq=False, kw_only=True)
class ErrorState(WithFit):
    """The state of a run that ends with standard errors, between two iterations."""

    covariance: Covariance | None = None


def fit_with_errors(
    problem: Problem, plan: ErrorPlan, fit: Callable[[Any, Watch], Sums[Solution]], state: ErrorState, watch: Watch
) -> Sums[Solution]:
    """Continue a ``fit`` from a state. The last state has the covariance of its result."""

    def observe(newest: InterimResult) -> object:
        nonlocal state
        state = state.with_fit(newest)
        return watch.observe(state)

    solution = yield from fit(state.fit, replace(watch, observe=observe))
    if state.covariance is None:
        covariance = yield from covariance_of(problem, solution.params, plan)
        yield Reached(watch.observe(replace(state, covariance=covariance, ending=solution.ending)))
    return solution
