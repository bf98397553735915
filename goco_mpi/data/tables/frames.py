"""Data frames of pandas, polars and pyarrow, and arrays of their columns, encoded as the tables in files are."""

import functools
import warnings
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import scipy.sparse as sp
from msgspec.structs import replace
from numpy.typing import NDArray

from goco_mpi.config.data_source import NO_TARGET
from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.files.block_files import Block
from goco_mpi.data.input_file import as_input_error
from goco_mpi.data.parsed_source import CellError
from goco_mpi.data.tables import cells
from goco_mpi.data.tables.arrays import take, texts
from goco_mpi.data.tables.cells import check_cells
from goco_mpi.data.tables.columns import Column, Names, Plan, listed
from goco_mpi.data.tables.encoding import Encoding, unseen_notice
from goco_mpi.data.tables.evidence import Findings
from goco_mpi.data.tables.new_rows import with_decimal
from goco_mpi.data.tables.pandas_types import as_printed
from goco_mpi.data.tables.reading import MisfitError, Reading
from goco_mpi.data.tables.summary import TableSummary
from goco_mpi.data.tables.table_rows import TableRows, convert
from goco_mpi.data.tasks import in_order, notify
from goco_mpi.errors import InputError
from goco_mpi.pieces.ranks import Ranks

BLOCK_ROWS = 1 << 16
FIRST_ROWS = 2000
"""Rows of each rank that propose the kinds of the columns."""


def encoding_of(
    frame: Any, group: Ranks, options: tuple[ReaderOption, ...] = (), keys: DataConfig | None = None
) -> Encoding:
    """Return the encoding for the rows that the ranks of a group have together. Collective.

    ``keys`` may ask for bins and pairs.
    """
    config, table = replace(keys or DataConfig(), target=NO_TARGET, reader_options=options), {}

    def own_names() -> list[str]:
        table.update(_columns(frame, None, ReaderOption.STORED_VALUES not in options))
        return list(table)

    def first_rows() -> Findings:
        with as_input_error("X cannot be read"):
            first = table if ReaderOption.FIRST_ROWS in options else _rows(table, 0, FIRST_ROWS)
            return Findings(evidence=reading.of_first_rows(first))

    def summarize(summary: TableSummary) -> tuple[str, Sequence[str]] | None:
        """Add the rows of this rank, or return the arguments of the error for a cell that does not fit."""
        try:
            for rows in _each_block(table, lambda block: reading.rows_of(block, np.float64)):
                summary.add(Block(0, 0), rows)
        except MisfitError as error:
            return str(error), error.columns
        return None

    def convert_all() -> TableSummary:
        summary = TableSummary(reading.plan, config.most_categories)
        for misfit in filter(None, group.gather_or_raise(lambda: summarize(summary))):
            raise MisfitError(*misfit)
        return summary.of_all(group)

    def examine(names: list[str]) -> Findings:
        some = {name: table[name] for name in names}
        return group.on_all_ranks(lambda: Findings().include(*_each_block(some, reading.findings_of))).of_all(group)

    def each_block(use: Callable[[TableRows], Any]) -> Iterator[Any]:
        return _each_block(table, lambda block: use(convert(block, reading.plan, np.float64)))

    names = group.gather_or_raise(own_names)
    for rank, own in enumerate(names):
        if own != names[0]:
            raise InputError(
                f"fit must get the same columns on every rank. Rank 0 has {listed(names[0])}, "
                f"rank {rank} has {listed(own)}."
            )
    reading = Reading(config, Names("X", names[0]), is_typed=True, has_keys=False)
    reading.propose(Findings().include(*group.gather_or_raise(first_rows)).evidence)
    summary = reading.settle(convert_all, examine)
    encoding = reading.encoding(summary, each_block, group)
    if not encoding.columns:
        raise InputError("X is empty: no column has a value.")
    for text in reading.notices(encoding, summary.n_rows) if group.rank == 0 else ():
        notify(text)
    return encoding


def features_of(frame: Any, encoding: Encoding) -> Any:
    """Return the features of a frame's rows: ndarray or csr_array. Its columns are found by name."""
    return _features(_columns(frame, [column.name for column in encoding.columns], encoding.as_printed), encoding)


def offsets_of(frame: Any, encoding: Encoding) -> NDArray[np.float64] | None:
    """Return the offset plus the logarithm of the exposure of a frame's rows; None if the model has neither."""
    if not encoding.has_offsets:
        return None
    labels = _labels(frame) if hasattr(frame, "columns") else []
    plan = replace(encoding.plan, features=(), **encoding.offset_columns(Names("X", list(map(str, labels)))))
    table = _columns(frame, list(plan.wanted()))
    return np.concatenate(_new_rows(table, plan, encoding, lambda rows: rows.targets.offsets))


def fold_keys_of(frame: Any, name: str, by: str, group: Ranks) -> NDArray[np.float64]:
    """Return the keys that a file has for this column as ``groups`` or as ``time``. Collective."""
    table = group.on_all_ranks(lambda: _columns(frame, [name]))
    plan = Plan((), groups=Column(name, "category"))
    if by == "time":
        plan = encoding_of(pa.table(table), group).plan
        plan = replace(plan, features=(), time=plan.features[0])
    parts = group.on_all_ranks(lambda: list(_each_block(table, lambda block: convert(block, plan, np.float64))))
    return np.concatenate([np.empty(0), *(rows.targets.fold_keys for rows in parts)])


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
            check_cells("X", column.name, found)
            if column.words and cells.typed_kind(found.type) in ("number", "boolean") and found.null_count < len(found):
                table[column.name] = _as_categories(found, column, encoding, rule)
    return _features(table, encoding)


