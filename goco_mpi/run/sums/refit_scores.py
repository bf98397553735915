"""Find the test scores of a run that refits, and say to which model they belong."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, cast

from goco_mpi.core.local_objective import RowObjective
from goco_mpi.exact_sums.rules.sum_rounds import SumRounds
from goco_mpi.linear.model_scores import ModelScores
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.refit import HeldOutTest, RefitState, Tested
from goco_mpi.record.outcome import ALL_ROWS, SEARCH_ROWS, TRAINING_ROWS, Outcome
from goco_mpi.run.engine import Engine
from goco_mpi.run.evaluate import summed


def tested(rank: SumRounds) -> Tested:
    """Return how far this rank of a run that refits has come with the test."""
    state: Any = rank.computation.solver
    refit: RefitState = state if isinstance(state, RefitState) else state.fit
    return Tested(refit.held_out, refit.test, refit.training_loss)


def with_refit(outcome: Outcome, run: Engine, found: Tested, of_saved: ModelScores | None = None) -> Outcome:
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
    is_judged = training_loss is not None and run.config.chosen_penalty is None
    overfits = scores.overfitting(cast("float", training_loss)) if is_judged else None
    history = [*outcome.history[:-1], {**outcome.history[-1], "test_score": scores.score}]
    outcome = replace(outcome, test_log_loss=scores.log_loss(cast("RowObjective", run.problem.local).objective))
    return replace(outcome, history=history, refit=refit, test_baseline=scores.baseline, overfitting=overfits)


def scores_before_refit(run: Engine, held_out: HeldOutTest, own: Sequence[int]) -> ModelScores:
    """Return the scores of a run that stopped before it scored. This rank adds its ``own`` pieces. Collective."""
    problem = cast("Problem", run.rank.context.terms)
    saved = cast("RowObjective", run.problem.local).saved_params(run.rank.result)
    return summed(run.session, lambda: held_out.scores(problem, saved), own)
