"""Write an HTML page about finished runs. It contains everything it needs and works without a network.

It has no scripts, as a chart library would add megabytes.
"""

import shlex
import zlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from goco_mpi import __version__
from goco_mpi.config.default_method import ONLY_GOSSIP
from goco_mpi.errors import InputError
from goco_mpi.record import fit_directory
from goco_mpi.record.host_shares import hosts_table
from goco_mpi.record.slow_ranks import slow_text
from goco_mpi.report import effects, fit_table, model_summary, penalty_path, sections
from goco_mpi.report.console import UNKNOWN, Cells, number_cell, split_code, without_empty_columns
from goco_mpi.report.curves import at_most, cost_to, is_upper_bound, percent, progress_of
from goco_mpi.report.differences import difference_lines, settings_of
from goco_mpi.report.figures import line_style
from goco_mpi.report.findings import find
from goco_mpi.report.headline import description, headline, progress_text
from goco_mpi.report.penalty_path import overfitting
from goco_mpi.report.run_report import RunReport, changed_keys, is_about_model, shows
from goco_mpi.report.scaling_notes import PADDED, is_padded

if TYPE_CHECKING:
    from jinja2 import Template
    from markupsafe import Markup

LABELS = {"goco_mpi": "goco_mpi", "n_ranks": "ranks", "mpi_library": "MPI library", "mpi_standard": "MPI standard"}
"""Names for entries of the environment, where these are not the key with spaces for underscores."""
MAIN_COUNTERS = ("rank", "host", "threads", "rows", "rounds", "wait_s", "wall_s", "load_s", "peak_mib", "failed")
"""The columns of ``ranks.csv`` that the page shows for every engine."""
MAX_LIST_LETTERS = 200


def build(runs: Sequence[RunReport], gap: float, bases: Sequence[str] = ()) -> str:
    """Return the page about some runs.

    Parameters
    ----------
    runs : sequence of RunReport
    gap : float
        Remaining error, as a fraction of the initial one, to which the page shows the time.
    bases : sequence of str
        Categories to which the coefficients of their columns are relative.

    Raises
    ------
    InputError
        If matplotlib or jinja2 is missing.
    """
    first, model = runs[0], None
    if is_about_model(runs):
        model = {
            "entries": model_summary.entries(first.record),
            "notes": model_summary.notes(first.record.run),
            "progress": progress_text(first, gap),
        }
    titles, rows = without_empty_columns(_titles(gap), [_summary(run, gap) for run in runs])
    return _template("page.html").render(
        title=", ".join(run.name for run in runs),
        version=__version__,
        headline=headline(runs, gap),
        model=model,
        titles=titles,
        shows_consensus=shows(runs, "consensus"),
        runs=[
            {
                "name": run.name,
                "color": line_style(place)["color"],
                "path": str(run.path),
                "description": description(run),
                "slow": slow_text(run.result),
                "summary": rows[place],
                "model": model_summary.sentence(run.record),
                "coefficients": effects.shown_of(run.path, bases),
                "penalty": penalty_path.read(run.path),
                "resources": _resources(run),
                "in_effect": run.record.in_effect_text,
                "findings": [*overfitting(run.record.run), *find(run.facts())],
                "hosts": hosts_table(run.result),
                "ranks": _ranks(run),
            }
            for place, run in enumerate(runs)
        ],
        notes=_notes(runs),
        differences=difference_lines([(run.name, settings_of(run.record)) for run in runs]),
        progress=sections.progress(runs),
        activity=[sections.activity(run, place) for place, run in enumerate(runs)],
        ages=sections.ages(runs),
        layouts=sections.layouts(runs),
        keys=_keys(runs),
        environment=_environment(runs),
    )


