"""Read the runs of a scaling study, and compare their times on different numbers of ranks."""

import contextlib
import csv
import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np

from goco_mpi.config.compatibility import with_ranks
from goco_mpi.config.default_copies import default_copies
from goco_mpi.config.readable_config import readable_config
from goco_mpi.errors import InputError
from goco_mpi.record.output_file import unmarked
from goco_mpi.record.run_directory import RunRecord, read_run
from goco_mpi.report.curves import (
    SHORTFALL,
    cost_to,
    is_upper_bound,
    measure,
    progress_of,
    resolution,
    sign_of_score,
    with_shortfall,
)
from goco_mpi.report.differences import difference_lines, settings_of
from goco_mpi.report.engines import engine_of
from goco_mpi.report.scaling_notes import (
    PADDED,
    StudyRun,
    cut_batches,
    is_padded,
    long_set_ups,
    shared_nodes,
    single_copies,
    undivided_times,
    unequal_threads,
)
from goco_mpi.simulate.sweeps.sweep_file import RESULTS

N_SAMPLES = "data.synthetic.n_samples"
PROBLEM = ("data.", "model.")
"""Beginnings of the keys that must be the same in all runs."""
BY_METHOD_OR_SIZE = ("data.partition", "data.shards", N_SAMPLES)
"""Keys of the problem that may differ: their defaults depend on the method or the number of ranks."""
NO_EFFECT = (
    "seed",
    "record.",
    "checkpoint.",
    "stop.",
    "simulate.",
    "inject.",
    "method.kind",
    "placement.ranks_per_node",
    "placement.nodes",
)
"""Beginnings of the keys that do not separate lines. ``inject`` and ``method.kind`` are in the label of a line."""


@dataclass(frozen=True)
class Point:
    """The runs of a line on one number of ranks.

    Attributes
    ----------
    n_ranks : int
    simulated : bool
    time_s : float
        Median time of the runs; inf if they did not reach the remaining error, or were stopped.
    speed_up, efficiency : float
        Compared with the same method on the fewest ranks, without slow ranks if there are such runs. NaN if unknown.
    score : float
        Median of the last test scores; NaN without one.
    """

    n_ranks: int
    simulated: bool
    time_s: float
    speed_up: float
    efficiency: float
    score: float = math.nan


@dataclass(frozen=True)
class Line:
    """Runs that differ only in the number of ranks, the size of the data and the seed.

    Attributes
    ----------
    method : str
        With the keys by which runs of the same method differ.
    slowness : str
        Empty without slow ranks.
    points : list of Point
    """

    method: str
    slowness: str
    points: list[Point]

    @property
    def label(self) -> str:
        """Method and slowness in one line."""
        return ", ".join(filter(None, (self.method, self.slowness)))


@dataclass(frozen=True)
class Study:
    """All lines of a scaling study.

    Attributes
    ----------
    weak : bool
        Whether the data grow with the number of ranks.
    gap : float or None
        Remaining error up to which the time is taken; None for the time until the end.
    unit : {'nodes', 'ranks'}
        ``ranks`` if some ranks shared a node.
    lines : list of Line
    notes : tuple of str
        Sentences on the limits of the times.
    has_whole_jobs : bool
        Whether the times include the start, the loading and the evaluation.
    differences : tuple of str
        The settings in which the runs on the most ranks differ.
    score_name : str
        Empty if no run has a test score.
    score_target : str
        The score up to which the time is taken in place of ``gap``, in words.
    """

    weak: bool
    gap: float | None
    unit: str
    lines: list[Line]
    notes: tuple[str, ...] = ()
    has_whole_jobs: bool = False
    differences: tuple[str, ...] = ()
    score_name: str = ""
    score_target: str = ""

    @property
    def whole(self) -> str:
        """The span of the times without a gap, in words."""
        return "of the whole job" if self.has_whole_jobs else "of all rounds"


