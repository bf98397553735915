"""Judge a run by the ranks that took part in it and by its remaining error, and name the remedy."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import compress

from goco_mpi.config.layout import Layout, gossip_tolerance
from goco_mpi.config.schema import RunConfig
from goco_mpi.core import attendance
from goco_mpi.core.methods import method_class
from goco_mpi.core.survivors import ranks_text
from goco_mpi.linear.remaining_error import Assessment, is_below
from goco_mpi.record.checkpoint_files import STOPPED_EARLY
from goco_mpi.record.outcome import Outcome

NO_OPTIMUM = "record.optimum is unknown: the exact solver did not reach it. Run method.kind = 'lbfgs' for the cause."
NO_ESTIMATE = (
    "The remaining error is unknown: the exact solver did not converge from this result. Run method.kind = 'lbfgs' for "
    "the cause."
)


def with_attendance(
    layout: Layout,
    outcome: Outcome,
    attendances: Sequence[attendance.Attendance],
    heard: Mapping[int, int] | None = None,
) -> Outcome:
    """Return the outcome without the ranks that are far behind, and with a warning if their shards were missed.

    ``heard`` has the last known round of each rank that never came back.
    """
    ranks = [int(row["rank"]) for row in outcome.ranks]
    outcome = replace(outcome, left_out=list(compress(ranks, ~attendance.counted(attendances))))
    frozen = {rank: attendance.Attendance(round_) for rank, round_ in (heard or {}).items()}
    absent = sorted(compress([*ranks, *frozen], attendance.absent([*attendances, *frozen.values()])))
    silent = {*absent, *(failure.rank for failure in outcome.failures)}
    if not absent or outcome.stopped_by in STOPPED_EARLY or layout.makes_up_for(silent, outcome.history[-1]["round"]):
        return outcome
    warning = (
        f"The result may be biased: {ranks_text(absent)} stood still for much of the run, and the others could not "
        "make up for that. Run it again, or with more rounds of goco or push_pull and copies of all shards."
    )
    return replace(outcome, is_biased=True, warning=warning)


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
