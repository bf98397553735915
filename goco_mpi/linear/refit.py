"""Fit the training rows, score that model on the test rows, and go on to fit all rows.

The pieces have both kinds of rows, so that a standby holder takes over test rows like any others. In the first fit, and
in the choice of its penalty, a test row has the weight 0.

`score_and_refit` is the algorithm. The functions below it follow in the order of their use.
"""

import copy
import functools
from dataclasses import dataclass, replace
from typing import Any, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.model_scores import ModelScores, scores_of
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.paths import short_search
from goco_mpi.linear.paths.count_tables import Verdict, has_counts
from goco_mpi.linear.paths.division import TRACE, class_weights, classes_of
from goco_mpi.linear.paths.fold_fits import chosen_problem
from goco_mpi.linear.paths.folds import SpreadFolds
from goco_mpi.linear.paths.plan import ROUGH, PathPlan, PathScores
from goco_mpi.linear.paths.search import PathState
from goco_mpi.linear.precision import MANY_ROWS
from goco_mpi.linear.problem import MAX_WHOLE, Problem, measure_columns
from goco_mpi.linear.scored_model import scored_params
from goco_mpi.linear.solvers.solver import minimize
from goco_mpi.linear.solvers.start import Start
from goco_mpi.linear.solvers.state import InterimResult, Solution, SolverState, Watch, WithFit
from goco_mpi.pieces.sums import Reached, Sum, Sums, agreed

FEW_HELD_OUT = 1 / 8
"""Part of the training rows that the best fit of a search may lack if it is scored as it is."""
SCORED_TOLERANCE = 3e-3
"""The tolerance of a fit to many wide rows that is only scored. Its test loss then has about four digits."""


@dataclass(frozen=True)
class RefitPlan:
    """The settings of a run that scores and refits.

    Attributes
    ----------
    test_fraction : float
    seed : int
    weights_are_counts : bool or None
        None: it is found from the rows.
    is_per_weight : bool
        Whether the penalty stands beside the mean loss, as in `PathPlan`.
    """

    test_fraction: float
    seed: int
    weights_are_counts: bool | None
    is_per_weight: bool


@dataclass(frozen=True, eq=False)
class HeldOutTest:
    """The facts about all rows from which each piece finds its training part and its test part.

    Attributes
    ----------
    ends : tuple of int
        The number of the first row of each piece, and that of all rows.
    counts : Verdict
        With 'yes', the observations that a weight counts are drawn one by one. A test of whole rows would train on one
        outcome of a cell, and score another.
    fraction, seed
        For that draw.
    share : float
        The part of the whole weight that is trained on.
    traces : ndarray of shape (n_classes,) or None
        Above 0 for a class that only test rows have: the part of each row that is trained on. See `TRACE`.
    """

    ends: tuple[int, ...]
    counts: Verdict
    fraction: float
    seed: int
    share: float = 1.0
    traces: Array | None = None

    def trained(self, problem: Problem, piece: int) -> NDArray[Any]:
        """Return the part of each row of a piece that is not in the test."""
        rows = problem.read(piece)
        if self.counts != "yes":
            return ~cast("NDArray[np.bool_]", rows.is_test)
        numbers, counts = range(*self.ends[piece : piece + 2]), rows.weights / problem.objective.unit_weight
        return SpreadFolds(1, self.fraction, self.seed + 1).of_counts(0, numbers, counts)[0]  # folds have the seed

    def training(self, problem: Problem, is_per_weight: bool) -> Problem:
        """Return the problem of the training rows, whose weights add up to 1 if the penalty stands beside the mean."""
        total = self.share if is_per_weight else 1.0

        def trained(piece: int) -> WeightedRows:
            rows, parts = problem.read(piece), self.trained(problem, piece)
            parts = parts if self.traces is None else parts + self.traces[classes_of(rows)]
            return rows.with_parts(parts, total)

        objective = copy.copy(problem.objective)
        objective.unit_weight /= total
        return problem.with_objective(objective).with_rows(functools.cache(trained))

    def scales(self, problem: Problem) -> Array | None:
        """Return the factors on the parameters in the penalty of the scored fit."""
        if problem.preparation is None or (own := problem.preparation.scored_scales) is None:
            return None
        objective = problem.objective
        return objective.per_parameter(np.pad(own, (0, objective.n_features - len(own)), constant_values=1.0))

    def scores(self, problem: Problem, params: Array) -> Sums[ModelScores]:
        """Return the scores of a model on the test rows."""

        def tested(piece: int) -> WeightedRows:
            rows, parts = problem.read(piece), self.trained(problem, piece)
            if parts.dtype == np.bool_:
                return rows.with_parts(~parts)
            return rows.changed(weights=vectors.mapped(lambda own, part: own - own * part, rows.weights, parts))

        return scores_of(problem.objective, functools.cache(tested), params)