def read_study(paths: Sequence[Path], gap: float, score: float | None = None) -> Study:
    """Read all finished runs in some directories and below them.

    Parameters
    ----------
    paths : sequence of Path
    gap : float
        Remaining error up to which the time is taken, if all runs have recorded it.
    score : float, optional
        The test score up to which the time is taken instead.

    Raises
    ------
    InputError
        If there are no runs, or they do not belong to one study.
    """
    directories = _run_directories(paths)
    parents = {path.parent for path in directories}  # a single run that had the same --out as the study
    notes = [f"{str(path)!r} is left out: the study's runs are inside it." for path in directories if path in parents]
    runs = [read_run(path) for path in directories if path not in parents]
    for run in runs:
        if run.run["result"]["wall_s"] is None:
            raise InputError(f"{str(run.path)!r} was simulated without time. Simulate it with --time.")
    weak = _is_weak(runs)
    score_name = max(run.score_name for run in runs)
    if score is not None and not all(run.score_name for run in runs):
        raise InputError("--test-score needs runs with a test score. Run them with test rows, or leave the option out.")
    known = score is None and measure(run.history for run in runs) == "suboptimality"
    has_whole_jobs = (
        score is None and not known and all("job_s" in run.run["result"] for run in runs if not run.unfinished)
    )
    if score is None:
        times_s = [_time_s(run, gap if known else None, "job_s" if has_whole_jobs else "wall_s") for run in runs]
    else:
        sign = sign_of_score(score_name, (run.history for run in runs))
        times_s = [cost_to(with_shortfall(run.history, sign), "wall_s", -sign * score, SHORTFALL) for run in runs]
    timed = [
        StudyRun(run, label, _n_ranks(run), _is_simulated(run), time_s)
        for run, label, time_s in zip(runs, _method_labels(runs, _variant_names(paths)), times_s, strict=True)
    ]
    lines = _lines(timed, weak)
    shared = list(shared_nodes(timed))
    if (known or score is not None) and (note := resolution(map(progress_of, runs))):
        notes.append(note)
    if not weak:
        notes += undivided_times(timed)
    elif runs[0].has_own_model:
        notes += cut_batches(timed)
    if shared:
        notes += [*shared, *unequal_threads(timed)]
    notes += [*single_copies(timed), *long_set_ups(timed)]
    if any(map(is_padded, runs)):
        notes.append(PADDED)
    notes += [
        f"{run.path} took at most {one.time_s:.3g} s: it reached the error in rounds that its history lacks."
        for run, one in zip(runs, timed, strict=True)
        if known and is_upper_bound(progress_of(run), gap)
    ]
    notes += [f"{run.path}. {run.bias}" for run in runs if run.bias]
    notes += [run.unfinished for run in runs if run.unfinished]
    most = max(one.n_ranks for one in timed)
    largest = [(one.method, settings_of(one.record)) for one in timed if one.n_ranks == most]
    return Study(
        weak=weak,
        gap=gap if known else None,
        unit="ranks" if shared else "nodes",
        lines=lines,
        notes=tuple(notes),
        has_whole_jobs=has_whole_jobs,
        differences=tuple(difference_lines(largest)),
        score_name=score_name,
        score_target="" if score is None else f"a test {score_name} of {score:g}",
    )


def _lines(timed: Sequence[StudyRun], weak: bool) -> list[Line]:
    """Return the medians of the runs that differ only in the seed, by method and slowness."""
    groups: dict[tuple[str, str], dict[tuple[int, bool], list[StudyRun]]] = {}
    for one in timed:
        line = groups.setdefault((one.method, slowness_of(one.record.run["config"]["inject"])), {})
        line.setdefault((one.n_ranks, one.is_simulated), []).append(one)
    medians = {
        line: {place: median(one.time_s for one in each) for place, each in groups[line].items()}
        for line in sorted(groups)
    }

    def with_score(point: Point, line: tuple[str, str]) -> Point:
        scores = [one.record.run["result"].get("test_score") for one in groups[line][point.n_ranks, point.simulated]]
        return point if None in scores else replace(point, score=median(scores))

    return [
        Line(*line, [with_score(point, line) for point in _points(own, medians.get((line[0], ""), own), weak)])
        for line, own in medians.items()
    ]


def _variant_names(paths: Sequence[Path]) -> dict[str, str]:
    """Return the names that sweeps have given their runs, by the name of the directory of a run."""
    names: dict[str, str] = {}
    for path in paths:
        with contextlib.suppress(OSError, ValueError, KeyError, csv.Error), (path / RESULTS).open(newline="") as file:
            names |= {
                row["run"].partition("/")[0]: unmarked(row["variant"]) for row in csv.DictReader(file) if row["run"]
            }
    return names


def _run_directories(paths: Sequence[Path]) -> list[Path]:
    found: dict[Path, Path] = {}
    for path in paths:
        files = [file for file in sorted(path.rglob("run.json")) if not file.parent.name.startswith(".")]
        if not files:
            raise InputError(f"--scaling needs finished runs, and there are none in {str(path)!r} or below it.")
        found |= {file.resolve(): file.parent for file in files}
    return list(found.values())


def _n_ranks(run: RunRecord) -> int:
    return int(run.run["environment"]["n_ranks"])


def _is_simulated(run: RunRecord) -> bool:
    return bool(run.run["environment"].get("simulated"))


def keys_of_all_seeds(run: RunRecord) -> dict[str, Any]:
    """Return the keys of a run's experiment, without the penalty that a trial has chosen for its seed."""
    is_chosen = "model.l2" in run.run["config"].get("decided", ())
    return run.experiment | {"model.l2": None, "model.search": True} if is_chosen else run.experiment


