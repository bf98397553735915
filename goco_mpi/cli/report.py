"""The command ``goco report``: show the model of a run, or compare runs or the variants of a sweep."""

import argparse
import math
from typing import TYPE_CHECKING

from goco_mpi.data.tasks import notify
from goco_mpi.errors import InputError, check_range, shell_word

if TYPE_CHECKING:
    from goco_mpi.record.run_directory import RunRecord
    from goco_mpi.report.comparison import Variant

PANELS = {"seconds": "wall_s", "rounds": "round", "bytes": "bytes_sent", "passes": "passes"}


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    from goco_mpi.record import fit_directory, loop_directory
    from goco_mpi.record.atomic_files import without_companions
    from goco_mpi.record.run_directory import read_run
    from goco_mpi.report import (
        effects,
        fit_table,
        loop_table,
        penalty_path,
        round_table,
        run_report,
        run_table,
        timeline,
    )
    from goco_mpi.report.console import split_code
    from goco_mpi.report.curves import progress_of, resolution
    from goco_mpi.report.headline import headline
    from goco_mpi.simulate.sweeps.sweep_directory import is_sweep

    options.runs = without_companions(options.runs)
    if not 0.0 < options.gap < 1.0:
        raise InputError(
            "--gap must be above 0 and below 1: the fraction of the initial error that may be left (0.01 is 1 %). Got "
            f"{options.gap:g}."
        )
    if options.panels and (options.scaling or not options.figure):
        raise InputError("--panels needs --figure FILE, and does not go with --scaling.")
    needs_times = options.reference or options.timeline
    compares = options.targets is not None or options.figure or options.best or options.test_score
    has_other_tables = options.scaling or compares or options.round is not None
    if options.base and (has_other_tables or (len(options.runs) > 1 and not options.html)):
        raise InputError("--base is for the coefficients of one run or fit, or for a page. Run goco report twice.")
    _check_files(options)
    if options.coefficients:
        if has_other_tables or needs_times or len(options.runs) > 1:
            raise InputError("--coefficients needs one run or fit, and goes with --html only. Run goco report twice.")
        _write_coefficients(options)
        if not options.html:
            return 0
    if options.scaling:
        if needs_times or options.html or options.best or options.floor or options.round is not None:
            raise InputError(
                "--scaling goes with --figure, --title, --gap and a target score only. Run goco report twice."
            )
        return _compare_sizes(options)
    needs_runs = needs_times or options.html or compares
    if fits := [path for path in options.runs if fit_directory.is_fit(path)]:
        if fits != options.runs or needs_times or has_other_tables or (options.html and len(fits) > 1):
            raise InputError(
                f"{str(fits[0])!r} is the record of a fit. Run goco report on it alone, with no other options than "
                "--html, --coefficients and --base."
            )
        if options.html:
            _write_page(options, is_fit=True)
        for path in fits:
            fit_table.print_fit(path, options.base)
        return 0
    if loops := [path for path in options.runs if loop_directory.is_loop(path)]:
        if loops != options.runs or needs_runs:
            raise InputError(f"{str(loops[0])!r} is the record of a training loop. Run goco report on it alone.")
        for path in loops:
            loop_table.print_loop(loop_directory.read(path))
        return 0
    has_sweeps = any(map(is_sweep, options.runs))
    for path in options.runs:
        if not (path / "run.json").exists() and any(run.parent.name.isdecimal() for run in path.glob("*/run.json")):
            raise InputError(
                f"{str(path)!r} has several runs. For a scaling study: goco report {shell_word(path)} --scaling"
            )
    if compares or has_sweeps:
        if needs_times or options.html:
            raise InputError(
                "--html, --reference and --timeline need run directories, and cannot be used with a sweep or with "
                "--targets, --test-score, --figure and --best. Run goco report twice."
            )
        return _compare_variants(options)
    if options.title or options.floor:
        raise InputError("--title and --floor need --figure. Add --figure FILE.")
    runs = [read_run(path) for path in options.runs]
    if options.round is not None:
        if needs_times or options.html:
            raise InputError("--round prints one round, and goes with no other option. Run goco report twice.")
        for one in runs:
            round_table.print_round(_with_warning(one), options.round)
        return 0
    reference = read_run(options.reference) if options.reference else None
    for one in filter(None, (runs[0], reference) if needs_times else ()):
        if one.run["result"]["wall_s"] is None:
            raise InputError(
                f"--reference and --timeline need times, and {str(one.path)!r} was simulated without time. Leave the "
                "option out."
            )
    shown = effects.shown_of(options.runs[0], options.base) if len(runs) == 1 else None
    if options.html:
        _write_page(options)
    reports = [run_report.read(path) for path in options.runs]
    outcome = "".join(split_code(headline(reports, options.gap)))
    if run_report.is_about_model(reports) and not options.reference:
        run_table.print_model(reports[0], shown, options.gap)
        print(outcome)
    else:
        run_table.print_runs(runs, reference and _with_warning(reference), options.gap)
        if note := resolution(progress_of(run) for run in runs if run.run["result"]["suboptimality"] is not None):
            print(note)
        print(outcome)
        for one in runs:
            penalty_path.print_path(one.path)
        effects.print_shown(shown, runs[0].unfinished)
    if options.timeline:
        timeline.write(runs[0], options.timeline)
        print(f"timeline in {options.timeline}: open it with https://ui.perfetto.dev or chrome://tracing")
    return 0


def _check_files(options: argparse.Namespace) -> None:
    """Refuse a file that must not be replaced, before any other is written."""
    from goco_mpi.report.report_files import FIGURE, PAGE, TIMELINE

    for kind, path in ((PAGE, options.html), (FIGURE, options.figure), (TIMELINE, options.timeline)):
        if path is not None:
            kind.check(path)


