"""Read runs and sweeps as variants of an experiment, and compare their costs to a target over several seeds."""

import contextlib
import csv
import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np

from goco_mpi.config.compatibility import with_ranks
from goco_mpi.config.readable_config import readable_config
from goco_mpi.errors import InputError, shell_word
from goco_mpi.record.output_file import unmarked
from goco_mpi.record.run_directory import HISTORY, RunRecord, read_run
from goco_mpi.report.curves import History, cost_to, is_upper_bound, measure, progress_of, relative
from goco_mpi.report.differences import settings_of
from goco_mpi.report.scaling import drop_derived_keys, keys_of_all_seeds, slowness_of
from goco_mpi.report.scaling_notes import is_padded
from goco_mpi.simulate.sweeps.sweep_directory import is_sweep
from goco_mpi.simulate.sweeps.sweep_file import DONE, FAILED, OWN_COLUMNS, RESULTS


@dataclass(frozen=True)
class Variant:
    """Runs of one experiment that differ only in the seed.

    Attributes
    ----------
    name : str
    settings : dict of str to str
        Keys by which this variant differs from others of the same name, with their values.
    histories : list of dict of str to ndarray
        Histories of the runs that succeeded.
    n_failed, n_missing : int
        Numbers of runs that failed, and that were not done yet.
    method : dict
        The keys of the experiment that are not in ``[inject]``; empty if they are unknown.
    slowness : str
        The effect of ``[inject]`` as text; empty without one.
    biases : list of str
        The warnings of the runs whose results may be biased.
    unfinished : list of str
        The warnings of the runs among ``histories`` that were stopped before their end.
    is_padded : bool
        Whether ``inject.work_s`` has lengthened the times.
    score_name : str
        The name of the test score; empty if it is unknown.
    keys : dict
        All settings, as in `goco_mpi.report.differences`; empty if they are unknown.
    """

    name: str
    settings: dict[str, str] = field(default_factory=dict)
    histories: list[History] = field(default_factory=list)
    n_failed: int = 0
    n_missing: int = 0
    method: dict[str, Any] = field(default_factory=dict)
    slowness: str = ""
    biases: list[str] = field(default_factory=list)
    unfinished: list[str] = field(default_factory=list)
    is_padded: bool = False
    score_name: str = ""
    keys: dict[str, Any] = field(default_factory=dict)

    @property
    def label(self) -> str:
        """Name and settings in one line."""
        parts = [self.name] if self.name else []
        return ", ".join([*parts, *(_setting(*item) for item in self.settings.items())]) or "base experiment"


def _setting(key: str, value: str) -> str:
    """Return a key and its value for a label.

    Examples
    --------
    >>> _setting("seed", "1"), _setting("inject.ranks", "[]"), _setting("inject.ranks", "[0, 3]")
    ('seed=1', 'no slow rank', 'ranks 0 and 3 slow')
    """
    if key != "inject.ranks" or not value.startswith("["):
        return f"{key}={value}"
    first, _, last = value.strip("[]").rpartition(", ")
    return f"ranks {first} and {last} slow" if first else f"rank {last} slow" if last else "no slow rank"


def history_of(run: RunRecord) -> History:
    """Return the `progress_of` a run with the column ``passes``: the rows in its gradients, over the rows per rank.

    Unlike ``shard_gradients``, it does not depend on the size of the shards or batches. It is NaN if that is unknown.
    """
    config, passes_per_shard = run.run["config"], np.nan
    with contextlib.suppress(InputError, KeyError, ZeroDivisionError):
        n_ranks = run.run["environment"]["n_ranks"]
        n_shards = config["data"]["shards"] or with_ranks(readable_config(config), n_ranks).data.n_shards
        drawn = 1.0
        if batch_size := config["method"].get("batch_size"):
            shards_held = n_shards * (config["placement"]["replication"] or min(2, n_ranks)) / n_ranks
            drawn = min(batch_size * shards_held * len(run.ranks) / sum(rank["rows"] for rank in run.ranks), 1.0)
        passes_per_shard = drawn * n_ranks / n_shards
    return {**progress_of(run), "passes": run.history["shard_gradients"] * passes_per_shard}


