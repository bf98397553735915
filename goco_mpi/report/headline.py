"""Say in one or two sentences what happened in some runs, and what to do next."""

import math
from collections.abc import Sequence

from goco_mpi.errors import ranks_text, shell_word
from goco_mpi.record.endings import STOPPED_EARLY
from goco_mpi.record.result_table import absent_ranks
from goco_mpi.record.verdict import absence_text
from goco_mpi.report.curves import cost_to, is_upper_bound, percent, progress_of
from goco_mpi.report.findings.convergence import progress
from goco_mpi.report.penalty_path import overfitting, sentence
from goco_mpi.report.run_report import RunReport, searches


def headline(runs: Sequence[RunReport], gap: float) -> str:
    """Return the result of a run and the next step, or which of several runs was the fastest.

    Parameters
    ----------
    runs : sequence of RunReport
    gap : float
        Remaining error, as a fraction of the initial one, to which several runs are compared.
    """
    unfinished = [run.record.unfinished for run in runs]
    if len(runs) == 1:
        return " ".join(filter(None, [*unfinished, _outcome(runs[0])]))
    biased = ", ".join(run.name for run in runs if run.record.bias)
    fastest = _fastest(runs, gap) + (biased and f" Some rows counted too little in {biased}.")
    return " ".join(filter(None, [*unfinished, fastest]))


def _fastest(runs: Sequence[RunReport], gap: float) -> str:
    """Return which run reached a remaining error first: in seconds, or in rounds if no run has times."""
    known = [run for run in runs if run.measure == "suboptimality"]
    timed = [run for run in known if run.timed]
    compared, cost, amount = (timed, "wall_s", "{:.3g} s") if timed else (known, "round", "{:.0f} rounds")
    if bounded := [run.name for run in compared if is_upper_bound(progress_of(run.record), gap)]:
        return (
            f"The speed of these runs cannot be compared: {bounded[0]} reached a remaining error of {percent(gap)} in "
            "rounds that its history lacks. Compare them at a smaller error, with --gap."
        )
    times = sorted((cost_to(run.record.history, cost, gap), run.name) for run in compared)
    finished = [(seconds, name) for seconds, name in times if math.isfinite(seconds)]
    if not compared and any(run.record.has_own_model for run in runs):
        return "To compare the speed of these runs, add `--figure FILE --test-score`."
    if not compared and any(searches(run.record) for run in runs):
        return "The speed of these runs cannot be compared, as a search for the penalty is part of it."
    if not compared:
        return "The speed of these runs cannot be compared. Record them with `record.optimum = true`."
    if not finished:
        return f"No run reached a remaining error of {percent(gap)}. Give them more `rounds`."
    (best_s, best), *others = finished
    reached = f"reached a remaining error of {percent(gap)} in {amount.format(best_s)}"
    if not others:
        return f"Only {best} {reached}. Use its settings."
    second_s, second = others[0]
    if second_s < 1.05 * best_s:
        return f"{best} {reached}, and {second} was as fast. Compare them at a smaller error, with --gap."
    return f"{best} {reached}, {second_s / best_s:.1f} times as fast as {second}. Use its settings."


def _outcome(run: RunReport) -> str:
    """Return how a run ended, and what to do next. Of an unfinished run, it only names the missing ranks."""
    found = progress(run.facts())[0]
    if absent := absent_ranks(run.result):
        return f"{absence_text(absent, run.result.get('unscored_test_rows'))} Look at the logs of these nodes."
    if failed := run.result.get("failed_ranks", []):
        others = "" if run.record.unfinished else ", and the others finished the run"
        return f"Rank {failed[0]['rank']} failed{others}. Look at the log of its node."
    if run.record.unfinished:
        return ""
    if overfits := overfitting(run.record.run):
        return sentence(overfits[0])
    if found.kind != "good":
        return f"{found.title}. Try {found.tries[0]}." if found.tries else f"{found.title}."
    time = f" in {run.result.get('job_s', run.result['wall_s']):.3g} s" if run.timed else ""
    if run.simulated:
        simulated = f"{time} of simulated time" if time else " in the simulation"
        return f"{found.title}{simulated}. Start it on real ranks with `goco run`."
    if run.record.has_own_model:
        return f"{found.title}{time}."
    return f"{found.title}{time}. Apply the model to new data with `goco predict {shell_word(run.path)} DATA`."


def description(run: RunReport) -> str:
    """Return one sentence about a run."""
    config, result = run.record.run["config"], run.result
    method, source = config.get("method", {}).get("kind", "a method"), config.get("data", {}).get("source", "data")
    if run.record.has_own_model:
        source = config["model"]["kind"]
    ranks = f"{run.n_ranks} {'simulated worker' if run.simulated else 'rank'}{'s' * (run.n_ranks > 1)}"
    rounds = f"{run.record.history['round'][-1]:.0f} rounds"
    time = f" in {result['wall_s']:.3g}{' simulated' if run.simulated else ''} s" if run.timed else ""
    return f"{method} on {source}, {ranks}, {rounds}{time}; {_end(run)}. {run.record.rank_error_text}".strip()


def progress_text(run: RunReport, gap: float) -> str:
    """Return the last loss of a run, and its remaining error if known; empty if its penalty is not chosen yet."""
    if "path" in run.result and run.result["path"]["chosen"] is None:
        return ""
    text = f"The training loss is {run.result['loss']:.6g}"
    if (error := run.result["suboptimality"]) is None:
        return f"{text}."
    rounds = cost_to(run.record.history, "round", gap)
    reached = f" It was at most {percent(gap)} by round {rounds:.0f}." if math.isfinite(rounds) else ""
    return f"{text}, and the remaining error is {percent(error)}.{reached}"


def _end(run: RunReport) -> str:
    stopped_by = run.result.get("stopped_by", "rounds")
    failed = [failure["rank"] for failure in run.result.get("failed_ranks", [])]
    texts = {
        "rounds": "all rounds done",
        "target_loss": "target loss reached",
        "gradient_norm": "gradient norm reached",
        "tolerance": "converged",
        "no_progress": "ended before the optimum, as the loss no longer fell",
        "callback": "stopped by a callback",
        **{name: f"stopped {text}" for name, text in STOPPED_EARLY.items()},
    }
    end = texts.get(stopped_by, str(stopped_by).replace("_", " "))
    if left_out := run.result.get("left_out"):
        end += f"; far behind and left out: {ranks_text(left_out)}"
    return end + (f"; failed: {', '.join(f'rank {rank}' for rank in failed)}" if failed else "")
