"""Say in one or two sentences what happened in some runs, and what to do next."""

from __future__ import annotations

import math
from collections.abc import Sequence

from goco_mpi.errors import shell_word
from goco_mpi.record.problems import absence_text
from goco_mpi.record.run_directory import absent_ranks
from goco_mpi.report.curves import cost_to, percent
from goco_mpi.report.findings.convergence import progress
from goco_mpi.report.findings.overfitting import overfitting, sentence
from goco_mpi.report.run_report import RunReport


def headline(runs: Sequence[RunReport], gap: float) -> str:
    """Return the result of a run and the next step, or which of several runs was the fastest.

    Parameters
    ----------
    runs : sequence of RunReport
    gap : float
        Remaining error, as a fraction of the initial one, to which several runs are compared.
    """
    if len(runs) == 1:
        return _outcome(runs[0])
    biased = ", ".join(run.name for run in runs if run.record.bias)
    return _fastest(runs, gap) + (biased and f" Some rows counted too little in {biased}.")


def _fastest(runs: Sequence[RunReport], gap: float) -> str:
    compared = [run for run in runs if run.timed and run.measure == "suboptimality"]
    times = sorted((cost_to(run.record.history, "wall_s", gap), run.name) for run in compared)
    finished = [(seconds, name) for seconds, name in times if math.isfinite(seconds)]
    if not finished:
        names = (
            "These runs cannot be compared" if not compared else f"No run reached a remaining error of {percent(gap)}"
        )
        way = "Record them with `record.optimum = true`." if not compared else "Give them more `rounds`."
        return f"{names}. {way}"
    (best_s, best), *others = finished
    reached = f"reached a remaining error of {percent(gap)} in {best_s:.3g} s"
    if not others:
        return f"Only {best} {reached}. Use its settings."
    second_s, second = others[0]
    if second_s < 1.05 * best_s:
        return f"{best} {reached}, and {second} was as fast. Compare them at a smaller error, with --gap."
    return f"{best} {reached}, {second_s / best_s:.1f} times as fast as {second}. Use its settings."


def _outcome(run: RunReport) -> str:
    """Return how a run ended, and what to do next."""
    found = progress(run.facts())[0]
    if absent := absent_ranks(run.result):
        return f"{absence_text(absent, run.result.get('unscored_test_rows'))} Look at the logs of these nodes."
    if failed := run.result.get("failed_ranks", []):
        return f"Rank {failed[0]['rank']} failed, and the others finished the run. Look at the log of its node."
    if overfits := overfitting(run.record.run):
        return sentence(overfits[0])
    if found.kind != "good":
        return f"{found.title}. Try {found.tries[0]}." if found.tries else f"{found.title}."
    time = f" in {run.result['wall_s']:.3g} s" if run.timed else ""
    if run.simulated:
        simulated = f"{time} of simulated time" if time else " in the simulation"
        return f"{found.title}{simulated}. Start it on real ranks with `goco run`."
    return f"{found.title}{time}. Apply the model to new data with `goco predict {shell_word(run.path)} DATA`."