def _identity(run: RunRecord) -> dict[str, Any]:
    """Return the keys of a run's experiment without the seed, its number of ranks, and whether it is simulated."""
    keys = {key: value for key, value in keys_of_all_seeds(run).items() if key != "seed"}
    return keys | {key: run.run["environment"].get(key) for key in ("n_ranks", "simulated")}


def _variant(name: str, runs: Sequence[RunRecord]) -> Variant:
    """Return the variant of some runs that differ only in the seed."""
    slowness = slowness_of(runs[0].run["config"]["inject"])
    method = {key: value for key, value in _identity(runs[0]).items() if not key.startswith("inject.")}
    return Variant(
        name,
        histories=[history_of(run) for run in runs],
        method=method,
        slowness=slowness,
        biases=[run.bias for run in runs if run.bias],
        unfinished=[run.unfinished for run in runs if run.unfinished],
        is_padded=is_padded(runs[0]),
        score_name=runs[0].score_name,
        keys=settings_of(runs[0]),
    )


def read_variants(paths: Sequence[Path]) -> list[Variant]:
    """Read run directories and directories of sweeps.

    Runs whose experiments differ only in the seed become one variant, which has the name of the first run.

    Raises
    ------
    InputError
        If a directory is neither a run nor a sweep, or is damaged.
    """
    variants: list[Variant] = []
    runs = []
    for path in paths:
        if (path / RESULTS).is_file():
            found = _read_sweep(path / RESULTS)
            if not any(variant.histories or variant.n_failed for variant in found):
                raise InputError(f"The table of the sweep {str(path)!r} has no finished run. {collect_advice(path)}")
            variants += found
        elif is_sweep(path):
            raise InputError(f"The sweep {str(path)!r} has no {RESULTS} yet. {collect_advice(path)}")
        else:
            runs.append(read_run(path))
    variants += _group_runs(runs)
    known = [variant for variant in variants if variant.method]
    drop_derived_keys([variant.method for variant in known], [variant.slowness for variant in known])
    return variants


def collect_advice(path: Path) -> str:
    """Return how to write the table in the directory of a sweep."""
    if not (path / "experiments").is_dir():  # it is no job array
        return "Run goco sweep again to finish it."
    word = shell_word(path)
    advice = f"To write the table of the finished runs: goco sweep SWEEP.toml --collect --out {word}"
    if any(path.glob("runs/*/[0-9]*/run.json")):
        return f"{advice}\nTo compare the numbers of nodes: goco report {word} --scaling"
    return advice


def _group_runs(runs: Sequence[RunRecord]) -> list[Variant]:
    groups: dict[str, list[RunRecord]] = {}
    for run in runs:
        groups.setdefault(json.dumps(_identity(run), sort_keys=True), []).append(run)
    return [_variant(group[0].name, group) for group in groups.values()]


def _read_sweep(path: Path) -> list[Variant]:
    try:
        with path.open(newline="") as file:
            rows = list(csv.DictReader(file))
    except (OSError, UnicodeDecodeError, csv.Error) as error:
        raise InputError(f"{str(path)!r} cannot be read: {error}.") from None
    own = ("member", "variant", "run", "status", "reason", *OWN_COLUMNS, *HISTORY)
    if not rows or not {*own} <= {*rows[0]} or any(None in row.values() for row in rows):
        raise InputError(f"{str(path)!r} is not the table of a sweep, or damaged. {collect_advice(path.parent)}")
    rows = [{key: unmarked(str(cell)) for key, cell in row.items()} for row in rows]
    keys = [key for key in rows[0] if key not in own or key == "ranks"]
    varying = [key for key in keys if len({row[key] for row in rows}) > 1]
    members: dict[tuple[str, str], list[dict[str, str]]] = {}
    for row in rows:
        members.setdefault((row["member"], row["ranks"]), []).append(row)
    groups: dict[tuple[str, ...], list[list[dict[str, str]]]] = {}
    for member in members.values():
        groups.setdefault((member[0]["variant"], *(member[0][key] for key in varying)), []).append(member)
    try:
        return [
            _variant_of_sweep(path.parent, name, dict(zip(varying, values, strict=True)), group)
            for (name, *values), group in groups.items()
        ]
    except ValueError as error:
        raise InputError(f"{str(path)!r} is damaged: {error}. {collect_advice(path.parent)}") from None


