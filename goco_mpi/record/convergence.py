"""Judge a gossip run by the estimate of its remaining error, and name the remedy."""

from __future__ import annotations

from dataclasses import replace

from goco_mpi.config.layout import gossip_tolerance
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.methods import method_class
from goco_mpi.core.remaining_error import DEFAULT_TOLERANCE, allowed_error
from goco_mpi.record.outcome import Outcome


def judged(config: RunConfig, outcome: Outcome, error: float | None) -> Outcome:
    """Return the outcome with this estimate of F - F*, and with a warning if it is above the tolerance.

    Gossip that has come to rest above its tolerance has made ``no_progress``. Exact GOCO has judged itself.
    """
    if error is None:
        return outcome
    outcome, reason = replace(outcome, remaining_error=max(error, 0.0)), outcome.stopped_by
    if method_class(config.method.kind).has_standby_holders:
        return replace(outcome, converged=reason == "tolerance")
    first_loss, tolerance = outcome.first_loss if outcome.first_params is None else None, gossip_tolerance(config)
    if error <= allowed_error(tolerance or DEFAULT_TOLERANCE, outcome.history[-1]["loss"], first_loss):
        return replace(outcome, converged=True, stopped_by="tolerance" if tolerance and reason == "rounds" else reason)
    if reason not in ("rounds", "tolerance"):  # the user has chosen another end
        return replace(outcome, converged=False)
    has_settled = reason == "tolerance"
    remedy = _remedy(config, outcome.stacked_params.shape[1], has_settled)
    return replace(outcome, converged=False, stopped_by="no_progress" if has_settled else reason, warning=remedy)


def _remedy(config: RunConfig, n_params: int, has_settled: bool) -> str:
    from goco_mpi.core.share_models.held_shares import MAX_PARAMS

    options = config.method
    exact = f"method.kind = '{'goco_exact' if n_params <= MAX_PARAMS else 'lbfgs'}' reaches the optimum."
    if not options.preconditioned:
        return f"Set method.preconditioned = true, which needs far fewer rounds. {exact}"
    return f"The loss hardly falls any more. {exact}" if has_settled else f"Raise rounds. {exact}"
