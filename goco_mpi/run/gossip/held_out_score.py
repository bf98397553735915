"""Give a test score to gossip, or to a baseline, that has fitted all rows."""

from dataclasses import replace

from goco_mpi.config.solver_plans import refit_plan
from goco_mpi.linear.objectives import Objective
from goco_mpi.linear.refit import Tested
from goco_mpi.linear.remaining_error import Assessment, is_near
from goco_mpi.linear.score_beside import tested_beside
from goco_mpi.record.outcome import ALL_ROWS, TRAINING_ROWS, Outcome
from goco_mpi.run.engine import Engine
from goco_mpi.run.finish import Evaluation


def tested(run: Engine, evaluation: Evaluation, found: Assessment | None) -> Tested:
    """Return the scores of an exact fit to the training rows, unless gossip is far from its optimum. Collective."""
    plan = refit_plan(run.config)
    is_close = False
    if found is not None and found.error is not None and found.allowed is not None:
        ended = evaluation.ended()
        reference = None if ended.is_warm else min(ended.first_loss, found.constant)
        is_close = found.error <= found.allowed or is_near(found.error, ended.loss, reference)
    # This is also a meeting: a rank that is still in the sums for the error would take the next messages for theirs.
    if plan is None or not all(run.session.comm.allgather(is_close)):
        return Tested()
    return evaluation.with_exact_sums(lambda problem, sums: tested_beside(problem, plan, sums))


def with_test_score(outcome: Outcome, objective: Objective, found: Tested) -> Outcome:
    """Return the outcome with its table ``refit``, and with the scores if there are any."""
    held_out, scores, training_loss = found
    refit = {
        "saved_model": ALL_ROWS,
        "scored_model": None if scores is None else TRAINING_ROWS,
        "test_rows": 0 if scores is None else scores.n_rows,
        "test_score": None if scores is None else scores.score,
        "weights_are_counts": "no" if held_out is None else held_out.counts,
    }
    if scores is None or training_loss is None:
        return replace(outcome, refit=refit)
    return replace(
        outcome,
        refit=refit,
        history=[*outcome.history[:-1], {**outcome.history[-1], "test_score": scores.score}],
        test_baseline=scores.baseline,
        test_log_loss=scores.log_loss(objective),
        overfitting=scores.overfitting(training_loss),
    )
