"""The table ``result`` of ``run.json``: the facts of an outcome, by which a run is judged and reported."""

from collections.abc import Mapping
from typing import Any

from goco_mpi.config.schema import RunConfig
from goco_mpi.core import metrics
from goco_mpi.record.convergence import is_far_from_converged
from goco_mpi.record.outcome import Outcome

OPTIONAL_RESULTS = (
    "test_baseline",
    "test_log_loss",
    "refit",
    "penalty",
    "path",
    "overfitting",
    "deal",
    "holders",
    "in_effect",
    "set_up_s",
    "job_s",
    "sites",
    "rows_missing_before",
    "knows_test_rows",
    "score_name",
    "loss_rows",
)
"""The attributes of an outcome that ``run.json`` has unless they are None."""


def result_table(config: RunConfig, outcome: Outcome) -> dict[str, Any]:
    """Return the table of an outcome, without the checksum of its events and without its verdict."""
    last, resumed = outcome.history[-1], outcome.resumed_from
    loss_start, reference = outcome.first_loss, outcome.reference_loss
    result: dict[str, Any] = {
        "loss": last["loss"],
        "suboptimality": suboptimality(last["loss"], reference, outcome.loss_optimum),
        "consensus_distance": last["consensus_distance"],
        "test_score": outcome.test_score,
        "loss_start": loss_start,
        "loss_optimum": outcome.loss_optimum,
        "rounds": [row["rounds"] for row in outcome.ranks],
        "wall_s": outcome.wall_s,
        "step_size": outcome.step_size,
        "gradient_dissimilarity": outcome.gradient_dissimilarity,
        "stopped_by": outcome.stopped_by,
        "far_from_converged": is_far_from_converged(config, outcome),
        "resumed_from": None if resumed is None else {"checkpoint": resumed.path.name, "rounds": resumed.rounds},
    }
    if outcome.converged is not None:
        lowest = None if outcome.remaining_error is None else result["loss"] - outcome.remaining_error
        estimate = suboptimality(result["loss"], reference, lowest)
        result |= {"estimated_suboptimality": estimate, "converged": outcome.converged}
    if outcome.converged is not None or outcome.loss_optimum is not None:
        result |= {"error_relative_to": "start" if reference == loss_start else "constant", "loss_reference": reference}
    if last.get("test_loss") is not None:
        result["test_loss"] = last["test_loss"]
    if outcome.left_out:
        result["left_out"] = list(outcome.left_out)
    if outcome.is_biased:
        result["biased"] = True
    for name in OPTIONAL_RESULTS:
        if (value := getattr(outcome, name)) is not None:
            result[name] = value
    if outcome.warning:
        result["warning"] = outcome.warning
    if outcome.mixed_ranks:
        result["mixed_ranks"] = True
    if outcome.failures:
        result |= {"failed_ranks": [failure.as_dict() for failure in outcome.failures], "lost": outcome.lost}
    if outcome.absent:
        result["absent_ranks"] = [{"rank": rank, "host": host} for rank, host in outcome.absent.items()]
    if outcome.slow is not None:
        result["slow_ranks"] = list(outcome.slow)
    if outcome.unscored is not None:
        result["unscored_test_rows"] = outcome.unscored
    if outcome.is_provisional:
        result["provisional"] = True
    return result


def has_nearly_converged(result: Mapping[str, Any]) -> bool:
    """Return whether a run has used up its rounds or has stalled, but too near the optimum for that to matter."""
    return result.get("stopped_by") in ("rounds", "no_progress") and result.get("far_from_converged") is False


def absent_ranks(table: Mapping[str, Any]) -> dict[int, str]:
    """Return the hosts of the ranks that a table of a record names as absent."""
    return {one["rank"]: one["host"] for one in table.get("absent_ranks", ())}


def suboptimality(loss: float | None, loss_start: float, loss_optimum: float | None) -> float | None:
    """Return the remaining error at a loss; None if that loss or the optimum is unknown."""
    return None if loss is None or loss_optimum is None else metrics.suboptimality(loss, loss_start, loss_optimum)
