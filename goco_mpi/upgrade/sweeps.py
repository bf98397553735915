"""Read a sweep file as the release up to 0.6.0 did that has begun its directory.

The names of its runs were checksums of all defaults, so a member is found by the experiment in its record.

Examples
--------
>>> tables = member_tables({"model": {"kind": "logistic", "search": True}}, Rules(3, ("strict_forms",)))
>>> tables["model"], tables["data"]
({'kind': 'logistic', 'search': False}, {'source': 'digits', 'reader_options': ['strict_forms']})
"""

import re
from collections.abc import Container, Iterable, Mapping
from pathlib import PurePath
from typing import Any, NamedTuple

from goco_mpi.upgrade.experiments import Tables, is_of_earlier_release, recorded_experiment, without_search
from goco_mpi.upgrade.tables import given_options

_OF_EDITION_1 = ("one_span", "csr_rows")
_STRICT = "strict_forms"
_DEFAULTS = {"stop.shutdown_s": 60.0, "stop.sum_wait_s": 3600.0}
"""Values that some releases have recorded for a key that was not set."""


class Rules(NamedTuple):
    """The defaults of a stored member, and the options of its reader that do not follow from them."""

    edition: int
    options: tuple[str, ...]


def is_earlier_name(name: str) -> bool:
    """Return whether an earlier release has given this name to a member. Today's names are longer."""
    return re.fullmatch("[0-9a-f]{16}", name) is not None


def earlier_default_names(given: PurePath, resolved: PurePath) -> tuple[str, str]:
    """Return the names that the commands of 0.1.0 have given to the directory of a sweep file."""
    return resolved.parent.name if resolved.stem == "sweep" and resolved.parent.name else resolved.stem, given.stem


def of_experiment_file(tables: Tables) -> Tables:
    """Return the experiment file of a member as a record, which also has the keys without a value."""
    return tables | {"data": {"first_year": None, **tables["data"]}} if "path" in tables else tables


def possible_rules(records: Iterable[Mapping[str, Any]]) -> list[list[Rules]]:
    """Return the rules that stored members may have had, the likeliest first. One sweep may mix those of one list."""
    editions, others, readings = set[int](), set[int](), set[tuple[str, ...]]()
    for tables in records:
        options = recorded_experiment(tables)["data"]["reader_options"]
        readings.add(tuple(name for name in options if name not in _OF_EDITION_1))
        if is_of_earlier_release(tables):
            editions.add(tables.get("edition", 1))
        else:  # this release has continued it
            others |= {1} if _OF_EDITION_1[0] in options else {2, 3, 4}
    return [
        [Rules(edition, options) for options in sorted(readings) if (_STRICT in options) == is_strict]
        for edition in (*sorted(editions, reverse=True), *sorted(others - editions, reverse=True))
        for is_strict in sorted({_STRICT in options for options in readings})
    ]


def member_tables(given: Mapping[str, Any], rules: Rules, method_keys: Container[str] = ()) -> Tables:
    """Return the tables of a member, for `given_experiment`. Old keys in the sweep file overrule the ``rules``."""
    found = without_search({"edition": rules.edition, **given})
    if "preconditioned" in method_keys:  # gossip was plain by default, and had fewer rounds
        found = {"rounds": 200, **found, "method": {"preconditioned": False, **found.get("method", {})}}
    if found.get("method", {}).get("kind") == "choco":  # it had no momentum, and left out that of the base
        found["method"].pop("momentum", None)
    if ".py:" in str(found.get("model", {}).get("kind")) and not _had_short_max_age(found):
        found["decided"] = ["method.max_age"]
    if isinstance(data := found.setdefault("data", {}), dict):
        if (options := given_options(given)) is None:
            options = [name for name in rules.options if name != _STRICT]
        is_loose = data.get("loose_forms", _STRICT not in rules.options)
        data["reader_options"] = [*options, *_OF_EDITION_1 * (found["edition"] == 1), *[_STRICT] * (not is_loose)]
    return found


def _had_short_max_age(tables: Tables) -> bool:
    """Return whether 0.6.0 gave a model of the user the limit of 2 rounds, which only GOCO with replicas got."""
    placement = tables.get("placement", {})
    has_replicas = placement.get("replication") != 1 and placement.get("kind") != "uncoded"
    return bool(has_replicas and tables.get("method", {}).get("kind", "goco") == "goco")


def has_plain_rates(recorded: Mapping[str, Any]) -> bool:
    """Return whether a member is from before 0.5.0. Its default rates ignored the time, and no limit of age grew."""
    return is_of_earlier_release(recorded) and "age_grows" not in recorded["method"]


def comparable(keys: Mapping[str, Any], are_rates_plain: bool) -> dict[str, Any]:
    """Return the keys of a checked experiment, with dots, in a form that all releases share."""
    found = {key: value for key, value in keys.items() if key not in _DEFAULTS or value not in (None, _DEFAULTS[key])}
    found.pop("data.encoding", None)  # these releases have guessed it, and the sweep file may now name it
    if found.get("method.progress_thread") is False:  # their default
        found["method.progress_thread"] = None
    if found["data.quotes"] is True and "unchecked_quotes" in found["data.reader_options"]:
        found["data.quotes"] = "unchecked"
    if are_rates_plain:
        found.pop("method.age_grows", None)
    return found
