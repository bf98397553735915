"""The reading of new rows by the encoding of a model, for files and frames alike."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from goco_mpi.config.schema import DataConfig
from goco_mpi.data.tables import cells
from goco_mpi.data.tables.columns import Column, Names, Plan, marks_by_column
from goco_mpi.data.tables.encoding import Encoding
from goco_mpi.data.tables.evidence import Evidence
from goco_mpi.data.tables.kinds import vote

MAX_VOTERS = 1000
"""Columns whose first rows may show the decimal mark."""


def with_keys(plan: Plan, config: DataConfig, names: Names) -> Plan:
    """Return a model's plan with the marks for gaps and the form of dates that the user has given for new rows."""
    own, of_features = marks_by_column(config, names)

    def changed(column: Column, further: tuple[str, ...] = ()) -> Column:
        marks = own.get(names.of_key("missing", column.name), ()) if own else ()
        return replace(
            column,
            missing=column.missing + marks + further,
            date_format=config.date_format or column.date_format,
            first_year=config.first_year or column.first_year,
        )

    others = {
        role: changed(one) for role in ("target", "weights", "offset", "exposure") if (one := getattr(plan, role))
    }
    features = tuple(changed(column, of_features) for column in plan.features)
    missing, by_value = plan.missing + config.marks_of_all, plan.marks_by_value or bool(config.missing)
    return replace(plan, features=features, missing=missing, marks_by_value=by_value, **others)


def with_decimal(
    plan: Plan,
    trained: Encoding,
    first_rows: Callable[[Sequence[str]], Mapping[str, Any]],
    separator: str | None = None,
) -> Plan:
    """Return a plan with the decimal mark that the first rows show, or else with that of the model.

    In the second case 52.125 may be a thousand times too large. Such a cell is therefore refused, unless training had
    this separator of thousands in its column. A later cell with another decimal mark is no number, and is refused too.
    ``separator`` is that of a CSV file.
    """
    columns = {column.name: column for column in plan.columns() if column.kind == "number"}
    evidence = {
        name: Evidence.of(values, None, plan.marks(columns[name]))
        for name, values in first_rows(list(columns)[:MAX_VOTERS]).items()
        if cells.kind_of(values) in (None, "category")
    }
    found = vote(evidence, {name for name, column in columns.items() if column.sign})
    if found.n_points != found.n_commas:
        return replace(plan, decimal=found.mark(trained.decimal))
    grouped = set(columns if trained.grouped is None else trained.grouped)
    has_new_commas = separator == "," and dict(trained.keys).get("separator") != ","
    if trained.decimal == "," and (has_new_commas or (separator is None and trained.grouped is None)):
        grouped.clear()  # these rows have probably another writer
    return replace(plan, ungrouped=frozenset(columns.keys() - grouped))