class Tested(NamedTuple):
    """The test rows, the scores on them, and F of the scored model on the training rows, as far as they are known."""

    held_out: HeldOutTest | None = None
    scores: ModelScores | None = None
    training_loss: float | None = None


@dataclass(eq=False, kw_only=True)
class RefitState(WithFit):
    """The state of a run that scores and refits, between two iterations.

    Attributes
    ----------
    fit : SolverState or PathState
        The fit to the training rows, with its choice of a penalty; after the ``test``, that to all rows.
    held_out : HeldOutTest or None
        None before the first sums.
    test : ModelScores or None
    training_loss : float or None
        F of the scored model, on the training rows. None if it is the best fit of a search.
    chosen : PathScores or None
        After the test: the scores by which its penalty was chosen.
    scored_params : ndarray or None
        Those of the scored model, if the last fit does not begin at them.
    is_rough : bool
        Whether a fit with a fixed penalty ends at `SCORED_TOLERANCE` before the test.
    """

    held_out: HeldOutTest | None = None
    test: ModelScores | None = None
    training_loss: float | None = None
    chosen: PathScores | None = None
    scored_params: Array | None = None
    is_rough: bool = False

    @property
    def scores(self) -> PathScores | None:
        """See `PathState`."""
        return self.fit.scores if isinstance(self.fit, PathState) else self.chosen

    def with_fit(self, fit: InterimResult) -> RefitState:
        """Return the state after an iteration of the fit in progress."""
        ending = None if self.test is None else fit.ending
        return replace(super().with_fit(fit), ending=ending, scored_params=None if ending else self.scored_params)

    def params(self) -> Array:
        """See `InterimResult`."""
        return self.fit.params() if self.scored_params is None else self.scored_params

    def portable(self) -> dict[str, Any]:
        """See `InterimResult`. The test cannot be repeated, as the last fit has seen its rows."""
        if self.test is None:
            return self.fit.portable()
        test = {
            "scores": vars(self.test),
            "training_loss": self.training_loss,
            "scored_params": self.scored_params,
            "weights_are_counts": cast("HeldOutTest", self.held_out).counts,
        }
        return self.fit.portable() | {"test": test, "path": None if self.chosen is None else self.chosen.portable()}

    def continued(self, portable: dict[str, Any]) -> RefitState:
        """See `InterimResult`."""
        if (test := portable.get("test")) is None:
            return super().continued(portable)
        return RefitState(
            fit=Start(portable["params"], n_passes=portable["n_passes"]),
            held_out=HeldOutTest((), test["weights_are_counts"], 0.0, 0),  # the last fit divides no rows
            test=ModelScores(**test["scores"]),
            training_loss=test["training_loss"],
            chosen=PathScores.of_portable(portable["path"]),
            scored_params=test["scored_params"],
        )

    def loss(self) -> float | None:
        """See `InterimResult`. Only the last fit knows the loss of all rows."""
        return None if self.test is None or self.scored_params is not None else self.fit.loss()


def score_and_refit(
    problem: Problem, refit: RefitPlan, plan: PathPlan | None, tolerance: float, state: RefitState, watch: Watch
) -> Sums[Solution]:
    """Continue from a state, and return the fit to all rows. A ``plan`` chooses the penalty on the training rows.

    Raises
    ------
    ArgumentError
        If no model can be fitted to the data.
    """

    def observe(fit: InterimResult) -> object:
        nonlocal state
        state = state.with_fit(fit)
        return watch.observe(state)

    if state.held_out is None:
        state = yield from with_test_rows(problem, refit, plan, state)
        yield Reached(watch.observe(state))
    held_out, of_fit = cast("HeldOutTest", state.held_out), replace(watch, observe=observe)

    if state.test is None:
        training = held_out.training(problem, refit.is_per_weight)
        of_score = max(tolerance, SCORED_TOLERANCE) if state.is_rough else tolerance
        solution, chosen = yield from _fit_training_rows(training, plan, held_out, state.fit, of_score, of_fit)
        loss, weight = state.fit.loss(), 1.0 if refit.is_per_weight else held_out.share
        params, training_loss = yield from agreed((solution.params, None if loss is None else loss / weight))
        model, _ = yield from scored_params(_penalised(training, plan, chosen), params)
        test = yield from held_out.scores(problem, model)
        state = replace(state, test=test, training_loss=training_loss, chosen=chosen)
        state = yield from _with_last_fit(_penalised(problem, plan, chosen), state, params)
        yield Reached(watch.observe(state))

    whole = _penalised(problem, plan, state.chosen)
    return (yield from minimize(whole, cast("SolverState", state.fit), tolerance, watch=of_fit))


