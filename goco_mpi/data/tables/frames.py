"""Data frames of pandas, polars and pyarrow, and arrays of their columns, encoded as the tables in files are."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import scipy.sparse as sp
from msgspec.structs import replace
from numpy.typing import NDArray

from goco_mpi.config.schema import DataConfig
from goco_mpi.data.files.block_files import Block
from goco_mpi.data.input_file import as_input_error
from goco_mpi.data.parsed_source import CellError
from goco_mpi.data.reader_group import ReaderGroup
from goco_mpi.data.tables import cells
from goco_mpi.data.tables.arrays import take, texts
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
    return _features(_columns(frame, [column.name for column in encoding.columns]), encoding)


def offsets_of(frame: Any, encoding: Encoding) -> NDArray[np.float64] | None:
    """Return the offset plus the logarithm of the exposure of a frame's rows; None if the model has neither."""
    if not encoding.has_offsets:
        return None
    labels = _labels(frame) if hasattr(frame, "columns") else []
    plan = replace(encoding.plan, features=(), **encoding.offset_columns(Names("X", list(map(str, labels)))))
    table = _columns(frame, list(plan.wanted()))
    return np.concatenate(list(_each_block(table, plan, lambda rows: rows.targets.offsets)))


def has_names(rows: Any, encoding: Encoding) -> bool:
    """Return whether rows are a frame with named columns. Numbers are only names if training had the same ones."""
    if not hasattr(rows, "columns"):
        return False
    labels = _labels(rows)
    is_as_trained = {column.name for column in encoding.columns} <= set(map(str, labels))
    return is_as_trained or any(isinstance(label, str) for label in labels)


def features_of_array(rows: Any, encoding: Encoding) -> Any:
    """Return the features of rows that have the columns of the training data in their order, without names."""
    rows = rows.toarray() if sp.issparse(rows) else rows
    array = np.asarray(rows, object if isinstance(rows, list | tuple) else None)
    names = [column.name for column in encoding.columns]
    rule = f"X must be a data frame with the columns {listed(names)}, or an array of them in this order"
    if array.shape[1:] != (len(names),):
        raise InputError(f"{rule}, as the model encodes them. Got {type(rows).__name__} of shape {array.shape}.")
    table = {}
    with as_input_error("X cannot be read"):
        for column, values in zip(encoding.columns, array.T, strict=True):
            table[column.name] = found = _of_values(values)
            if column.words and cells.typed_kind(found.type) in ("number", "boolean") and found.null_count < len(found):
                table[column.name] = _as_categories(found, column, encoding, rule)
    return _features(table, encoding)


def _of_values(values: NDArray[Any]) -> Any:
    try:
        return pa.array(values, from_pandas=True)
    except (pa.ArrowException, TypeError, OverflowError):  # mixed types
        return texts(map(str, values))


def _as_categories(numbers: Any, column: Column, encoding: Encoding, rule: str) -> Any:
    """Return numbers as the categories that have their values: an array has 1.0 in the place of 1, 01 or True."""
    known = cells.read_numbers(texts(column.words), encoding.decimal)
    if np.isnan(known).all():
        raise InputError(f"{rule}. Column {column.name!r} has words, such as {column.words[-1][:60]!r}. Got numbers.")
    precision = numbers.type.to_pandas_dtype() if pa.types.is_floating(numbers.type) else np.float64
    with np.errstate(over="ignore"):
        by_value = dict(zip(known.astype(precision).tolist(), column.words, strict=True))
    codes, words = cells.categories_of(numbers, ())
    pairs = zip(words.to_pylist(), cells.read_numbers(words, ".").tolist(), strict=True)
    exact = set(column.words)
    return take(texts(word if word in exact else by_value.get(value, word) for word, value in pairs), codes)


def _features(table: dict[str, Any], encoding: Encoding) -> Any:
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
        raise InputError(f"X must be a data frame on every rank, as the model encodes it. Got {type(frame).__name__}.")
    labels = _labels(frame)
    names = Names("X", list(map(str, labels)))
    wanted = wanted or names.all
    return {name: _array(frame[labels[place]]) for name, place in zip(wanted, names.places(wanted), strict=True)}


def _labels(frame: Any) -> list[Any]:
    return list(frame.column_names if isinstance(frame, pa.Table) else frame.columns)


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
