"""Judge a run by its remaining error, and name the remedy."""

from dataclasses import replace

from goco_mpi.config.layout import gossip_tolerance
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.methods import method_class
from goco_mpi.linear.remaining_error import Assessment, is_below
from goco_mpi.record.outcome import Outcome

NO_OPTIMUM = "record.optimum is unknown: the exact solver did not reach it. Run method.kind = 'lbfgs' for the cause."
NO_ESTIMATE = (
    "The remaining error is unknown: the exact solver did not converge from this result. Run method.kind = 'lbfgs' for "
    "the cause."
)


def judged(config: RunConfig, outcome: Outcome, found: Assessment | None) -> Outcome:
    """Return the outcome with its optimum and its remaining error, and with a warning if that is above the tolerance.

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


def _with_convergence(config: RunConfig, outcome: Outcome, found: Assessment) -> Outcome:
    reason = outcome.stopped_by
    if found.allowed is None:
        return outcome
    if method_class(config.method.kind).has_standby_holders:
        return replace(outcome, converged=reason == "tolerance")
    if found.error is not None and found.error <= found.allowed:
        reason = "tolerance" if gossip_tolerance(config) and reason == "rounds" else reason
        warning = None if outcome.is_biased else outcome.warning
        return replace(outcome, converged=True, stopped_by=reason, is_biased=False, warning=warning)
    if reason not in ("rounds", "tolerance"):  # the user has chosen another end
        return replace(outcome, converged=False)
    has_settled = reason == "tolerance"
    remedy = NO_ESTIMATE if found.error is None else _remedy(config, outcome.stacked_params.shape[1], has_settled)
    warning = outcome.warning if outcome.is_biased else remedy
    return replace(outcome, converged=False, stopped_by="no_progress" if has_settled else reason, warning=warning)


def _remedy(config: RunConfig, n_params: int, has_settled: bool) -> str:
    from goco_mpi.core.share_models.held_shares import MAX_PARAMS

    options = config.method
    exact = f"method.kind = '{'goco_exact' if n_params <= MAX_PARAMS else 'lbfgs'}' reaches the optimum."
    if not options.preconditioned:
        return f"Set method.preconditioned = true, which needs far fewer rounds. {exact}"
    return f"The loss hardly falls any more. {exact}" if has_settled else f"Raise rounds. {exact}"