def _is_weak(runs: Sequence[RunRecord]) -> bool:
    """Return whether the data grow with the number of ranks, after a check that the runs belong together."""
    configs = [keys_of_all_seeds(run) for run in runs]
    for run, config in zip(runs, configs, strict=True):
        for key in config.keys() | configs[0].keys():
            if key.startswith(PROBLEM) and key not in BY_METHOD_OR_SIZE and config.get(key) != configs[0].get(key):
                raise InputError(
                    f"--scaling needs runs with the same data and model. {key} is {configs[0].get(key)!r} in "
                    f"{str(runs[0].path)!r} and {config.get(key)!r} in {str(run.path)!r}."
                )
    if len({_n_ranks(run) for run in runs}) < 2:
        raise InputError(f"--scaling needs runs on different numbers of ranks. All have {_n_ranks(runs[0])}.")
    size, samples = N_SAMPLES, [config[N_SAMPLES] for config in configs]
    if runs[0].has_own_model and all(config.get("method.batch_size") for config in configs):  # a batch for each shard
        size = "data.shards"
        samples = [with_ranks(readable_config(run.run["config"]), _n_ranks(run)).data.n_shards for run in runs]
    if len(set(samples)) == 1:
        return False
    if len({n_samples / _n_ranks(run) for n_samples, run in zip(samples, runs, strict=True)}) == 1:
        return True
    raise InputError(
        f"--scaling needs runs whose {size} is the same (strong scaling) or proportional to the number of ranks "
        "(weak scaling). Neither is true. Give only the runs of one study."
    )


def _method_labels(runs: Sequence[RunRecord], names: Mapping[str, str]) -> list[str]:
    """Return the name of each run's variant or else of its method, with the keys by which runs of that name differ."""
    methods = [str(run.run["config"]["method"]["kind"]) for run in runs]
    kinds = [
        names.get(run.path.name) or names.get(run.path.parent.name) or method
        for run, method in zip(runs, methods, strict=True)
    ]
    settings = [_settings(run) | {"method.kind": method} for run, method in zip(runs, methods, strict=True)]
    pairs = zip(runs, settings, strict=True)
    _mark_default_copies([(run, own) for run, own in pairs if engine_of(run.run["config"]).has_solver])
    slowness = [slowness_of(run.run["config"]["inject"]) for run in runs]
    drop_derived_keys(settings, list(zip(kinds, slowness, strict=True)))
    labels = []
    for kind, own in zip(kinds, settings, strict=True):
        others = [other for other_kind, other in zip(kinds, settings, strict=True) if other_kind == kind]
        varying = [key for key in own if any(other.get(key) != own[key] for other in others)]
        labels.append(", ".join([kind, *(f"{key}={own[key]}" for key in varying)]))
    return labels


def _settings(run: RunRecord) -> dict[str, str]:
    """Return the keys that separate lines, with their values as text."""
    return {
        key: json.dumps(value)
        for key, value in run.experiment.items()
        if key == "data.partition" or not key.startswith((*NO_EFFECT, *PROBLEM))
    }


def drop_derived_keys(settings: Sequence[dict[str, Any]], cases: Sequence[object]) -> None:
    """Drop the keys whose defaults follow from others, unless two runs of one case differ in nothing else."""
    for key in ("method.age_grows", "method.rates"):
        values: dict[str, set[str]] = {}
        for own, case in zip(settings, cases, strict=True):
            rest = case, sorted({**own, key: None}.items())
            values.setdefault(repr(rest), set()).add(repr(own.get(key)))
        if all(len(found) == 1 for found in values.values()):
            for own in settings:
                own.pop(key, None)


def _mark_default_copies(runs: Sequence[tuple[RunRecord, dict[str, str]]]) -> None:
    """Keep runs on one line if their number of copies differs only because the default grows with the ranks."""
    key = "placement.replication"
    if len({settings.get(key) for _, settings in runs}) > 1:
        for run, settings in runs:
            if settings.get(key) == str(default_copies(readable_config(run.run["config"]), _n_ranks(run))[0]):
                settings[key] = "default"


def slowness_of(inject: Mapping[str, Any]) -> str:
    """Return the injected slowness as text, without that of all ranks (``work_s``).

    Examples
    --------
    >>> slowness_of({"kind": "slow", "ranks": [0], "factor": 10.0, "work_s": 0.1})
    '1 slow (10 x)'
    """
    parts = []
    if inject["kind"] in ("slow", "persistent") and inject["ranks"]:
        parts.append(f"{len(inject['ranks'])} slow ({inject['factor']:g} x)")
    for key in ("probability", "delay_s", "message_loss", "freezes"):
        if inject.get(key) and (key == "freezes" or np.any(inject[key])):
            parts.append(f"{key}={json.dumps(inject[key])}")
    return ", ".join(parts)


def _time_s(run: RunRecord, gap: float | None, column: str) -> float:
    if gap is not None:
        return cost_to(run.history, "wall_s", gap)
    return math.inf if run.unfinished else float(run.run["result"][column])


def _points(
    own: Mapping[tuple[int, bool], float], undisturbed: Mapping[tuple[int, bool], float], weak: bool
) -> list[Point]:
    """Return the points of a line, compared with the same method without slow ranks."""
    points = []
    for (n_ranks, simulated), time_s in sorted(own.items()):
        # The fewest ranks; if there is a recorded and a simulated run, the one of the same type.
        known = [(n, other != simulated, first_s) for (n, other), first_s in undisturbed.items() if first_s < math.inf]
        first, _, first_s = min(known, default=(n_ranks, False, math.nan))
        speed_up = first_s / time_s if time_s > 0.0 else math.nan
        points.append(Point(n_ranks, simulated, time_s, speed_up, speed_up if weak else speed_up * first / n_ranks))
    return points