def _variant_of_sweep(
    out: Path, name: str, settings: dict[str, str], members: Sequence[Sequence[dict[str, str]]]
) -> Variant:
    """Return a variant from the rows of its members. Without their run directories, the passes are unknown."""
    done = [rows for rows in members if rows[0]["status"] == DONE]
    histories = [{key: np.array([float(row[key] or "nan") for row in rows]) for key in HISTORY} for rows in done]
    variant = Variant(name, histories=[*histories])
    with contextlib.suppress(InputError):
        runs = [read_run(out / "runs" / rows[0]["run"]) for rows in done]
        if runs:
            variant = _variant(
                name, [replace(run, history=_with_further(own, run)) for run, own in zip(runs, histories, strict=True)]
            )
    n_failed = sum(rows[0]["status"] == FAILED for rows in members)
    return replace(variant, settings=settings, n_failed=n_failed, n_missing=len(members) - len(done) - n_failed)


def _with_further(history: dict[str, Any], run: RunRecord) -> dict[str, Any]:
    """Return the history from the table of a sweep, with the columns that only the run directory has."""
    return run.history | history if len(run.history["round"]) == len(history["round"]) else history


def measure_variants(variants: Sequence[Variant]) -> str:
    """Return the column by which variants are compared (`goco_mpi.report.curves.measure`)."""
    return measure(history for variant in variants for history in variant.histories)


def median_cost(variant: Variant, cost: str, target: float, column: str = "suboptimality") -> tuple[float, int]:
    """Return the median cost to a target over the seeds, and the number of seeds that reached it.

    The cost is infinite for a run that failed or did not reach the target. For an even number of runs the lower of the
    two middle costs is returned, as their mean may be infinite.
    """
    costs = [cost_to(history, cost, target, column) for history in variant.histories]
    costs += [float("inf")] * variant.n_failed
    median = float("nan") if np.isnan(costs).any() else lower_median(costs)
    return median, sum(value < float("inf") for value in costs)


def lower_median(values: Sequence[float]) -> float:
    """Return the middle value, or the lower of the two middle ones; inf if there are none."""
    return sorted(values)[(len(values) - 1) // 2] if values else float("inf")


def is_median_bound(variant: Variant, cost: str, target: float, column: str) -> bool:
    """Return whether `median_cost` may be too high, as it depends on a cost that `is_upper_bound`."""
    median = median_cost(variant, cost, target, column)[0]
    bounded = [history for history in variant.histories if is_upper_bound(history, target, column)]
    return any(cost_to(history, cost, target, column) >= median for history in bounded)


def best(variants: Sequence[Variant], key: str, target: float) -> list[Variant]:
    """Choose among variants that differ only in ``key`` the one that needs the fewest rounds to a target.

    If several need equally many, or none reaches the target, the one with the lowest final value is chosen.
    """
    column = measure_variants(variants)

    def order(variant: Variant) -> tuple[float, float]:
        ends = [float(relative(history, column)[-1]) for history in variant.histories]
        return median_cost(variant, "round", target, column)[0], lower_median(ends + [float("inf")] * variant.n_failed)

    return first_by(variants, key, order)


def first_by(variants: Sequence[Variant], key: str, order: Callable[[Variant], Any]) -> list[Variant]:
    """Choose among variants that differ only in ``key`` the one with the lowest ``order``.

    Raises
    ------
    InputError
        If no variant has this key.
    """
    if not any(key in variant.settings for variant in variants):
        known = sorted({name for variant in variants for name in variant.settings})
        raise InputError(
            f"--best must be a key that varies in the sweep. Got {key!r}. Known: {', '.join(known) or 'none'}."
        )
    groups: dict[tuple[object, ...], list[Variant]] = {}
    for variant in variants:
        others = tuple(item for item in variant.settings.items() if item[0] != key)
        groups.setdefault((variant.name, others), []).append(variant)
    chosen = [min(group, key=order) for group in groups.values()]
    return [replace(one, method={name: value for name, value in one.method.items() if name != key}) for one in chosen]
