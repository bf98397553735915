"""Print the report of a single run, and tables that compare runs or the variants of an experiment."""

import math
from collections.abc import Sequence

from goco_mpi.record.host_shares import hosts_table
from goco_mpi.record.run_directory import RunRecord
from goco_mpi.record.slow_ranks import slow_text
from goco_mpi.report import effects, model_summary, penalty_path
from goco_mpi.report.comparison import Variant, best, is_median_bound, measure_variants, median_cost
from goco_mpi.report.console import UNKNOWN, number_cell, print_table, table_console, without_empty_columns
from goco_mpi.report.curves import COSTS, LABELS, at_most, cost_to, has_cost, is_upper_bound, percent, progress_of
from goco_mpi.report.differences import difference_lines, print_differences, settings_of
from goco_mpi.report.headline import description, progress_text
from goco_mpi.report.run_report import RunReport, median_rate, searches
from goco_mpi.report.scaling_notes import PADDED, is_padded

TARGETS = {"suboptimality": (1e-1, 1e-2, 1e-3, 1e-6), "loss": (0.5, 0.2, 0.1, 0.01)}
"""The default targets for each measure of the progress. A loss does not come near 0."""


def print_model(run: RunReport, shown: effects.Shown | None, gap: float) -> None:
    """Print the score, the penalty and the coefficients of a run, and then how it went."""
    print(run.name)
    for name, text in model_summary.entries(run.record):
        print(f"  {name:<12}{text}")
    for note in model_summary.notes(run.record.run):
        print(note)
    effects.print_shown(shown, run.result.get("warning", "") + run.record.unfinished)
    penalty_path.print_path(run.path)
    print(f"{description(run)} {progress_text(run, gap)}".rstrip())
    if slow := slow_text(run.result):
        print(slow)
    print_table(*hosts_table(run.result), n_texts=2)


def print_runs(runs: Sequence[RunRecord], reference: RunRecord | None, gap: float) -> None:
    """Print one line per run: the time and rounds to a remaining error, its gain over the first run, and its result.

    Parameters
    ----------
    runs : sequence of RunRecord
    reference : RunRecord or None
        The first run without stragglers. If given, the speed of the first run is compared with it. Both need times.
    gap : float
        Remaining error to reach, as a fraction of the initial one.
    """
    from rich.table import Table

    titles = ["run", f"time to {percent(gap)}", "times as fast", f"rounds to {percent(gap)}", "rounds/s", "waiting"]
    titles += ["remaining error", "loss", "test loss", "test score"]
    times, rows = [cost_to(run.history, "wall_s", gap) for run in runs], []
    bounds = [is_upper_bound(progress_of(run), gap) for run in runs]
    for run, seconds, is_bound in zip(runs, times, bounds, strict=True):
        result, rounds = run.run["result"], cost_to(run.history, "round", gap)
        known = result["suboptimality"] is not None
        has_ratio = math.isfinite(times[0] + seconds) and seconds and not (bounds[0] or is_bound)
        rounds_cell = at_most(f"{rounds:.0f}", is_bound) if math.isfinite(rounds) else UNKNOWN
        time_cell = at_most(f"{seconds:.2f} s", is_bound) if math.isfinite(seconds) else UNKNOWN
        if known and math.isinf(seconds):
            time_cell = "not reached"
        elif known and math.isinf(rounds):
            rounds_cell = "not reached"
        rows.append(
            [
                run.name,
                time_cell,
                f"{times[0] / seconds:.{1 + (times[0] < seconds)}f}" if has_ratio else UNKNOWN,
                rounds_cell,
                number_cell(median_rate(run, "rounds"), "{:.1f}"),
                _percent(median_rate(run, "wait_s") if len(run.ranks) > 1 else None),
                _percent(result["suboptimality"]),
                number_cell(result["loss"], "{:.4g}"),
                number_cell(result.get("test_loss"), "{:.4g}"),
                run.score_text or UNKNOWN,
            ]
        )
    titles, rows = without_empty_columns(titles, rows)
    table = Table(header_style="bold", row_styles=["bold"] + [""] * len(runs))
    for title in titles:
        table.add_column(
            title, justify="left" if title == "run" else "right", no_wrap=title in ("run", "times as fast")
        )
    for row in rows:
        table.add_row(*row)
    console = table_console(140)
    console.print(table)
    print_differences(difference_lines([(run.name, settings_of(run)) for run in runs]))
    for sentence in filter(None, (text for run in runs for text in (run.rank_error_text, run.rank_score_text))):
        console.print(sentence, soft_wrap=True)
    for run in runs:
        for sentence in filter(None, (model_summary.sentence(run), run.bias, slow_text(run.run["result"]))):
            print(f"{run.name}. {sentence}")
    if untimed := [run.name for run in runs if run.run["result"]["wall_s"] is None]:
        print(f"Simulated without time: {', '.join(untimed)}. For seconds, add --time to goco simulate.")
    if any(map(is_padded, runs)):
        print(PADDED)
    can_know = not any(searches(run) or run.has_own_model for run in runs)
    if can_know and any(run.run["result"]["suboptimality"] is None for run in runs):
        console.print(
            "The remaining error is unknown if a run has not computed the optimum. Start it with "
            "--set record.optimum=true.",
            soft_wrap=True,
        )
    results = [run.run["result"] for run in runs if run.run["result"]["suboptimality"] is not None]
    if len({result.get("error_relative_to", "start") for result in results}) > 1:
        console.print(
            "These remaining errors cannot be compared: some are relative to the best constant, and others to the "
            "start, as after a warm start or in an earlier release.",
            soft_wrap=True,
        )
    baselines = [run.baseline_text for run in runs]
    if any(baselines):
        each = [f"{text} for {run.name}" for run, text in zip(runs, baselines, strict=True) if text]
        found = baselines[0] if len(set(baselines)) == 1 else ", ".join(each)
        console.print(f"Baseline of a constant on the test data: {found}.", soft_wrap=True)
    if reference is not None:
        rate, full = median_rate(runs[0], "rounds"), median_rate(reference, "rounds")
        console.print(
            f"{runs[0].name}: the fast ranks do {number_cell(rate, '{:.1f}')} rounds/s. Without stragglers they do "
            f"{number_cell(full, '{:.1f}')} rounds/s, so this is {_percent(rate / full if full > 0.0 else None)} of "
            "full speed.",
            soft_wrap=True,
        )


