"""Fit a path of penalties on each fold, score it on the held-out rows, and fit the best penalty to all rows.

All folds read the same rows: a held-out row has the weight 0. Each fit begins where the earlier ones lead.
`choose_penalty` is the algorithm. The functions below it follow in the order of their use.
"""

from __future__ import annotations

import functools
from dataclasses import dataclass, replace
from typing import cast

import numpy as np

from goco_mpi.core.objectives import WeightedRows
from goco_mpi.core.paths.condensed import Condensed, condensed
from goco_mpi.core.paths.plan import PathPlan, PathScores, ScoredFit
from goco_mpi.core.paths.scoring import held_out_scores
from goco_mpi.core.paths.strengths import strengths_of
from goco_mpi.core.problem import Problem
from goco_mpi.core.solvers.solver import Start, minimize
from goco_mpi.core.solvers.state import InterimResult, Solution, SolverState, Watch
from goco_mpi.core.sums import Reached, Sum, Sums, agreed
from goco_mpi.core.vectors import Array
from goco_mpi.errors import ArgumentError


@dataclass(eq=False, kw_only=True)
class PathState(InterimResult):
    """The state of the search between two iterations. It has a model only in the last fit, that to all rows.

    Attributes
    ----------
    first_params : ndarray of shape (n_params,)
    solver : SolverState
        The fit in progress.
    ends : tuple of int
        The number of the first row of each piece, and that of all rows.
    scores : PathScores or None
        None before the first sums.
    previous : ndarray or None
        The parameters of the last scored fit, if it has the same fold and ratio.
    few_rows : Condensed or None
        They stand for the training rows of this fold.
    best : ndarray or None
        Those of the best penalty so far, in the last fold.
    """

    first_params: Array
    solver: SolverState
    ends: tuple[int, ...] = ()
    scores: PathScores | None = None
    previous: Array | None = None
    few_rows: Condensed | None = None
    best: Array | None = None

    @classmethod
    def first(cls, params: Array) -> PathState:
        """Return the state before the first sum."""
        return cls(first_params=params, solver=Start(np.zeros_like(params)))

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

    def loss(self) -> float | None:
        """See `InterimResult`."""
        return self.solver.loss() if self.has_chosen else None

    @property
    def can_be_saved(self) -> bool:
        """See `InterimResult`."""
        return self.solver.can_be_saved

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
        ends, shares = yield from _measure_folds(problem, plan)
        state = replace(
            state, ends=ends, scores=PathScores(plan.l1_ratios, (yield from strengths_of(problem, plan)), shares)
        )
        yield Reached(watch.observe(state))
    scores = cast("PathScores", state.scores)

    def penalised(rows: Problem, number: int) -> Problem:
        fold, ratio, place = scores.place(number)
        penalty = scores.strengths[ratio, place], scores.l1_ratios[ratio], scores.shares[fold]
        rows = rows.with_objective(plan.penalised(problem.objective, *penalty))
        rows.is_on_path = bool(penalty[0])
        return rows

    on_folds = replace(watch, observe=observe, needs_params=False)
    for fold in range(scores.place(len(scores.fits))[0], plan.folds.n_folds):
        training, held_out = _divided(problem, plan, state.ends, fold)
        if isinstance(state.solver, Start) and not len(scores.fits) % scores.strengths.size:
            state = replace(state, few_rows=(yield from condensed(penalised(training, len(scores.fits)))))
        training = training if state.few_rows is None else state.few_rows.problem(training)

        for number in range(len(scores.fits), (fold + 1) * scores.strengths.size):
            fitted = penalised(training, number)
            solution = yield from minimize(fitted, state.solver, plan.tolerance, plan.max_passes, on_folds)
            scores = replace(scores, fits=(*scores.fits, (yield from _scored(held_out, plan, solution))))
            if scores.place(number) == (plan.folds.n_folds - 1, *scores.best()):
                state = replace(state, best=solution.params)
            if scores.place(number + 1)[2]:
                guess = yield from agreed(_extrapolated(scores, solution.params, state.previous))
                solver = yield from state.solver.with_penalty(penalised(training, number + 1), guess)
                state = replace(state, solver=solver or Start(guess), scores=scores, previous=solution.params)
            else:
                first = state.best if scores.is_complete and state.best is not None else np.zeros_like(solution.params)
                state = replace(state, solver=Start(first), scores=scores, previous=None)
            yield Reached(watch.observe(state))
        del training, held_out, fitted

    state = replace(state, few_rows=None, best=None)
    if not np.isfinite(scores.table("score").sum(axis=0)).any():
        raise ArgumentError(NO_SCORE)
    whole = problem.with_objective(plan.penalised(problem.objective, *scores.chosen()))
    return (yield from minimize(whole, state.solver, tolerance, max_passes, replace(watch, observe=observe))), scores


