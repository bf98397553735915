"""Judge a run by its remaining error, and name the remedy."""

from dataclasses import replace

from goco_mpi.config.families import family_of
from goco_mpi.config.layout import gossip_tolerance
from goco_mpi.config.schema import RunConfig
from goco_mpi.linear.remaining_error import Assessment, is_below, is_near
from goco_mpi.record.outcome import ALL_ROWS, Outcome

LATE_DECREASE = 0.03
"""An objective of the user is far from converged if this part of its decrease was in the last third of the rounds.
About a tenth of the decrease is then still to come. A network need not reach its lowest training loss."""
ERROR_PER_LATE_CHANGE = 3.0
"""An error that falls as 1 / t is twice its change in the last third of the rounds. The rest is a margin."""
NO_OPTIMUM = "record.optimum is unknown: the exact solver did not reach it. Run method.kind = 'lbfgs' for the cause."
NO_ESTIMATE = (
    "The remaining error is unknown: the exact solver did not converge from this result. Run method.kind = 'lbfgs' for "
    "the cause."
)


def judged(config: RunConfig, outcome: Outcome, found: Assessment | None) -> Outcome:
    """Return the outcome with its optimum and its remaining error, and with a remedy if that error is noticeable.

    Gossip that has come to rest above its tolerance has made ``no_progress``. Exact GOCO has judged itself.
    """
    if found is None:
        return outcome
    outcome = replace(outcome, loss_constant=found.constant, loss_optimum=found.optimum, remaining_error=found.error)
    outcome = _with_convergence(config, outcome, found)
    lowest = min(row["loss"] for row in outcome.history)
    if config.record.optimum and (found.optimum is None or is_below(lowest, found.optimum, outcome.reference_loss)):
        return replace(outcome, loss_optimum=None, warning=outcome.warning or NO_OPTIMUM)
    return outcome


def is_far_from_converged(config: RunConfig, outcome: Outcome) -> bool:
    """Return whether a run has used up its rounds or has stalled, and may be noticeably above the optimum.

    Without an estimate of the remaining error, the last third of the history decides.
    """
    if outcome.converged or outcome.stopped_by not in ("rounds", "no_progress"):
        return False
    if outcome.is_provisional or _lacks_a_step(config, outcome):
        return True
    *rows, last = outcome.history
    if outcome.remaining_error is not None:
        return not _is_near(outcome, outcome.remaining_error)
    if outcome.loss_optimum is not None:
        return not _is_near(outcome, last["loss"] - outcome.loss_optimum)
    if outcome.converged is False or outcome.stopped_by == "no_progress":
        return True
    earlier = [outcome.first_loss, *(row["loss"] for row in rows if 3 * row["round"] <= 2 * last["round"])]
    if outcome.preparation is not None:
        return not _is_near(outcome, ERROR_PER_LATE_CHANGE * abs(earlier[-1] - last["loss"]))
    # The loss of the user has no natural 0, and may be noisy.
    is_falling = min(earlier) - last["loss"] > LATE_DECREASE * (outcome.first_loss - last["loss"]) > 0.0
    return config.method.tolerance is not None or bool(is_falling)


def _lacks_a_step(config: RunConfig, outcome: Outcome) -> bool:
    """Return whether the rounds have ended before the choice of the penalty, the refit or the standard errors."""
    if outcome.path is not None and outcome.path["chosen"] is None:
        return True
    if outcome.refit is not None and outcome.refit["saved_model"] != ALL_ROWS:
        return True
    return bool(config.model.standard_errors) and outcome.stopped_by == "rounds"


def _is_near(outcome: Outcome, error: float) -> bool:
    reference = outcome.reference_loss if outcome.first_params is None else None
    return is_near(error, outcome.history[-1]["loss"], reference)


def _with_convergence(config: RunConfig, outcome: Outcome, found: Assessment) -> Outcome:
    reason = outcome.stopped_by
    if found.allowed is None:
        return outcome
    if family_of(config.method.kind).judges_itself:
        return replace(outcome, converged=reason == "tolerance")
    if found.error is not None and found.error <= found.allowed:
        reason = "tolerance" if gossip_tolerance(config) and reason == "rounds" else reason
        warning = None if outcome.is_biased else outcome.warning
        return replace(outcome, converged=True, stopped_by=reason, is_biased=False, warning=warning)
    is_close = found.error is not None and _is_near(outcome, found.error)
    if is_close and outcome.is_biased:  # the uneven weights have done no noticeable harm
        outcome = replace(outcome, is_biased=False, warning=None)
    if reason not in ("rounds", "tolerance"):  # the user has chosen another end
        return replace(outcome, converged=False)
    has_settled = reason == "tolerance"
    remedy = NO_ESTIMATE if found.error is None else _remedy(config, outcome.stacked_params.shape[1], has_settled)
    warning = outcome.warning if outcome.is_biased or is_close else remedy
    return replace(outcome, converged=False, stopped_by="no_progress" if has_settled else reason, warning=warning)


def _remedy(config: RunConfig, n_params: int, has_settled: bool) -> str:
    from goco_mpi.core.exact_goco.held_shares import MAX_PARAMS

    options = config.method
    exact = f"method.kind = '{'goco_exact' if n_params <= MAX_PARAMS else 'lbfgs'}' reaches the optimum."
    if "preconditioned" not in options.__struct_fields__:
        return f"Raise rounds. {exact}"
    if not options.preconditioned:
        return f"Without the keys method.learning_rate and method.preconditioned, gossip needs fewer rounds. {exact}"
    return f"The loss hardly falls any more. {exact}" if has_settled else f"Raise rounds. {exact}"