def build_of_fit(out: Path, bases: Sequence[str] = ()) -> str:
    """Return the page about the directory of a fit; see `build`."""
    fit = fit_directory.read(out)
    shown = effects.shown_of(out, bases)
    return _template("fit.html").render(
        title=out.resolve().name,
        version=__version__,
        headline=fit_table.description(fit, shown),
        coefficients=shown,
        penalty=penalty_path.read(out),
        iterations=fit_table.iterations(fit),
        work=fit_table.work(fit),
        slow=fit_table.slow_ranks(fit),
    )


def _template(name: str) -> Template:
    try:
        import matplotlib  # noqa: F401
        from jinja2 import Environment, PackageLoader, StrictUndefined
    except ImportError:
        raise InputError("--html needs matplotlib and jinja2: pip install matplotlib jinja2.") from None
    templates = Environment(
        loader=PackageLoader("goco_mpi.report", "templates"),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    templates.filters["code"] = _code
    return templates.get_template(name)


def _code(text: str) -> Markup:
    """Escape a text and convert backquotes to HTML code elements."""
    from markupsafe import Markup, escape

    parts = enumerate(split_code(text))
    return Markup("".join(f"<code>{escape(part)}</code>" if number % 2 else escape(part) for number, part in parts))


def _titles(gap: float) -> list[str]:
    """Return the titles of the cells of `_summary`."""
    progress = ["loss", "remaining error", f"rounds to {percent(gap)}", f"time to {percent(gap)}", "consensus"]
    return ["ranks", "rounds", "time", *progress, "test score", "baseline", "waiting", "rounds/s"]


def _summary(run: RunReport, gap: float) -> list[str]:
    """Return the row of a run in the first table."""
    result, history = run.result, run.record.history
    facts = run.facts()
    rounds, seconds = cost_to(history, "round", gap), cost_to(history, "wall_s", gap)
    known, is_bound = run.measure == "suboptimality", is_upper_bound(progress_of(run.record), gap)
    error = result.get("suboptimality")
    return [
        str(run.n_ranks),
        f"{history['round'][-1]:.0f}",
        number_cell(result.get("wall_s"), "{:.3g} s"),
        number_cell(result.get("loss"), "{:.6g}"),
        UNKNOWN if error is None else percent(error),
        _to_target(rounds, "{:.0f}", is_bound) if known else UNKNOWN,
        _to_target(seconds, "{:.3g} s", is_bound) if known else UNKNOWN,
        number_cell(result.get("consensus_distance"), "{:.2g}") if "consensus" in run.engine.parts else UNKNOWN,
        run.record.score_text or UNKNOWN,
        run.record.baseline_text or UNKNOWN,
        number_cell(100 * facts.waiting if run.n_ranks > 1 else None, "{:.0f} %"),
        number_cell(1.0 / facts.seconds_per_round if facts.seconds_per_round > 0.0 else None, "{:.3g}"),
    ]


def _resources(run: RunReport) -> str:
    """Return a sentence about reading the data and about memory; empty for a simulation."""
    rows = [row for row in run.record.ranks if {"bytes_read", "load_s", "peak_mib"} <= row.keys()]
    if not rows:
        return ""
    read, load_s, peak = (max(float(row[key]) for row in rows) for key in ("bytes_read", "load_s", "peak_mib"))
    size = f" up to {read / 1e6:.3g} MB" if read >= 1e4 else ""
    return f"Loading{size} of data took up to {load_s:.2g} s per rank. A rank used at most {peak:.0f} MiB of memory."


def _to_target(cost: float, form: str, is_bound: bool) -> str:
    return "not reached" if cost == float("inf") else at_most(number_cell(cost, form), is_bound)


def _notes(runs: Sequence[RunReport]) -> list[str]:
    """Return what was not recorded, and why. A note has the names of its runs unless it applies to all."""
    runs_by_note: dict[str, list[str]] = {}
    for run in runs:
        for note in _missing(run):
            runs_by_note.setdefault(note, []).append(run.name)
    return [
        note if len(names) == len(runs) else f"{', '.join(names)}: {note[0].lower()}{note[1:]}"
        for note, names in runs_by_note.items()
    ]


def _missing(run: RunReport) -> list[str]:
    names = {
        "seconds": "Times",
        "layout": "Graph and placement",
        "events": "Events",
        "timeline": "Timeline",
    }
    _ = run.activity, run.age_fractions  # these properties fill run.missing
    notes = [f"{names[key]}: {reason}" for key, reason in run.missing.items() if key in names]
    if is_padded(run.record):
        notes.append(PADDED)
    if run.measure == "loss" and "optimum" in run.engine.parts and not run.record.has_own_model:
        asked = run.record.run["config"].get("record", {}).get("optimum")
        reason = "The optimum was not found." if asked else "The run was made with record.optimum = false."
        notes.append(f"Remaining error: {reason}")
    return notes


def _ranks(run: RunReport) -> Cells:
    """Return the table of the ranks of a run."""
    rows = run.record.ranks
    columns = [name for row in rows[:1] for name in row if name in MAIN_COUNTERS or "counters" in run.engine.parts]
    cells = [[_cell(row.get(name)) for name in columns] for row in rows]
    return without_empty_columns([name.replace("_", " ") for name in columns], cells)


def _cell(value: Any) -> str:
    if isinstance(value, float):
        return number_cell(value, "{:.0f}" if value.is_integer() else "{:.4g}")
    return "" if value is None else str(value)


def _keys(runs: Sequence[RunReport]) -> list[dict[str, Any]]:
    """Return all keys of the experiments with their values. Keys that are not at their default come first."""
    configs = [changed_keys(run.record.run["config"]) for run in runs]
    names = list(dict.fromkeys(name for config in configs for name in config))
    if is_about_model(runs):
        chosen = runs[0].result.get("path", {}).get("parameter")  # its value in the config is not used
        names = [name for name in names if name != chosen and not name.startswith(ONLY_GOSSIP)]
    found = []
    for name in names:
        cells = [config.get(name) for config in configs]
        texts = [UNKNOWN if cell is None else _value(cell[0]) for cell in cells]
        changed = any(cell is not None and cell[1] for cell in cells)
        found.append({"name": name, "values": texts, "changed": changed, "differs": len(set(texts)) > 1})
    return sorted(found, key=lambda key: not (key["changed"] or key["differs"]))


def _environment(runs: Sequence[RunReport]) -> list[dict[str, Any]]:
    """Return the environments of the runs as rows of a table."""
    names = list(dict.fromkeys(name for run in runs for name in run.environment))
    names = [name for name in names if name != "command" or any(run.environment.get(name) for run in runs)]
    return [
        {"name": LABELS.get(name, name.replace("_", " ")), "values": [_entry(name, run.environment) for run in runs]}
        for name in names
    ]


def _entry(name: str, environment: Mapping[str, Any]) -> str:
    value = environment.get(name)
    return shlex.join(map(str, value)) if name == "command" and isinstance(value, list) else _value(value)


def _value(value: Any) -> str:
    """Return a value of a config or an environment as text.

    Examples
    --------
    >>> _value([2, 2, 2]), _value([1, 2]), _value(True), _value(None), _value({"numpy": "2.0"})
    ('2 (each of 3)', '1, 2', 'true', '-', 'numpy 2.0')
    """
    if isinstance(value, list):
        if value and isinstance(value[0], list):  # edges or weights, which may fill pages
            text = str(value)
            checksum = f"... ({len(value)} entries, checksum {zlib.crc32(text.encode()):08x})"
            return text if len(text) <= MAX_LIST_LETTERS else text[:MAX_LIST_LETTERS] + checksum
        if len(value) > 2 and all(one == value[0] for one in value):
            return f"{_value(value[0])} (each of {len(value)})"
        return ", ".join(_value(one) for one in value) or "none"
    if isinstance(value, dict):
        return ", ".join(f"{name} {_value(one)}" for name, one in value.items())
    if isinstance(value, bool):
        return str(value).lower()
    if value is None:
        return UNKNOWN
    return f"{value:g}" if isinstance(value, float) else str(value)
