"""Functions for both ``goco run`` and ``goco simulate``: choose the run directory, and print the result."""

import argparse
from pathlib import Path
from typing import Any

from goco_mpi.errors import ranks_text

OWN_GRAPHS = ("edges", "matrix", "schedule")
SHOWN_SHARDS = 4
LEAST_ESTIMATE = 1e-12
"""Remaining error below which its estimate may be a rounding error."""


def run_directory_of(options: argparse.Namespace) -> Path:
    """Return the run directory that the options name, by default one named like the experiment."""
    out: Path = options.out or Path("runs") / Path(options.experiment).stem
    return out


def first_lines(options: argparse.Namespace, n_ranks: int) -> list[str]:
    """Return why goco has chosen another method than the default, and facts that may have been overlooked."""
    from goco_mpi.config.default_method import EXACT
    from goco_mpi.config.notices import notices, simulation_notices
    from goco_mpi.config.reading import default_method_of, read_config

    chosen = default_method_of(options.experiment, options.set)
    lines = [] if chosen is None or chosen[0] == EXACT else [f"method.kind = '{chosen[0]}', as {chosen[1]}."]
    config, is_real = read_config(options.experiment, options.set, quiet=True), options.command == "run"
    lines += notices(config, n_ranks, is_real) + ([] if is_real else simulation_notices(config, options.time))
    return [f"goco: {line}" for line in lines]


def print_result(out: Path) -> None:
    """Print the result in a run directory in one line, and how to go on."""
    from goco_mpi.record.checkpoint_files import directory_of, newest_number
    from goco_mpi.record.outcome import strength_of
    from goco_mpi.record.result_table import absent_ranks
    from goco_mpi.record.run_directory import log_loss_text, read_run
    from goco_mpi.record.slow_ranks import slow_text
    from goco_mpi.record.verdict import absence_text, approximation_text, left_out_text, refit_text

    run = read_run(out)
    config, result, round_ = run.run["config"], run.run["result"], int(run.history["round"][-1])
    facts = [f"loss {result['loss']:.6g}" + (f" on {result['loss_rows']} of the rows" if "loss_rows" in result else "")]
    left = "of the initial error left" + " (from the best constant)" * (result.get("error_relative_to") == "constant")
    if result["suboptimality"] is not None:
        facts.append(f"{100 * result['suboptimality']:.3g} % {left}")
    elif (estimate := result.get("estimated_suboptimality")) is not None:
        rounded = float(f"{100 * estimate:.2g}")
        amount = f"about {rounded:g}" if estimate >= LEAST_ESTIMATE else f"under {100 * LEAST_ESTIMATE:g}"
        facts.append(f"{amount} % {left}")
    if result.get("converged") is False and (estimate := result.get("estimated_suboptimality")) is not None:
        error = estimate * (result.get("loss_reference", 0.0) - result["loss"]) / ((1.0 - estimate) or 1.0)
        if error > estimate * result["loss"] > 0.0:  # the tolerance is relative to the smaller of the two
            from goco_mpi.report.curves import percent

            facts.append(f"which is {percent(error / result['loss'])} of the loss")
    if (score := run.score_text) is not None:
        baseline = run.baseline_text
        constant = "a constant rate" if config["data"].get("exposure") else "a constant"
        facts.append(f"{score} on the test data" + (f" (baseline of {constant}: {baseline})" if baseline else ""))
    if "test_loss" in result:
        facts.append(f"test loss {result['test_loss']:.4g}")
    log_loss = log_loss_text(result)
    if "path" in result:
        from goco_mpi.report.penalty_path import PenaltyPath

        choice = PenaltyPath(result["path"], config["model"]["kind"]).sentence()
        if strength_of(result["path"]) is None:
            facts, log_loss = [choice], ""
        else:
            print(choice)
    seconds = "" if result["wall_s"] is None else f" in {result['wall_s']:.3g} s"
    print(f"{_ending(config, result, round_).format(rounds=f'{round_} rounds{seconds}')}: {', '.join(facts)}")
    if log_loss:
        print(log_loss)
    if "left_out" in result:
        print(left_out_text(result["left_out"]))
    absence = absence_text(absent_ranks(result), result.get("unscored_test_rows"))
    of_fit = refit_text(result), approximation_text(result)
    has_failed = run.verdict.problem is not None  # its error has the remedy
    advice = None if has_failed else _advice(config, result)
    for line in filter(
        None,
        (*of_fit, run.rank_error_text, run.rank_score_text, run.in_effect_text, slow_text(result), absence, advice),
    ):
        print(line)
    if "overfitting" in result:
        from goco_mpi.report.penalty_path import overfitting, sentence

        print(sentence(overfitting(run.run)[0]).replace("`", ""))
    if "job_s" in result:
        print(f"The whole job took {result['job_s']:.3g} s, with its start, the loading and the end.")
    if config["topology"]["kind"] in OWN_GRAPHS and {"sites", "holders"} <= result.keys():
        print(_sites_text(result["sites"], result["holders"]))
    print(f"record in {out}")
    if has_failed:
        return
    more = _needs_more_rounds(config, result) and newest_number(directory_of(out)) > 0
    if run.run["environment"].get("simulated") and result["stopped_by"] == "time_limit_s":
        print("to continue the run, repeat the command with --resume and a higher stop.time_limit_s")
    elif more or result["stopped_by"] == "time_limit_s":
        rounds = f" --set rounds={10 * config['rounds']}" if more else ""
        print(f"to continue the run, repeat the command with --resume{rounds}")