def with_test_rows(problem: Problem, refit: RefitPlan, plan: PathPlan | None, state: RefitState) -> Sums[RefitState]:
    """Return the state with its test rows. A short search gets the columns of all rows, which all fits then share."""
    objective, fit = problem.objective, state.fit
    n_classes = 1 if objective.is_regression else max(objective.n_outputs, 2)
    penalised = problem if plan is None else problem.with_objective(plan.penalised(objective, 1.0, 0.0))

    def sizes(piece: int) -> Array:
        return np.bincount([piece + 1], [problem.read(piece).n_rows], problem.n_pieces + 1).astype(np.float64)

    def weights(piece: int) -> Array:
        rows = problem.read(piece)
        trained = rows.with_parts(held_out.trained(problem, piece))
        return np.concatenate([class_weights(problem, own, n_classes) for own in (trained, rows)])

    counts: Verdict = "yes" if refit.weights_are_counts else "no"
    if refit.weights_are_counts is None:
        counts = yield from has_counts(penalised, lambda piece: problem.read(piece).weights)
    ends = (yield Sum("rows", sizes, 0.01)).round().astype(np.int64).cumsum()
    held_out = HeldOutTest(tuple(ends.tolist()), counts, refit.test_fraction, refit.seed)

    trained, whole = yield from agreed((yield Sum("training weight", weights, 0.1)).reshape(2, n_classes))
    traces = np.where((trained == 0.0) & (whole > 0.0), TRACE * np.minimum(objective.unit_weight / whole, 1.0), 0.0)
    share = float((trained + traces * whole).sum())
    if isinstance(fit, PathState) and plan is not None and plan.is_short:
        fit = replace(fit, columns=(yield from measure_columns(penalised)))
    held_out = replace(held_out, share=share, traces=traces if traces.any() else None)
    return replace(state, fit=fit, held_out=held_out, is_rough=_may_be_rough(problem, fit, int(ends[-1])))


def _may_be_rough(problem: Problem, fit: InterimResult, n_rows: int) -> bool:
    """Return whether the last digits of the first fit take many rounds, and do not show in its score.

    A warm start may know the test rows, which a rough fit would not forget. With a log link, rare categories
    settle last, and can change the test loss by several percent.
    """
    if problem.objective.has_log_link:
        return False
    penalty, is_large = problem.objective.penalty, n_rows >= MANY_ROWS and problem.objective.n_features > MAX_WHOLE
    is_cold = isinstance(fit, Start) and not fit.first_params.any()
    return bool(is_large and is_cold and penalty.is_smooth and penalty.l2.any())


def _fit_training_rows(
    training: Problem, plan: PathPlan | None, held_out: HeldOutTest, fit: Any, tolerance: float, watch: Watch
) -> Sums[tuple[Solution, PathScores | None]]:
    """Return the model that is scored, and the scores of its penalty if that is chosen.

    After a search on many rows that model is as rough as the fits of the search, or even the best of them.
    """
    if plan is None:
        return (yield from minimize(training.with_scales(held_out.scales(training)), fit, tolerance, watch=watch)), None
    plan = replace(plan, weights_are_counts=held_out.counts == "yes", last_scales=held_out.scales(training))
    adapted, max_passes = plan.for_rows(held_out.ends[-1]), np.inf
    if adapted.tolerance != plan.tolerance and not fit.first_params.any():  # a warm start may know the test rows
        tolerance = max(tolerance, min(adapted.tolerance, ROUGH))
        max_passes = -1 if cast("SpreadFolds", adapted.folds).held_out <= FEW_HELD_OUT else np.inf
    watch = replace(watch, needs_matrix=plan.is_short)
    return (yield from short_search.algorithm_of(plan)(training, plan, fit, tolerance, max_passes, watch))


def _penalised(problem: Problem, plan: PathPlan | None, chosen: PathScores | None) -> Problem:
    return problem if plan is None or chosen is None else chosen_problem(problem, plan, chosen)


def _with_last_fit(whole: Problem, state: RefitState, params: Array) -> Sums[RefitState]:
    """Return the first state of the fit to all rows.

    The fit starts at the scored model, except in two cases, in which it starts at a constant. A model without a
    penalty may have infinite coefficients, and a model with a log link may have extreme outputs on test rows.
    """
    fit, penalty, test = state.fit, whole.objective.penalty, cast("ModelScores", state.test)
    has_penalty = penalty.l2.any() or (penalty.l1 is not None and penalty.l1.any())
    if not has_penalty or (yield from short_search.is_unsafe_start(whole, test.loss, test.constant_loss)):
        state, params = replace(state, scored_params=params), np.zeros_like(params)
    if isinstance(fit, PathState) and fit.columns is not None:
        return replace(state, fit=(yield from short_search.next_solver(whole, fit.columns, params, fit.solver)))
    return replace(state, fit=Start(params))
