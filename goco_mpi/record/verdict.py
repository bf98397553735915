"""Judge whether a run has succeeded. Exit codes, `Result.success` and all readers of a model follow `verdict_of`."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from goco_mpi.config.compatibility import has_own_steps
from goco_mpi.config.layout import gossip_tolerance
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.survivors import DISCONNECTED, LOST_SHARD
from goco_mpi.errors import POOR_RESULT, STOPPED, InputError, RunError, divergence_advice, hosts_text, ranks_text
from goco_mpi.linear.remaining_error import ROUNDING
from goco_mpi.record.endings import ASKED_TO_STOP
from goco_mpi.record.outcome import ALL_ROWS
from goco_mpi.record.result_table import absent_ranks
from goco_mpi.upgrade.results import was_far_at_default_limit

MAX_RISE = 2.0
"""Factor by which the loss of a preconditioned run may exceed that of the best constant, at which it begins."""


class Verdict(NamedTuple):
    """The exit code of a run. Unless that is 0, ``problem`` says why its model is refused, and what to do."""

    exit_code: int = 0
    problem: str | None = None

    def check_run(self, out: Path, silent: bool = False) -> None:
        """Raise the error with which a command ends, unless its run has succeeded."""
        if self.problem is not None:
            error = RunError(f"{self.problem} The record is in {out}.")
            error.exit_code, error.silent = self.exit_code, silent
            raise error

    def check_model(self, directory: Path, override: str) -> None:
        """Refuse the model of a run that has not succeeded. ``override`` is the option that accepts it."""
        if self.problem is not None:
            raise InputError(
                f"The model of {str(directory)!r} is refused. {self.problem} To use it as it is, pass {override}."
            )


def verdict_of(config: RunConfig, result: Mapping[str, Any]) -> Verdict:
    """Return the verdict for the table ``result`` of a run, which any release may have written.

    A run fails if it has lost data or edges with failed ranks, was stopped from outside, has diverged, or is biased. It
    also fails if it is far from converged, unless a limit of its user has ended it.
    """
    stopped_by = result.get("stopped_by", "rounds")
    if stopped_by in (LOST_SHARD, DISCONNECTED):
        return Verdict(RunError.exit_code, _failed_ranks_text(config, result))
    if stopped_by in ASKED_TO_STOP:
        text = f"The run is unfinished: it was stopped {ASKED_TO_STOP[stopped_by]}. Continue it by goco run --resume."
        return Verdict(STOPPED, text)
    if has_diverged(config, result):
        return Verdict(RunError.exit_code, _divergence_text(config, result))
    if result.get("biased"):
        return Verdict(POOR_RESULT, result["warning"])
    is_far = result.get("far_from_converged") and (stopped_by != "rounds" or "rounds" in config.decided)
    if is_far or was_far_at_default_limit(result, config.rounds):
        return Verdict(POOR_RESULT, _convergence_text(config, result))
    return Verdict()


def is_proven(config: RunConfig, result: Mapping[str, Any]) -> bool:
    """Return whether a run has ended within its tolerance. A settled loss of gossip alone does not show that."""
    has_proof = gossip_tolerance(config) is None or bool(result.get("converged"))
    return result.get("stopped_by") == "tolerance" and has_proof


def has_diverged(config: RunConfig, result: Mapping[str, Any]) -> bool:
    """Return whether the last loss of a run is higher than that of the parameters at which its rounds began."""
    if result.get("provisional") or is_proven(config, result):  # a provisional loss may be unknown
        return False
    limit = result["loss_start"]
    if config.method.preconditioned:
        limit = min(limit, MAX_RISE * result.get("loss_reference", limit))
    return not result["loss"] <= limit + ROUNDING * abs(limit)


def _failed_ranks_text(config: RunConfig, result: Mapping[str, Any]) -> str:
    failures, absent = result.get("failed_ranks"), absent_ranks(result)
    failed = ranks_text([failure["rank"] for failure in failures]).capitalize() if failures else "Ranks"
    failed += f" did not answer ({', '.join(sorted(set(absent.values())))})" if absent else " failed"
    resume = "Resume from the last checkpoint with --resume"
    if max(result.get("rounds") or [0]) >= config.rounds:
        resume += f" --set rounds={2 * config.rounds}, as the others have used up all rounds"
    if result["stopped_by"] == LOST_SHARD:
        return (
            f"{failed}, and with them the last replicas of {result.get('lost') or 'some shards'} were lost. "
            f"{resume}, or run again with a higher placement.replication, or without these data: "
            "stop.on_lost_shard = 'continue'."
        )
    return (
        f"{failed}, and the remaining ranks are no connected graph: they would end in different parameters. "
        f"{resume}, or run again with a topology.kind of more edges, such as 'exponential'."
    )


def _divergence_text(config: RunConfig, result: Mapping[str, Any]) -> str:
    loss, first = result["loss"], result["loss_start"]
    if not loss > first:
        first = result.get("loss_reference", first)
    advice = divergence_advice(None if has_own_steps(config) else result["step_size"], config)
    return f"The run did not converge: the loss went from {first:.4g} to {loss:.4g}. It has diverged. {advice}"


def _convergence_text(config: RunConfig, result: Mapping[str, Any]) -> str:
    warning = result.get("warning")
    if result["stopped_by"] != "rounds":
        advice = warning or "The loss no longer falls, but the gradient is not 0. Raise model.l2."
        return f"The run has ended before it converged. {advice}"
    text = f"The run has not converged in its default of {config.rounds} rounds."
    way = f"To go on from its checkpoint, add --resume --set rounds={10 * config.rounds}."
    return " ".join(filter(None, [text, warning, way]))


# --- sentences that do not change the verdict: the ranks and the rows that a result lacks ---


def left_out_text(ranks: Sequence[int]) -> str:
    """Return a sentence that names the ranks that a result leaves out."""
    return f"The result leaves out {ranks_text(ranks)}, which fell far behind."


def refit_text(result: Mapping[str, Any]) -> str:
    """Return sentences that say to which model the test score of a run with ``model.refit`` belongs."""
    if (refit := result.get("refit")) is None:
        return ""
    if refit["saved_model"] != ALL_ROWS:
        return "The run stopped before it could fit the test rows too."
    if refit["scored_model"] is None:
        return "The rounds were on all rows. Only a run that is found near the optimum gets a test score."
    if refit["test_score"] is None:
        return "The saved model was fitted to all rows."
    text = "The test score is of a fit without the test rows. The saved model was fitted to all rows."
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
