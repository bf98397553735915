"""The problems that a path or a short search fits, and the scores of their solutions.

All folds read the same rows: a held-out row has the weight 0.
"""

import functools
import math
from collections.abc import Callable
from dataclasses import replace

import numpy as np

from goco_mpi.compute import vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.model_scores import scores_of
from goco_mpi.linear.objectives import Objective, WeightedRows
from goco_mpi.linear.paths.division import Division
from goco_mpi.linear.paths.plan import PathPlan, PathScores, ScoredFit
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.ranking import Points, Ranking
from goco_mpi.linear.scored_model import Groups, scored_params
from goco_mpi.linear.solvers.state import Solution
from goco_mpi.pieces.sums import Sum, Sums, agreed

CRITERIA = ("loss", "accuracy", "r2", "auc")
"""Minus the mean loss; for classes the accuracy; for least squares R2; for two classes the AUC."""
N_EDGES = 1 << 15
"""Outputs that divide the others into bins for the AUC. Each piece gives other quantiles of its own."""
DIGITS = 12
"""Digits of an output that count, so that equal rows are ties. BLAS rounds a row according to its place."""
WORK = 0.2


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


# --- the criteria: the accuracy and R2 are those of a test; the loss alone takes one sum less ---


def held_out_scores(held_out: Problem, params: Array, criterion: str) -> Sums[tuple[float, float]]:
    """Return the mean loss of the rows, and one of the `CRITERIA`. NaN stands for one that is not defined."""
    objective = held_out.objective
    if criterion in ("accuracy", "r2"):
        found = yield from scores_of(objective, held_out.read, params)
        return found.loss, math.nan if found.score is None else found.score

    def term(piece: int) -> Array:
        rows = held_out.read(piece)
        return np.array([vectors.total(np.sum, rows.weights), objective.loss(params, rows)])

    weight, total = yield Sum("held-out loss", term, WORK)
    loss = yield from agreed(float(total / weight))
    return loss, -loss if criterion == "loss" else (yield from _auc(held_out, params))


def _auc(held_out: Problem, params: Array) -> Sums[float]:
    """Return the AUC from a histogram of each class. Each edge has its own bin, and so have the outputs between two."""
    n_per_piece = max(N_EDGES // held_out.n_pieces, 1)

    def outputs(rows: WeightedRows) -> Array:
        fractions, exponents = np.frexp(rows.add_offsets(rows.matrix.times(params[rows.matrix.columns, None]))[:, 0])
        return np.asarray(np.ldexp(fractions.round(DIGITS), exponents))

    def sample(piece: int) -> Array:
        own, table = np.unique(outputs(held_out.read(piece))), np.zeros((held_out.n_pieces, n_per_piece))
        if len(own):
            table[piece] = own[(np.arange(piece, table.size, held_out.n_pieces) * len(own)) // table.size]
        return table.ravel()

    def histograms(piece: int) -> Array:
        own = outputs(rows := held_out.read(piece))
        bins = np.searchsorted(edges, own) + np.searchsorted(edges, own, side="right")
        return np.bincount(bins + n_bins * (rows.targets > 0.0), rows.weights, 2 * n_bins).astype(np.float64)

    edges = yield from agreed(np.unique((yield Sum("held-out outputs", sample, WORK))))
    n_bins = 2 * len(edges) + 1
    weights = (yield Sum("held-out ranks", histograms, WORK)).reshape(2, n_bins)
    if not weights.any(axis=1).all():
        return math.nan
    classes, bins = np.nonzero(weights)
    return Ranking(Points(classes, bins.astype(np.float64), weights[classes, bins]), np.zeros(2)).auc_of_two()
