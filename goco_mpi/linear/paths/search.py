"""Fit a path of penalties on each fold, score it on the held-out rows, and fit the best penalty to all rows.

Each fit begins where the earlier ones lead. If the best penalty may lie outside the path, probes look for it, and the
path may begin again with another range.

`choose_penalty` is the algorithm. The functions below it follow in the order of their use.
"""

from dataclasses import dataclass, replace
from typing import Any, cast

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.linear.paths import range_check
from goco_mpi.linear.paths.condensed import Condensed, condensed
from goco_mpi.linear.paths.division import Division, divide, treatment_of_weights
from goco_mpi.linear.paths.fold_fits import chosen_problem, fold_of, with_strength
from goco_mpi.linear.paths.plan import PathPlan, PathScores
from goco_mpi.linear.paths.strengths import strengths_of
from goco_mpi.linear.problem import Columns, Problem
from goco_mpi.linear.scored_model import Groups
from goco_mpi.linear.solvers.solver import minimize
from goco_mpi.linear.solvers.start import Start
from goco_mpi.linear.solvers.state import InterimResult, Solution, SolverState, Watch
from goco_mpi.pieces.sums import Reached, Sums, agreed

PROBE_PASSES = 20
"""Gradients for a probe. A clear gain shows before the fit has converged."""


@dataclass(eq=False, kw_only=True)
class PathState(InterimResult):
    """The state of the search between two iterations. It has a model only in the last fit, that to all rows.

    Attributes
    ----------
    first_params : ndarray of shape (n_params,)
    solver : SolverState
        The fit in progress.
    division : Division or None
    scores : PathScores or None
        None before the first sums.
    previous : ndarray or None
        The parameters of the last scored fit, if it has the same fold and ratio.
    few_rows : Condensed or None
        They stand for the training rows of this fold.
    nested : ndarray or None
        The groups of the nested columns in these rows, after the first fit that needed them.
    best : ndarray or None
        Those of the best penalty so far, in the last fold.
    columns : Columns or None
        Those of all rows, which the fits of a short search share.
    """

    first_params: Array
    solver: SolverState
    division: Division | None = None
    scores: PathScores | None = None
    previous: Array | None = None
    few_rows: Condensed | None = None
    best: Array | None = None
    columns: Columns | None = None
    nested: Groups | None = None

    @classmethod
    def first(cls, params: Array) -> PathState:
        """Return the state before the first sum."""
        return cls(first_params=params, solver=Start(np.zeros(params.shape)))

    @property
    def has_chosen(self) -> bool:
        """Whether the fit in progress is the last one."""
        return self.scores is not None and self.scores.is_complete

    def with_solver(self, solver: SolverState) -> PathState:
        """Return the state after an iteration of the fit in progress."""
        n_passes = self.n_passes - self.solver.n_passes + solver.n_passes
        return replace(self, solver=solver, n_passes=n_passes, ending=solver.ending if self.has_chosen else None)

    def params(self) -> Array:
        """See `InterimResult`."""
        return self.solver.params() if self.has_chosen else self.first_params

    def portable(self) -> dict[str, Any]:
        """See `InterimResult`. The scores only count once the penalty is chosen."""
        path = cast("PathScores", self.scores).portable() if self.has_chosen else None
        return self.solver.portable() | {"path": path}

    def continued(self, portable: dict[str, Any]) -> PathState:
        """Return the state of the last fit. A search that has not chosen begins again."""
        scores = PathScores.of_portable(portable["path"])
        if scores is None or not scores.is_complete:
            return self
        solver = self.solver.continued(portable)
        n_passes = solver.n_passes + sum(fit.n_passes for fit in scores.fits)
        return replace(self, first_params=solver.params(), solver=solver, scores=scores, n_passes=n_passes)

    def loss(self) -> float | None:
        """See `InterimResult`."""
        return self.solver.loss() if self.has_chosen else None

    @property
    def can_be_saved(self) -> bool:
        """See `InterimResult`."""
        return self.solver.can_be_saved

    @property
    def has_params(self) -> bool:
        """See `InterimResult`."""
        return self.solver.has_params

    def with_params(self) -> Sums[PathState]:
        """See `InterimResult`."""
        return self.with_solver((yield from self.solver.with_params()))

    def for_restart(self) -> PathState:
        """See `InterimResult`."""
        solver = self.solver.for_restart()
        return self if solver is self.solver else replace(self, solver=solver)


