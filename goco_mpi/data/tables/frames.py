"""Data frames of pandas, polars and pyarrow, encoded as the tables in files are."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import scipy.sparse as sp

from goco_mpi.config.schema import DataConfig
from goco_mpi.data.files.block_files import Block
from goco_mpi.data.input_file import as_input_error
from goco_mpi.data.parsed_source import CellError
from goco_mpi.data.reader_group import ReaderGroup
from goco_mpi.data.tables.columns import Column, Names, Plan, infer, listed
from goco_mpi.data.tables.encoding import Encoding
from goco_mpi.data.tables.summary import TableSummary
from goco_mpi.data.tables.table_rows import TableRows, convert
from goco_mpi.data.tasks import in_order, notify
from goco_mpi.errors import InputError

BLOCK_ROWS = 1 << 16


def encoding_of(frame: Any, group: ReaderGroup) -> Encoding:
    """Return the encoding for the rows that the ranks of a group have together. Collective."""
    config, table = DataConfig(), {}

    def kinds() -> list[Column]:
        table.update(_columns(frame, None))
        with as_input_error("X cannot be read"):
            notice = notify if group.rank == 0 else lambda text: None
            return [infer(name, values, config, notice=notice) for name, values in table.items()]

    def summarize() -> TableSummary:
        summary = TableSummary(plan, config.max_categories)
        for rows in _each_block(table, plan, lambda rows: rows):
            summary.add(Block(0, 0), rows)
        return summary

    found = group.gather_or_raise(kinds)
    names = [[column.name for column in columns] for columns in found]
    for rank, own in enumerate(names):
        if own != names[0]:
            raise InputError(
                f"fit must get the same columns on every rank. Rank 0 has {listed(names[0])}, "
                f"rank {rank} has {listed(own)}."
            )
    precedence = ("other", "category", "date", "duration", "number", "boolean", "empty")
    plan = Plan(tuple(min(same, key=lambda one: precedence.index(one.kind)) for same in zip(*found, strict=True)))
    if others := [column.name for column in plan.features if column.kind == "other"]:
        raise InputError(f"X: column {listed(others)} must hold real numbers, words or dates. Remove it.")
    return TableSummary(plan, config.max_categories).include(group.gather_or_raise(summarize)).encoding(plan)


def features_of(frame: Any, encoding: Encoding) -> Any:
    """Return the features of a frame's rows: ndarray or csr_array. Its columns are found by name."""
    table = _columns(frame, [column.name for column in encoding.columns])
    parts = list(_each_block(table, encoding.plan, encoding.features))
    return sp.vstack(parts, format="csr") if encoding.sparse else np.ascontiguousarray(np.concatenate(parts))


def _each_block(table: dict[str, Any], plan: Plan, use: Callable[[TableRows], Any]) -> Iterator[Any]:
    def task(start: int) -> Any:
        with as_input_error("X cannot be read"):
            try:
                return use(
                    convert({name: part.slice(start, BLOCK_ROWS) for name, part in table.items()}, plan, np.float64)
                )
            except CellError as error:
                raise CellError(*error.args[:2], ". Correct it, or give the column another type.").located(
                    "X", start
                ) from None

    n_rows = len(next(iter(table.values())))
    return in_order(functools.partial(task, start) for start in range(0, max(1, n_rows), BLOCK_ROWS))


def _columns(frame: Any, wanted: Sequence[str] | None) -> dict[str, Any]:
    """Return the wanted columns of a frame, or all, as Arrow arrays."""
    if not hasattr(frame, "columns"):
        columns = f" with the columns {listed(wanted)}" if wanted else " on every rank"
        raise InputError(f"X must be a data frame{columns}, as the model encodes them. Got {type(frame).__name__}.")
    labels = list(frame.column_names if isinstance(frame, pa.Table) else frame.columns)
    names = Names("X", list(map(str, labels)))
    wanted = wanted or names.all
    return {name: _array(frame[labels[place]]) for name, place in zip(wanted, names.places(wanted), strict=True)}


def _array(column: Any) -> Any:
    if not hasattr(column, "iloc"):
        return column.to_arrow() if hasattr(column, "to_arrow") else column
    try:
        array = pa.array(column, from_pandas=True)
        if not isinstance(getattr(array.type, "value_type", array.type), pa.BaseExtensionType):
            return array
    except (pa.ArrowException, TypeError, OverflowError):
        pass
    text = pa.array(column.astype("string"), from_pandas=True)  # mixed types, intervals or periods
    return text.dictionary_encode() if column.dtype == "category" else text
