"""The problems that a path or a short search fits, and the scores of their solutions.

All folds read the same rows: a held-out row has the weight 0.
"""

import functools
from collections.abc import Callable
from dataclasses import replace

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.objectives import Objective, WeightedRows
from goco_mpi.linear.paths.division import Division
from goco_mpi.linear.paths.plan import PathPlan, PathScores, ScoredFit
from goco_mpi.linear.paths.scoring import held_out_scores
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.scored_model import Groups, scored_params
from goco_mpi.linear.solvers.state import Solution
from goco_mpi.pieces.sums import Sums, agreed


def chosen_problem(problem: Problem, plan: PathPlan, scores: PathScores) -> Problem:
    """Return the problem of the last fit."""
    return problem.with_objective(plan.penalised(problem.objective, *scores.chosen())).with_scales(plan.last_scales)


def with_strength(rows: Problem, plan: PathPlan, strength: float, l1_ratio: float, share: float) -> Problem:
    """Return the problem of a fit that is only scored, on rows that have a ``share`` of the whole weight."""
    rows = rows.with_objective(plan.penalised(rows.objective, strength, l1_ratio, share))
    rows.is_on_path = bool(strength)
    return rows


def fold_of(
    problem: Problem, plan: PathPlan, division: Division, fold: int
) -> tuple[Problem, Callable[..., Sums[tuple[ScoredFit, Groups | None]]]]:
    """Return the training rows of a fold, and a function that scores a fit with the objective that it has minimised.

    These rows share the features of all rows. The function passes on the nested groups of `scored_params`.
    """
    parts = functools.partial(division.parts, problem, plan, fold)

    def trained(piece: int) -> WeightedRows:
        return problem.read(piece).with_parts(parts(piece)[0])

    def held_out(piece: int) -> WeightedRows:
        rows = problem.read(piece).with_parts(parts(piece)[1], weights=plan.weights_in_scores(problem, piece))
        if plan.is_short:  # its few scores do not pay for a copy
            return rows.changed(l2_weight=0.0)
        return replace(rows, l2_weight=0.0).chosen(np.flatnonzero(rows.weights))

    def score(
        objective: Objective, solution: Solution, nested: Groups | None = None
    ) -> Sums[tuple[ScoredFit, Groups | None]]:
        params = yield from agreed(solution.params)
        model, nested = yield from scored_params(training.with_objective(objective), params, nested)
        fit = yield from _scored(scored_rows, of_all, plan, solution, model)
        return replace(fit, params=params) if plan.keeps_params else fit, nested

    of_all = None
    if plan.scorer is not None:
        of_all = np.concatenate([parts(piece)[1] for piece in range(problem.n_pieces)], dtype=np.float64)
    training, scored_rows = (problem.with_rows(functools.cache(rows)) for rows in (trained, held_out))
    return training, score


def _scored(
    held_out: Problem, parts: Array | None, plan: PathPlan, solution: Solution, model: Array
) -> Sums[ScoredFit]:
    loss, score = yield from held_out_scores(held_out, model, "loss" if plan.scorer else plan.criterion)
    if plan.scorer and parts is not None and not np.isnan(loss):
        score = plan.scorer(parts, model)
    unfinished = f"One has not converged in {plan.max_passes:g} iterations."
    doubt = unfinished if solution.ending is None else solution.ending.warning
    n_nonzero = np.count_nonzero(solution.params[: len(model) - held_out.intercept * held_out.objective.n_outputs])
    return (yield from agreed(ScoredFit(loss, score, int(n_nonzero), solution.n_passes, doubt)))