def _with_warning(record: RunRecord) -> RunRecord:
    """Warn of an unfinished run that has no headline."""
    if record.unfinished:
        notify(record.unfinished)
    return record


def _compare_sizes(options: argparse.Namespace) -> int:
    """Print the time on each number of ranks, and draw the figure."""
    from goco_mpi.report import scaling, scaling_output

    scores = _parse_targets(options) or []
    if options.test_score != bool(scores) or len(scores) > 1:
        raise InputError(
            "For the time to a score, --scaling needs --test-score and one number in --targets, such as 0.9."
        )
    study = scaling.read_study(options.runs, options.gap, *scores)
    scaling_output.print_study(study)
    if options.figure:
        scaling_output.save_study(study, options.figure, options.title)
        print(f"figure in {options.figure}")
    return 0


def _write_coefficients(options: argparse.Namespace) -> None:
    from goco_mpi.cli.prediction_files import Output
    from goco_mpi.record.fit_directory import is_fit
    from goco_mpi.record.run_directory import read_run
    from goco_mpi.record.verdict import approximation_text
    from goco_mpi.report import coefficients

    (directory,) = options.runs
    found = coefficients.read(directory).relative_to(options.base)
    run = None if is_fit(directory) else read_run(directory)
    if run is not None and not options.allow_failed:
        run.verdict.check_model(directory, "--allow-failed")
    output = Output(options.coefficients, found.titles, options.raw, of_coefficients=True)
    output.check(options.force, [str(path) for path in directory.glob("*.csv")])
    with output.opened() as write:
        for part in found.parts():
            write(output.rows(part))
    print(f"coefficients in {options.coefficients}")
    approximation = "" if run is None else approximation_text(run.run["result"])
    for notice in filter(None, (*found.doubts, *found.notices, approximation)):
        notify(notice)


def _write_page(options: argparse.Namespace, is_fit: bool = False) -> None:
    from goco_mpi.report import page, run_report
    from goco_mpi.report.report_files import PAGE

    if is_fit:
        text = page.build_of_fit(options.runs[0], options.base)
    else:
        text = page.build([run_report.read(path) for path in options.runs], options.gap, options.base)
    PAGE.write(options.html, text.encode())
    print(f"page in {options.html}")


def _compare_variants(options: argparse.Namespace) -> int:
    """Print the cost of each variant to the targets, and draw the figure."""
    from goco_mpi.report import comparison, curves, figures, run_table

    if not options.test_score:
        check_range("--floor", options.floor, 0.0, 1.0)
    targets, panels = _parse_targets(options), _parse_panels(options.panels)
    variants = comparison.read_variants(options.runs)
    if options.test_score:
        _compare_scores(options, variants, targets, panels)
    else:
        run_table.print_costs(variants, targets, options.best)
        if options.best in ("model.l1", "model.l2"):
            print(
                f"--best compares training losses, which favour the weakest penalty. Choose {options.best} with [path]."
            )
    if note := curves.resolution(history for variant in variants for history in variant.histories):
        print(note)
    if len(options.runs) == 1 and any(variant.n_missing for variant in variants):
        print(comparison.collect_advice(options.runs[0]))
    if options.figure and not options.test_score:
        drawn = comparison.best(variants, options.best, options.gap) if options.best else variants
        figures.save_progress(drawn, options.figure, options.title, options.floor, panels)
    if options.figure:
        print(f"figure in {options.figure}")
    return 0


def _compare_scores(
    options: argparse.Namespace, variants: list[Variant], targets: list[float] | None, panels: list[str]
) -> None:
    from goco_mpi.report import run_table, score_curves

    scored = score_curves.scored(variants)
    sign, has_score = score_curves.sign_of(scored), set(map(id, scored))
    if options.best:
        scored = score_curves.best(scored, options.best)
    score_curves.print_costs(scored, targets, sign)
    run_table.print_doubts(variants)
    if lacking := [one.label for one in variants if one.histories and id(one) not in has_score]:
        print(f"Left out are the variants without a test score: {'; '.join(lacking)}.")
    if options.best:
        side = "highest" if sign > 0.0 else "lowest"
        print(f"Each variant has the {options.best} with the {side} test score. That score is a little too good.")
    score_curves.print_scores(scored)
    if options.figure:
        score_curves.print_points(scored)
        score_curves.save_scores(scored, options.figure, options.title, options.floor or None, panels)


def _parse_targets(options: argparse.Namespace) -> list[float] | None:
    """Parse the numbers of ``--targets``. Only a score may be below 0."""
    if (text := options.targets) is None:
        return None
    try:
        targets = [float(number) for number in text.split(",")]
    except ValueError:
        targets = []
    if options.test_score and not (targets and all(map(math.isfinite, targets))):
        raise InputError(f"With --test-score, --targets must be scores, such as 0.9,0.95. Got {text!r}.")
    if not (options.test_score or (targets and all(0.0 < target < math.inf for target in targets))):
        raise InputError(f"--targets must be numbers above 0, such as 1e-2,1e-6. Got {text!r}.")
    return targets


def _parse_panels(text: str | None) -> list[str]:
    """Return the columns of the history that ``--panels`` names."""
    names = list(dict.fromkeys(name.strip() for name in text.split(","))) if text else []
    if not set(names) <= PANELS.keys():
        raise InputError(f"--panels must be some of {', '.join(PANELS)}, with commas. Got {text!r}.")
    return [PANELS[name] for name in names]