NO_SCORE = (
    "No penalty has a finite score on all folds: the held-out rows of one have extreme values, or only one target. Use "
    "fewer folds, or leave out these rows."
)


def _measure_folds(problem: Problem, plan: PathPlan) -> Sums[tuple[tuple[int, ...], Array]]:
    """Return the ends of the pieces, and the part of the whole weight on which each fold is trained."""
    n_pieces, folds = problem.n_pieces, plan.folds
    sizes = yield Sum("rows", lambda piece: (np.arange(n_pieces) == piece) * float(problem.read(piece).n_rows), 0.01)
    ends = (0, *np.cumsum(np.rint(sizes).astype(np.int64)).tolist())

    def term(piece: int) -> Array:
        weights, rows = problem.read(piece).weights, range(ends[piece], ends[piece + 1])
        own = [weights @ counts for fold in range(folds.n_folds) for counts in folds.counts(fold, rows)]
        return np.array([*own, weights.sum()])

    total = yield from agreed((yield Sum("folds", term, 0.1 * folds.n_folds)))
    if not total[-1] > 0.0:
        raise ArgumentError("sample_weight must have a value above 0. Got only zeros.")
    if not (total > 0.0).all():
        raise ArgumentError(
            f"Each of {folds.n_folds} folds needs rows to train on and rows to score, with weights above 0. Got "
            f"n_samples = {ends[-1]}. Use fewer folds, or more rows."
        )
    return ends, total[:-1:2] / total[-1]


def _divided(problem: Problem, plan: PathPlan, ends: tuple[int, ...], fold: int) -> tuple[Problem, Problem]:
    """Return the training rows of a fold, which share the features of all rows, and a copy of its held-out rows."""

    def counts(piece: int) -> tuple[Array, Array]:
        return plan.folds.counts(fold, range(ends[piece], ends[piece + 1]))

    def trained(piece: int) -> WeightedRows:
        rows = problem.read(piece)
        return rows.changed(weights=rows.weights * counts(piece)[0])

    def held_out(piece: int) -> WeightedRows:
        rows = problem.read(piece)
        weights = (rows.weights if plan.scored_weights is None else plan.scored_weights(piece)) * counts(piece)[1]
        return replace(rows, weights=weights, l2_weight=0.0).chosen(np.flatnonzero(weights))

    return problem.with_rows(functools.cache(trained)), problem.with_rows(functools.cache(held_out))


def _scored(held_out: Problem, plan: PathPlan, solution: Solution) -> Sums[ScoredFit]:
    params = yield from agreed(solution.params)
    loss, score = yield from held_out_scores(held_out, params, plan.criterion)
    unfinished = f"One has not converged in {plan.max_passes:g} iterations."
    doubt = unfinished if solution.ending is None else solution.ending.warning
    n_nonzero = np.count_nonzero(params[: len(params) - held_out.intercept * held_out.objective.n_outputs])
    fit = yield from agreed(ScoredFit(loss, score, int(n_nonzero), solution.n_passes, doubt))
    return replace(fit, params=params) if plan.keeps_params else fit


def _extrapolated(scores: PathScores, params: Array, previous: Array | None) -> Array:
    """Return the first parameters of the next fit, on the line through the last two. A zero of an L1 path stays."""
    _, ratio, place = scores.place(len(scores.fits))
    if previous is None or not scores.strengths[ratio, place] > 0.0:
        return params
    before, last, following = np.log(scores.strengths[ratio, place - 2 : place + 1])
    guess: Array = params + min((last - following) / max(before - last, 1e-9), 1.0) * (params - previous)
    return np.where(guess * params > 0.0, guess, 0.0) if scores.l1_ratios[ratio] else guess
