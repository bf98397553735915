"""Find the test scores of a run for its record, and say to which model they belong."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, NamedTuple, cast

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.local_objective import RowObjective
from goco_mpi.linear.model_scores import ModelScores, scores_of
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.refit import HeldOutTest, RefitState
from goco_mpi.mpi.run.setup import Run
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.sums import Computation, Sums, computed_alone
from goco_mpi.protocol.standby.sum_rounds import SumRounds
from goco_mpi.record.outcome import ALL_ROWS, SEARCH_ROWS, TRAINING_ROWS, Outcome


class Tested(NamedTuple):
    """The part of a `RefitState` that the record needs."""

    held_out: HeldOutTest | None
    scores: ModelScores | None
    training_loss: float | None


def tested(run: Run) -> Tested:
    """Return how far this rank of a run that refits has come with the test."""
    state: Any = cast("SumRounds", run.rank).computation.solver
    refit: RefitState = state if isinstance(state, RefitState) else state.fit
    return Tested(refit.held_out, refit.test, refit.training_loss)


def with_refit(outcome: Outcome, run: Run, found: Tested, of_saved: ModelScores | None = None) -> Outcome:
    """Return the outcome of a run that refits. If it stopped before its test, it may have the scores ``of_saved``."""
    held_out, test, training_loss = found
    scores = test or of_saved or ModelScores()
    is_searching = outcome.path is not None and outcome.path["chosen"] is None
    scored = SEARCH_ROWS if (is_searching if test is None else training_loss is None) else TRAINING_ROWS
    refit = {
        "saved_model": scored if test is None else ALL_ROWS,
        "scored_model": scored,
        "test_rows": scores.n_rows,
        "test_score": scores.score,
        "weights_are_counts": "no" if held_out is None else held_out.counts,
    }
    is_judged = training_loss is not None and run.problem.layout.config.chosen_penalty is None
    overfits = scores.overfitting(cast("float", training_loss)) if is_judged else None
    history = [*outcome.history[:-1], {**outcome.history[-1], "test_score": scores.score}]
    outcome = replace(outcome, test_log_loss=scores.log_loss(cast("RowObjective", run.problem.local).objective))
    return replace(outcome, history=history, refit=refit, test_baseline=scores.baseline, overfitting=overfits)


def scores_before_refit(session: Session, run: Run, held_out: HeldOutTest, ranks: Sequence[int]) -> ModelScores:
    """Return the scores of a run that stopped before it scored. The ``ranks`` have all pieces. Collective."""
    problem, holders = cast("Problem", run.rank.context.terms), run.problem.layout.piece_holders.holders
    own = [k for k in range(problem.n_pieces) if next(one for one in holders(k) if one in ranks) == session.rank]
    return _summed(session, lambda: held_out.scores(problem, run.rank.result), own)


def scores_without_refit(session: Session, local: RowObjective, params: Array) -> ModelScores:
    """Return the test scores of parameters that are the same on all ranks. Collective."""
    final = params if local.preparation is None else local.preparation.final_params(params, local.objective.n_outputs)
    test: Any = local.test
    return _summed(session, lambda: scores_of(local.objective, lambda _: test, final), [] if test is None else [0])


def _summed(session: Session, algorithm: Callable[[], Sums[ModelScores]], own: Sequence[int]) -> ModelScores:
    def total(term: Callable[[int], Any]) -> Array:
        return np.asarray(sum(session.comm.allgather(sum(map(term, own)))))  # a rank without pieces has a plain 0

    return computed_alone(Computation("scores", algorithm), total)