def _sites_text(sites: list[list[str]], holders: list[list[int]]) -> str:
    """Return a line with the ranks of the first shards' sites.

    Examples
    --------
    >>> _sites_text([["a"], ["b", "c"]], [[0], [1, 2]])
    "Sites: 'a' on rank 0; 'b', ... on ranks 1 and 2. run.json lists the sites and the holders of all shards."
    """
    first = [
        f"{names[0]!r}{', ...' if names[1:] else ''} on {ranks_text(ranks)}"
        for names, ranks in zip(sites[:SHOWN_SHARDS], holders, strict=False)
    ]
    return f"Sites: {'; '.join(first)}. run.json lists the sites and the holders of all shards."


def _ending(config: dict[str, Any], result: dict[str, Any], round_: int) -> str:
    """Return how a run ended, with ``{rounds}`` for its rounds and seconds."""
    from goco_mpi.record.endings import UNFINISHED
    from goco_mpi.record.outcome import needs_more_rounds
    from goco_mpi.record.result_table import has_nearly_converged

    reason = result["stopped_by"]
    if reason in UNFINISHED and reason != "time_limit_s":
        return f"stopped in round {round_} of {config['rounds']}, {UNFINISHED[reason]}, after {{rounds}}"
    if reason == "tolerance":
        return "converged after {rounds}"
    is_far = reason == "rounds" and result.get("converged") is False
    if reason == "no_progress" or is_far or needs_more_rounds(reason, config):
        return "nearly converged after {rounds}" if has_nearly_converged(result) else "not converged after {rounds}"
    return "ended after {rounds}" if reason == "rounds" else f"reached stop.{reason} after {{rounds}}"


def _advice(config: dict[str, Any], result: dict[str, Any]) -> str | None:
    """Return the doubt about a successful run, or the remedy if its own ``rounds`` have ended it early."""
    if result.get("warning"):
        return str(result["warning"])
    if _needs_more_rounds(config, result):
        return f"It needs more rounds than {config['rounds']}."
    return None


def _needs_more_rounds(config: dict[str, Any], result: dict[str, Any]) -> bool:
    from goco_mpi.record.outcome import needs_more_rounds
    from goco_mpi.record.result_table import has_nearly_converged

    return needs_more_rounds(result["stopped_by"], config) and not has_nearly_converged(result)