def _of_values(values: NDArray[Any]) -> Any:
    try:
        return pa.array(values, from_pandas=True)
    except pa.ArrowException, TypeError, OverflowError:  # mixed types
        return texts(map(str, values))


def _as_categories(numbers: Any, column: Column, encoding: Encoding, rule: str) -> Any:
    """Return numbers as the categories that have their values: an array has 1.0 in the place of 1, 01 or True."""
    known = cells.read_numbers(texts(column.words), encoding.decimal)
    if np.isnan(known).all():
        raise InputError(f"{rule}. Column {column.name!r} has words, such as {column.words[-1][:60]!r}. Got numbers.")
    precision = numbers.type.to_pandas_dtype() if pa.types.is_floating(numbers.type) else np.float64
    with np.errstate(over="ignore"):
        by_value = dict(zip(known.astype(precision).tolist(), column.words, strict=True))
    codes, words = cells.categories_of(cells.words_of(numbers), ())
    pairs = zip(words.to_pylist(), cells.read_numbers(words, ".").tolist(), strict=True)
    exact = set(column.words)
    return take(texts(word if word in exact else by_value.get(value, word) for word, value in pairs), codes)


def _features(table: dict[str, Any], encoding: Encoding) -> Any:
    found = _new_rows(table, encoding.plan, encoding, lambda rows: (encoding.unseen(rows), encoding.features(rows)))
    if notice := unseen_notice(sum((Counter(unseen) for unseen, _ in found), Counter[tuple[str, str]]())):
        warnings.warn(f"X has {notice}", UserWarning, stacklevel=2)
    parts = [features for _, features in found]
    return sp.vstack(parts, format="csr") if encoding.sparse else np.ascontiguousarray(np.concatenate(parts))


def _new_rows(table: dict[str, Any], plan: Plan, encoding: Encoding, use: Callable[[TableRows], Any]) -> list[Any]:
    with as_input_error("X cannot be read"):
        plan = with_decimal(plan, encoding, lambda names: _rows({name: table[name] for name in names}, 0, BLOCK_ROWS))
    return list(_each_block(table, lambda block: use(convert(block, plan, np.float64))))


def _rows(table: Mapping[str, Any], start: int, n_rows: int) -> dict[str, Any]:
    return {name: values.slice(start, n_rows) for name, values in table.items()}


def _each_block(table: Mapping[str, Any], use: Callable[[dict[str, Any]], Any]) -> Iterator[Any]:
    def task(start: int) -> Any:
        try:
            with as_input_error("X cannot be read", CellError):
                return use(_rows(table, start, BLOCK_ROWS))
        except CellError as error:
            advice = error.args[2].partition(". ")[0].rstrip(".") + ". Correct it, or give the column another type."
            found = CellError(*error.args[:2], advice).located("X", start)
            raise MisfitError(str(found), *error.args[3:]) from None

    n_rows = len(next(iter(table.values())))
    return in_order(functools.partial(task, start) for start in range(0, max(1, n_rows), BLOCK_ROWS))


def _columns(frame: Any, wanted: Sequence[str] | None, are_printed: bool = True) -> dict[str, Any]:
    """Return the wanted columns of a frame, or all, as Arrow arrays."""
    if not hasattr(frame, "columns"):
        raise InputError(f"X must be a data frame on every rank, as the model encodes it. Got {type(frame).__name__}.")
    labels = _labels(frame)
    names = Names("X", list(map(str, labels)))
    wanted = wanted or names.all
    table = {}
    for name, place in zip(wanted, names.places(wanted), strict=True):
        with as_input_error(f"X: column {name!r} cannot be read"):
            values = _array(frame[labels[place]])
            check_cells("X", name, values)
            table[name] = as_printed(values, _metadata(frame, place)) if are_printed else values
    return table


def _metadata(frame: Any, place: int) -> Any:
    """Return the metadata of a column's field. pyarrow and polars keep extension types there that pyarrow lacks."""
    if hasattr(frame, "to_series") and not hasattr(frame, "iloc") and hasattr(frame.to_series(place).dtype, "ext_name"):
        return frame.to_series(place).head(0).to_frame().to_arrow().field(0).metadata
    return frame.field(place).metadata if isinstance(frame, pa.Table) else None


def _labels(frame: Any) -> list[Any]:
    return list(frame.column_names if isinstance(frame, pa.Table) else frame.columns)


def _array(column: Any) -> Any:
    if not hasattr(column, "iloc"):
        return column.to_arrow() if hasattr(column, "to_arrow") else column
    try:
        array = pa.array(column, from_pandas=True)
        if not isinstance(getattr(array.type, "value_type", array.type), pa.BaseExtensionType):
            return array
    except pa.ArrowException, TypeError, OverflowError:
        pass
    text = pa.array(column.astype("string"), from_pandas=True)  # mixed types, intervals or periods
    return text.dictionary_encode() if column.dtype == "category" else text