def print_costs(variants: Sequence[Variant], targets: Sequence[float] | None, best_of: str | None = None) -> None:
    """Print the cost of every variant to each target, as medians over the seeds.

    Parameters
    ----------
    variants : sequence of Variant
    targets : sequence of float or None
        Remaining errors, as fractions of the initial one. None: the `TARGETS`.
    best_of : str, optional
        A key for which only the `best` value of each variant is printed, separately for each target.
    """
    column = measure_variants(variants)
    sections = [
        (percent(target), target, variants if best_of is None else best(variants, best_of, target))
        for target in targets or TARGETS[column]
    ]
    print_sections(f"Median cost until the {LABELS[column]} is at most the target", column, sections)
    print_doubts(variants)


def print_sections(title: str, column: str, sections: Sequence[tuple[str, float, Sequence[Variant]]]) -> None:
    """Print the costs until a column is at most a target. A section has its title, that target, and its variants."""
    from rich.table import Table

    histories = [history for *_, variants in sections for variant in variants for history in variant.histories]
    costs = [cost for cost in COSTS if any(has_cost(history, cost) for history in histories)]
    table = Table(header_style="bold", title=title, title_justify="left")
    table.add_column("target", no_wrap=True)
    table.add_column("variant", overflow="fold")
    for cost in costs:
        table.add_column(COSTS[cost][0], justify="right")
    table.add_column("reached by", justify="right", no_wrap=True)
    for name, target, variants in sections:
        for number, variant in enumerate(variants):
            n_reached = median_cost(variant, "round", target, column)[1]
            n_runs = len(variant.histories) + variant.n_failed
            cells = [_median_cell(variant, cost, target, column) if n_runs else UNKNOWN for cost in costs]
            table.add_row("" if number else name, variant.label, *cells, f"{n_reached} of {n_runs}")
        table.add_section()
    table_console().print(table)


def print_doubts(variants: Sequence[Variant]) -> None:
    """Print the settings in which variants differ beside those of their labels, and the faults of their runs."""
    labelled = {key for variant in variants for key in variant.settings}
    print_differences(difference_lines([(one.name or one.label, one.keys) for one in variants], labelled))
    for text, n_runs in (
        ("failed and count as never reaching a target", sum(variant.n_failed for variant in variants)),
        ("are not done yet and do not count", sum(variant.n_missing for variant in variants)),
    ):
        if n_runs:
            print(f"{n_runs} runs {text}.")
    for variant in variants:
        for warnings in filter(None, (variant.biases, variant.unfinished)):
            print(f"{variant.label}, {len(warnings)} of {len(variant.histories)} runs. {warnings[0]}")
    if any(variant.is_padded for variant in variants):
        print(PADDED)


def _median_cell(variant: Variant, cost: str, target: float, column: str) -> str:
    median = median_cost(variant, cost, target, column)[0]
    return at_most(_cost(cost, median), is_median_bound(variant, cost, target, column))


def _cost(cost: str, value: float) -> str:
    if math.isinf(value):
        return "never"
    if math.isnan(value):
        return UNKNOWN
    if cost == "wall_s":
        return f"{value:.2f}"
    return f"{value / 1e6:.3g}" if cost == "bytes_sent" else f"{value:.3g}" if value < 100 else f"{value:.0f}"


def _percent(value: float | None) -> str:
    return UNKNOWN if value is None or math.isnan(value) else percent(value)
