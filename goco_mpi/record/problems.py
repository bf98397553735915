"""Find out whether a recorded result is of use."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from goco_mpi.config.compatibility import has_own_steps
from goco_mpi.config.layout import gossip_tolerance
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.survivors import DISCONNECTED, LOST_SHARD
from goco_mpi.errors import divergence_advice, hosts_text, ranks_text
from goco_mpi.linear.remaining_error import ROUNDING
from goco_mpi.record.endings import ASKED_TO_STOP
from goco_mpi.record.outcome import ALL_ROWS
from goco_mpi.record.run_directory import absent_ranks

MAX_RISE = 2.0
"""Factor by which the loss of a preconditioned regression may exceed that of the best constant, at which it begins."""


def find_problem(config: RunConfig, result: dict[str, Any], out: Path) -> str | None:
    """Return why a recorded result is of no use, None if it is of use.

    It is not if data were lost with failed ranks, if the remaining ranks cannot reach each other, or if the loss is
    higher than at the start (runs that were ended from outside aside).
    """
    record = f"The record is in {out}."
    failures = result.get("failed_ranks")
    failed = ranks_text([failure["rank"] for failure in failures]).capitalize() if failures else ""
    absent = absent_ranks(result)
    failed += f" did not answer ({', '.join(sorted(set(absent.values())))})" if absent else " failed"
    resume = "Resume from the last checkpoint with --resume"
    if max(result.get("rounds") or [0]) >= config.rounds:
        resume += f" --set rounds={2 * config.rounds}, as the others have used up all rounds"
    if result["stopped_by"] == LOST_SHARD:
        return (
            f"{failed}, and with them the last copies of {result['lost']} were lost. {resume}, "
            "or run again with a higher placement.replication, or without these data: "
            f"stop.on_lost_shard = 'continue'. {record}"
        )
    if result["stopped_by"] == DISCONNECTED:
        return (
            f"{failed}, and the remaining ranks are no connected graph: they would end in different parameters. "
            f"{resume}, or run again with a topology.kind of more edges, such as "
            f"'exponential'. {record}"
        )
    if result["stopped_by"] in ASKED_TO_STOP or is_proven(config, result["stopped_by"], result.get("converged")):
        return None
    loss, first = result["loss"], result["loss_start"]
    if has_diverged(config, loss, first, reference := result.get("loss_reference", first)):
        advice = divergence_advice(None if has_own_steps(config) else result["step_size"], config)
        first = first if loss > first else reference
        rise = f"the loss went from {first:.4g} to {loss:.4g}"
        return f"The run did not converge: {rise}. It has diverged. {advice} {record}"
    return None


def is_proven(config: RunConfig, stopped_by: str, converged: bool | None) -> bool:
    """Return whether a run has ended within its tolerance. A settled loss of gossip alone does not show that."""
    return stopped_by == "tolerance" and (gossip_tolerance(config) is None or bool(converged))


def has_diverged(config: RunConfig, loss: float, first_loss: float, reference_loss: float) -> bool:
    """Return whether the last loss of a run is higher than that of the parameters at which its rounds began."""
    limit = min(first_loss, MAX_RISE * reference_loss) if config.method.preconditioned else first_loss
    return not loss <= limit + ROUNDING * abs(limit)


def left_out_text(ranks: Sequence[int]) -> str:
    """Return a sentence that names the ranks that a result leaves out."""
    return f"The result leaves out {ranks_text(ranks)}, which fell far behind."


def refit_text(result: Mapping[str, Any]) -> str:
    """Return sentences that say to which model the test score of a run with ``model.refit`` belongs."""
    if (refit := result.get("refit")) is None:
        return ""
    if refit["saved_model"] != ALL_ROWS:
        return "The run stopped before it could fit the test rows too."
    if refit["test_score"] is None:
        return "The saved model was fitted to all rows."
    text = "The test score is of a fit without the test rows. The saved model went on from it to all rows."
    if refit["weights_are_counts"] == "yes":
        return f"{text} The weights are taken for counts, of which the test has a random part."
    doubt = " The weights may be counts, which mislead the score. Set path.weights_are_counts to say whether they are."
    return text + doubt if refit["weights_are_counts"] == "perhaps" else text


def approximation_text(result: Mapping[str, Any]) -> str:
    """Return sentences for a finished fit that has only made its predictions precise; empty for any other."""
    text = "The fit ends when its predictions have settled. For precise coefficients, set method.tolerance = 1e-7."
    is_approximate = (result.get("path") or {}).get("is_approximate")
    return text if is_approximate and result["stopped_by"] == "tolerance" else ""


def absence_text(absent: Mapping[int, str], unscored: Mapping[str, Any] | None) -> str:
    """Return sentences that name the absent ranks, and the test rows that the scores lack; empty if there are none.

    Examples
    --------
    >>> absence_text({2: "n07"}, None)
    'The run ended without rank 2 on n07.'
    """
    sentences = [f"The run ended without {hosts_text(absent)}."] if absent else []
    if unscored is not None:
        sentences.append(
            f"The test score lacks the {unscored['rows']} test rows of {ranks_text(unscored['ranks'])}; its baseline "
            f"is that of all {unscored['of']}."
        )
    return " ".join(sentences)