def choose_penalty(
    problem: Problem, plan: PathPlan, state: PathState, tolerance: float, max_passes: float, watch: Watch
) -> Sums[tuple[Solution, PathScores]]:
    """Continue from a state. Return the fit with the best penalty, as `minimize` does, and the scores of all.

    Raises
    ------
    ArgumentError
        If no model can be fitted to the data, or a fold has no rows.
    """

    def observe(solver: InterimResult) -> object:
        nonlocal state
        assert isinstance(solver, SolverState)
        state = state.with_solver(solver)
        return watch.observe(state)

    if state.scores is None:
        state = yield from _begun(problem, plan, state)
        yield Reached(watch.observe(state))
    scores, division = cast("PathScores", state.scores), cast("Division", state.division)
    on_folds, zeros = replace(watch, observe=observe), np.zeros_like(state.first_params)

    def penalised(rows: Problem, number: int) -> Problem:
        fold, ratio, place = scores.place(number)
        return with_strength(rows, plan, scores.strengths[ratio, place], scores.l1_ratios[ratio], scores.shares[fold])

    def begin_again() -> Sums[None]:
        """Take the scores into the state. The next fit is the first on its rows."""
        nonlocal state, scores
        if scores.is_scored and not scores.is_settled and not scores.probes:
            scores = yield from agreed(range_check.settled_or_moved(scores, plan))
        first = state.best if scores.is_complete and state.best is not None else zeros
        state = replace(state, solver=Start(first), scores=scores, previous=None)
        yield Reached(watch.observe(state))

    def next_strength(training: Problem, params: Array) -> Sums[SolverState]:
        """Return the first state of a fit that follows one with these parameters."""
        fitted = penalised(training, len(scores.fits))
        guess = yield from agreed(_extrapolated(scores, params, state.previous))
        return (yield from state.solver.with_penalty(fitted, guess)) or Start(guess)

    def score_fold(fold: int) -> Sums[None]:
        nonlocal state, scores
        training, score = fold_of(problem, plan, division, fold)
        if isinstance(state.solver, Start) and not len(scores.fits) % scores.strengths.size:
            few_rows = yield from condensed(penalised(training, len(scores.fits)))
            state = replace(state, few_rows=few_rows, nested=None)
        training = training if state.few_rows is None else state.few_rows.problem(training)

        while True:
            number = len(scores.fits)
            fitted = penalised(training, number)
            solution = yield from minimize(fitted, state.solver, plan.tolerance, plan.max_passes, on_folds)
            scored, nested = yield from score(fitted.objective, solution, state.nested)
            scores, state = replace(scores, fits=(*scores.fits, scored)), replace(state, nested=nested)
            if fold == plan.folds.n_folds - 1 and scores.place(number)[1:] == scores.best():
                state = replace(state, best=solution.params)
            if scores.is_scored:
                scores = yield from agreed(range_check.with_probes(scores, plan))
            if not scores.place(number + 1)[2]:
                yield from begin_again()
                return
            solver = yield from next_strength(training, solution.params)
            state = replace(state, solver=solver, scores=scores, previous=solution.params)
            yield Reached(watch.observe(state))

    def probe_fold(fold: int) -> Sums[None]:
        nonlocal scores
        training, score = fold_of(problem, replace(plan, criterion="loss", scorer=None), division, fold)
        fitted = with_strength(training, plan, scores.probes[0], scores.chosen()[1], scores.shares[fold])
        solution = yield from minimize(fitted, state.solver, plan.tolerance, PROBE_PASSES, on_folds)
        scored, _ = yield from score(fitted.objective, solution)
        scores = yield from agreed(range_check.after_probe(scores, scored.loss))
        yield from begin_again()

    while not scores.is_complete:
        yield from probe_fold(len(scores.probed)) if scores.probes else score_fold(scores.place(len(scores.fits))[0])

    state = replace(state, few_rows=None, nested=None, best=None)
    if not (scores.has_numbers("loss").any() and np.isfinite(scores.total("score")).any()):
        raise ArgumentError(NO_SCORE)
    whole = chosen_problem(problem, plan, scores)
    return (yield from minimize(whole, state.solver, tolerance, max_passes, on_folds)), scores


NO_SCORE = (
    "No penalty has a finite score on all folds: the held-out rows of one have extreme values. Leave out these rows."
)


def _begun(problem: Problem, plan: PathPlan, state: PathState) -> Sums[PathState]:
    """Return the state with the folds and the strengths."""
    with_penalty = problem.with_objective(plan.penalised(problem.objective, 1.0, 0.0))
    if plan.known is not None:
        _, notices = yield from treatment_of_weights(with_penalty, plan)
        return replace(state, scores=replace(plan.known, notices=notices))
    division, shares = yield from divide(with_penalty, plan)
    strengths, landmarks = yield from strengths_of(problem, plan)
    scores = PathScores(plan.l1_ratios, strengths, shares, (), division.notices, landmarks, landmarks is None)
    return replace(state, division=division, scores=scores)


def _extrapolated(scores: PathScores, params: Array, previous: Array | None) -> Array:
    """Return the first parameters of the next fit, on the line through the last two. A zero of an L1 path stays."""
    _, ratio, place = scores.place(len(scores.fits))
    if previous is None or not scores.strengths[ratio, place] > 0.0:
        return params
    before, last, following = np.log(scores.strengths[ratio, place - 2 : place + 1])
    guess: Array = params + min((last - following) / max(before - last, 1e-9), 1.0) * (params - previous)
    return np.where(guess * params > 0.0, guess, 0.0) if scores.l1_ratios[ratio] else guess
