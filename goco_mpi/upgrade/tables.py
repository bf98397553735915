"""Turn the number of the rules by which releases up to 0.6.0 read a table into explicit decisions.

Rules 0 and 1 are those of 0.1.0, 2 of 0.2.0, 5 of 0.3.0 and 0.4.0, 6 of 0.5.0, and 7 of 0.6.0.

Examples
--------
>>> with_reader_options({"data": {"source": "t.csv", "table_rules": 5}})["data"]["reader_options"][:3]
['raw_edges', 'unchecked_quotes', 'row_numbers']
>>> without_rules({"data": {"table_rules": 6}})
{'data': {'quotes': 'unchecked'}}
"""

from collections.abc import Mapping
from typing import Any

_KEY = "table_rules"
_OPTIONS_UP_TO = {
    0: ("plain_layout", "index_as_feature", "raw_labels"),
    1: (
        *("first_rows", "no_codes", "usual_dates", "any_century", "untyped_text", "marks_are_no_classes"),
        *("marks_as_written", "second_header", "nanoseconds"),
    ),
    2: ("no_amounts",),
    3: ("no_backslashes", "stored_values"),
    5: ("raw_edges",),
    6: ("unchecked_quotes",),
    7: ("row_numbers", "codes_as_numbers", "totals_as_rows", "fewer_forms", "unchecked_names"),
}
"""The values of `goco_mpi.config.reader_options.ReaderOption`, by the last rules that need them."""
_BLOCKS_UP_TO = {"parquet": 4, "csv": 5}
"""The last rules that cut large files of a format into other blocks than today."""


def _options(rules: int) -> list[str]:
    return [name for last, names in _OPTIONS_UP_TO.items() if rules <= last for name in names]


def _without_key(keys: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in keys.items() if key != _KEY}


def _recorded_rules(tables: Mapping[str, Any]) -> int | None:
    """Return the rules of a stored experiment, if it has any. Its ``[data]`` has all keys that its release knew."""
    keys = tables.get("data")
    if not isinstance(keys, Mapping) or "reader_options" in keys:
        return None
    rules = keys.get(_KEY, 2 if "first_year" in keys else 1 if "columns" in keys else 0)
    return rules if isinstance(rules, int) else None


def _given_rules(tables: Mapping[str, Any]) -> Any:
    return keys.get(_KEY) if isinstance(keys := tables.get("data"), Mapping) else None


def with_reader_options(tables: Mapping[str, Any]) -> dict[str, Any]:
    """Return the experiment of a run or a checkpoint, with the options that give the columns of its table."""
    if (rules := _recorded_rules(tables)) is None:
        return dict(tables)
    return {**tables, "data": _without_key(tables["data"]) | {"reader_options": _options(rules)}}


def formats_with_other_blocks(tables: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the formats whose large files the run of a stored experiment has cut into other blocks than today."""
    rules = _recorded_rules(tables)
    return tuple(kind for kind, last in _BLOCKS_UP_TO.items() if rules is not None and rules <= last)


def recorded_fit(record: Any) -> Any:
    """Return the content of ``fit.json`` with the options that give the columns of its table."""
    if not isinstance(record, dict) or "reader_options" in record:
        return record
    if not isinstance(rules := record.get(_KEY), int):
        rules = 2 if record.get("sketch") else 1
    return _without_key(record) | {"reader_options": [*_options(rules), "strict_forms", "early_hashes"]}


def encoding_fields(rules: object, has_grouped: bool, is_plain: bool, keys: Mapping[str, Any]) -> dict[str, Any]:
    """Return the explicit fields of an encoding without them. It has ``grouped`` from rules 2, and ``rules`` from 4."""
    are_printed = has_grouped and isinstance(rules, int) and rules >= 4
    if not are_printed and (has_grouped or not is_plain):  # otherwise it may be a model of an array, without any rules
        keys = {"backslashes": False, **keys}
    return {
        "marks_by_value": has_grouped,
        "time_unit": "us" if has_grouped else "ns",
        "allows_second_header": not has_grouped,
        "as_printed": are_printed,
        "keys": tuple(keys.items()),
    }


def without_rules(tables: Mapping[str, Any]) -> dict[str, Any]:
    """Return the tables of a user without the key for the rules. The manual of 0.6.0 recommended 6 for quotes."""
    if (rules := _given_rules(tables)) is None:
        return dict(tables)
    keys = _without_key(tables["data"])
    if rules == 6 and keys.get("quotes", True) is True:
        keys["quotes"] = "unchecked"
    return {**tables, "data": keys}


def notice_of_rules(tables: Mapping[str, Any]) -> str | None:
    """Return a notice if `without_rules` changes the tables."""
    if (rules := _given_rules(tables)) is None:
        return None
    if without_rules(tables)["data"] != _without_key(tables["data"]):
        return f"data.{_KEY} = {rules} is read as data.quotes = 'unchecked'. Write that instead."
    return f"data.{_KEY} is ignored. A resumed run or fit keeps its columns without this key. Leave it out."


def given_options(tables: Mapping[str, Any]) -> list[str] | None:
    """Return the options for the rules that the tables of a user name; None if they name none."""
    return _options(rules) if (rules := _given_rules(tables)) in range(8) else None
