"""Name each setting in which runs differ, so that a comparison credits no result to the wrong cause."""

import json
from collections.abc import Container, Mapping, Sequence
from typing import Any

from goco_mpi.record.run_directory import RunRecord
from goco_mpi.report.console import printable
from goco_mpi.report.engines import engine_of

NO_EFFECT = "seed", "record.", "checkpoint.", "model.guessed", "method.progress_thread"
KEYS_OF = {
    "max_age": ("method.max_age", "method.age_grows"),
    "momentum": ("method.momentum",),
    "learning_rate": ("method.learning_rate",),
    "replicas": ("placement.replication",),
    "shards": ("data.shards",),
}
"""The keys that a setting in effect replaces. It takes the name of the first."""
IF_ABSENT = {"method.momentum": 0.0, "optimizer": "none", "schedule": "none", "clip": "none"}
"""Default values for the comparison. Other keys that a run lacks belong to a method that it does not have."""
MAX_NAMES, MAX_VALUES = 3, 6


def settings_of(run: RunRecord) -> dict[str, Any]:
    """Return the keys of a run that affect its result, with the settings in effect."""
    ignored = (*NO_EFFECT, "topology.") if engine_of(run.run["config"]).no_gossip else NO_EFFECT
    found = {key: value for key, value in run.experiment.items() if not key.startswith(ignored)}
    for name, value in run.run["result"].get("in_effect", {}).items():
        key, *replaced = KEYS_OF.get(name, (name,))
        found = {one: own for one, own in found.items() if one not in replaced} | {key: value}
    if "momentum" in run.run["result"].get("in_effect", {}):
        found.setdefault("mixing_scale", 1.0)
    found |= {key: value for key, value in IF_ABSENT.items() if found.get(key) is None}
    return found | {"ranks": run.run["environment"].get("n_ranks")}


def difference_lines(named: Sequence[tuple[str, Mapping[str, Any]]], known: Container[str] = ()) -> list[str]:
    """Return a line for each key that has several values, unless it is ``known``. A run without the key has no value.

    Examples
    --------
    >>> difference_lines([("a", {"rounds": 5, "x": 1}), ("b", {"rounds": 5, "x": 2}), ("c", {"x": 1})])
    ['x: 1 (a, c); 2 (b)']
    """
    names_of: dict[str, dict[str, dict[str, None]]] = {}
    for name, settings in named:
        for key, value in settings.items():
            text = "default" if value is None else value if isinstance(value, str) else json.dumps(value)
            names_of.setdefault(key, {}).setdefault(printable(text), {})[printable(name)] = None
    lines = []
    for key, values in names_of.items():
        if len(values) > 1 and key not in known:
            groups = [f"{value} ({_listed(list(names), MAX_NAMES)})" for value, names in values.items()]
            lines.append(f"{key}: {_listed(groups, MAX_VALUES, '; ')}")
    return lines


def print_differences(lines: Sequence[str]) -> None:
    """Print the `difference_lines` under a title, if there are any."""
    if lines:
        print("The runs differ in:", *lines, sep="\n  ")


def _listed(texts: list[str], limit: int, separator: str = ", ") -> str:
    more = [f"{len(texts) - limit} more"] if len(texts) > limit else []
    return separator.join(texts[:limit] + more)
