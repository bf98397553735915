"""Sentences about a result that do not change its verdict: the ranks and the rows that it lacks."""

from collections.abc import Mapping, Sequence
from typing import Any

from goco_mpi.errors import hosts_text, ranks_text
from goco_mpi.record.outcome import ALL_ROWS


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
