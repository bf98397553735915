"""Readers of tables with named columns: Parquet in row groups, CSV completely."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.schema import DataConfig
from goco_mpi.data.block_source import BlockSource
from goco_mpi.data.input_file import InputFile, as_input_error, import_optional
from goco_mpi.data.readers.array_source import ArraySource
from goco_mpi.data.readers.checks import as_finite, check_shapes
from goco_mpi.data.source import FeatureColumns
from goco_mpi.errors import InputError

BATCH_ROWS = 4096
"""Rows that are decoded at a time: they fit into the processor's cache."""


class ParquetSource(BlockSource):
    """Samples in a Parquet file, or in all Parquet files of a directory. A block is a row group of a file.

    Parameters
    ----------
    config : DataConfig
    wanted : FeatureColumns, optional
        Read only these features, and no targets.
    """

    def __init__(self, config: DataConfig, wanted: FeatureColumns | None = None) -> None:
        parquet = import_optional("pyarrow.parquet", "parquet", config.source)
        self.name, self.dtype, self._subject = config.source, np.dtype(config.dtype), f"data.source {config.source!r}"
        with ExitStack() as stack:
            paths = parquet_files(config.source)
            files = [stack.enter_context(InputFile(path)) for path in paths]
            self.files, self._tables = files, [_open_parquet(parquet, file) for file in files]
            schema = self._tables[0].schema_arrow
            for file, table in zip(files, self._tables, strict=True):
                if not table.schema_arrow.equals(schema):
                    raise InputError(f"{file.subject} must have the same columns as {paths[0]!r}, in this order.")
            self._chosen = choose_columns(self._subject, config, schema, self._whole, wanted)
            sizes = [
                (table, group, table.metadata.row_group(group).num_rows)
                for table in self._tables
                for group in range(table.metadata.num_row_groups)
            ]
            self._groups = [(table, group) for table, group, size in sizes if size]
            self.bounds = np.cumsum([0, *(size for _, _, size in sizes if size)], dtype=np.int64)
            self.feature_names = tuple(self._chosen.features)
            self.n_samples, self.n_features = int(self.bounds[-1]), len(self.feature_names)
            check_shapes(self._subject, (self.n_samples, self.n_features), (self.n_samples,))
            if self._chosen.has_words:
                self.words = self._find_words(str(self._chosen.target))
            stack.pop_all()

    def block_features(self, block: int) -> NDArray[Any]:
        """See `BlockSource`."""
        return self._read(block, self._chosen.features, self.dtype, "feature")

    def block_targets(self, block: int) -> NDArray[np.float64]:
        """See `BlockSource`."""
        start, stop = self.bounds[block : block + 2].tolist()
        if self._chosen.target is None:
            return np.zeros(stop - start)
        if self.words is None:
            return self._read(block, [self._chosen.target], np.dtype(np.float64), "target")[:, 0]
        table, group = self._groups[block]
        with as_input_error(f"{self._subject} cannot be read"):
            column = table.read_row_group(group, [self._chosen.target], use_threads=False).column(0)
            positions: NDArray[np.float64] = np.searchsorted(self.words, column.to_numpy().astype(str)).astype(float)
            return positions

    def _read(self, block: int, names: Sequence[str], dtype: np.dtype[Any], what: str) -> NDArray[Any]:
        start, stop = self.bounds[block : block + 2].tolist()
        out, row = np.empty((stop - start, len(names)), dtype), 0
        table, group = self._groups[block]
        with as_input_error(f"{self._subject} cannot be read"), np.errstate(over="ignore"):
            # One thread: the other processor cores belong to other ranks.
            for batch in table.iter_batches(BATCH_ROWS, [group], list(names), use_threads=False):
                end = row + batch.num_rows
                for column, name in enumerate(names if end <= len(out) else ()):
                    out[row:end, column] = to_numbers(batch.column(name))
                row = end
            if row != len(out):
                raise ValueError(f"a row group has {row} rows instead of {len(out)}")
        try:
            found: NDArray[Any] = as_finite(out, dtype, self._subject, what, start)
        except InputError:
            for place in np.flatnonzero(np.isnan(out).any(axis=0)).tolist():
                check_complete(self._subject, names[place], self._whole(names[place]))
            raise
        return found

    def _find_words(self, name: str) -> NDArray[np.str_]:
        """Return the different words of a column, which is read in groups of rows."""
        found: set[str] = set()
        for table, group in self._groups:
            with as_input_error(f"{self._subject} cannot be read"):
                column = table.read_row_group(group, [name], use_threads=False).column(0)
            if column.null_count:
                check_complete(self._subject, name, self._whole(name))
            found.update(map(str, column.unique().to_pylist()))
        return np.array(sorted(found))

    def _whole(self, name: str) -> Any:
        """Return a column of all files."""
        import pyarrow as pa

        with as_input_error(f"{self._subject} cannot be read"):
            parts = [table.read([name], use_threads=False).column(name) for table in self._tables]
            return pa.chunked_array([chunk for part in parts for chunk in part.chunks], parts[0].type)

    def column(self, name: str) -> NDArray[Any]:
        """See `Source`."""
        check_column(self._subject, "data.partition", name, self._tables[0].schema_arrow.names)
        return to_group_names(self._subject, name, self._whole(name))


def parquet_files(source: str) -> list[str]:
    """Return the Parquet file that ``data.source`` names, or those in the directory and below it, in order of names.

    Raises
    ------
    InputError
        If directories have names such as ``year=2024``, as their columns would be lost.
    """
    if not os.path.isdir(source):  # noqa: PTH112 - Path raises an error if the name is too long
        return [source]
    paths = sorted(str(path) for path in Path(source).rglob("*.parquet"))
    for path in paths:
        if "=" in str(Path(path).relative_to(source).parent):
            raise InputError(
                f"data.source {source!r} has columns in the names of its directories, such as "
                f"{Path(path).parent.name!r}. Write the data without partition columns."
            )
    return paths


def _open_parquet(parquet: Any, file: InputFile) -> Any:
    with as_input_error(f"{file.subject} is not a Parquet file, or damaged"):
        table = parquet.ParquetFile(file, pre_buffer=False)
        if any(table.metadata.row_group(group).num_rows < 0 for group in range(table.metadata.num_row_groups)):
            raise ValueError("a row group has a negative number of rows")
        return table


def read_csv(config: DataConfig, wanted: FeatureColumns | None = None) -> ArraySource:
    """Read a table whose first line names the columns. The arguments are those of `ParquetSource`."""
    csv = import_optional("pyarrow.csv", "parquet", config.source)
    with InputFile(config.source) as file:
        subject = file.subject
        if not file.size:
            raise InputError(f"{subject} is empty.")
        with as_input_error(f"{subject} is not a CSV file"):
            table = csv.read_csv(
                file,
                read_options=csv.ReadOptions(use_threads=False),
                convert_options=csv.ConvertOptions(strings_can_be_null=True),
            )
            names = table.column_names
    if all(_is_number(name) for name in names):
        raise InputError(f"{subject} must name its columns in the first line. Got {', '.join(names[:5])}.")
    if not table.num_rows:
        raise InputError(f"{subject} is empty: it has no line after the names of the columns.")
    chosen = choose_columns(subject, config, table.schema, table.column, wanted)
    features = np.empty((table.num_rows, len(chosen.features)), config.dtype)
    with np.errstate(over="ignore"):
        for column, name in enumerate(chosen.features):
            check_complete(subject, name, table.column(name))
            features[:, column] = to_numbers(table.column(name))
    groups = None if wanted is not None else config.partition_column
    columns = None if groups is None else {groups: to_group_names(subject, groups, table.column(groups))}
    targets, words = np.zeros(table.num_rows), None
    if chosen.target is not None:
        column = table.column(chosen.target)
        if chosen.has_words:
            words, targets = to_words(subject, chosen.target, column)
        else:
            check_complete(subject, chosen.target, column)
            targets = to_numbers(column)
    source = ArraySource(config.source, features, targets, config.dtype, [file], columns)
    source.words, source.feature_names = words, tuple(chosen.features)
    return source


def column_names(source: str, kind: str) -> list[str]:
    """Return the names of the columns of a table; ``kind`` is csv or parquet."""
    with InputFile(parquet_files(source)[0]) as file:
        if kind == "parquet":
            parquet = import_optional("pyarrow.parquet", "parquet", source)
            names: list[str] = _open_parquet(parquet, file).schema_arrow.names
            return names
        csv = import_optional("pyarrow.csv", "parquet", source)
        with as_input_error(f"{file.subject} is not a CSV file"):
            return list(csv.open_csv(file).schema.names)


@dataclass(frozen=True)
class ChosenColumns:
    """The columns of a table that are used.

    Attributes
    ----------
    features : sequence of str
    target : str or None
        None if only the features are read.
    has_words : bool
        Whether the targets are words.
    """

    features: Sequence[str]
    target: str | None
    has_words: bool


def choose_columns(
    subject: str,
    config: DataConfig,
    schema: Any,
    read: Callable[[str], Any],
    wanted: FeatureColumns | None = None,
) -> ChosenColumns:
    """Return the columns of the features and the target.

    Parameters
    ----------
    subject : str
        Beginning of error messages, such as "data.source 'x.csv'".
    config : DataConfig
    schema : pyarrow.Schema
    read : callable (name) -> pyarrow.ChunkedArray
        Returns a column, for error messages.
    wanted : FeatureColumns, optional
        Only these features, and no target.

    Raises
    ------
    InputError
        If a column is missing, has the name of another, or holds no numbers.
    """
    repeated = sorted({name for name in schema.names if schema.names.count(name) > 1})
    if repeated:
        raise InputError(f"{subject} must have columns of different names. Several are called {repeated[0]!r}.")
    target = None
    if wanted is not None:
        names = list(wanted.names or schema.names)
        if missing := [name for name in names if name not in schema.names]:
            raise InputError(
                f"{subject} must have the columns of the training data. It has no {', '.join(map(repr, missing[:5]))}."
            )
    else:
        target = config.target or "target"
        check_column(subject, "data.target", target, schema.names)
        if config.partition_column is not None:
            check_column(subject, "data.partition", config.partition_column, schema.names)
        names = [name for name in schema.names if name not in (target, config.partition_column)]
        if not names:
            raise InputError(f"{subject} is empty: it has no column of features beside {target!r}.")
    others = [name for name in names if not _holds_numbers(schema.field(name).type)]
    if others:
        columns = f"column {others[0]!r}" if len(others) == 1 else f"columns {', '.join(map(repr, others[:5]))}"
        advice = "" if target is None else f" To predict it instead of {target!r}, set --target or data.target."
        raise InputError(
            f"{subject}: {columns} must hold real numbers. Got {_example(read(others[0]))}. Remove it, or encode it "
            "as numbers, with a column of 0 and 1 for each value (pandas.get_dummies). If it names groups of samples, "
            f"use data.partition = 'column:NAME'.{advice}"
        )
    has_words = target is not None and _holds_words(schema.field(target).type)
    if target is not None and not has_words and not _holds_numbers(schema.field(target).type):
        raise InputError(f"{subject}: column {target!r} must hold numbers or words. Got {schema.field(target).type}.")
    return ChosenColumns(names, target, has_words)


def _example(column: Any) -> str:
    """Return the type of a column that holds no numbers, or a word in it."""
    if not _holds_words(column.type):
        return str(column.type)
    words = (str(word) for word in column.to_pylist() if word is not None and not _is_number(str(word)))
    return f"words, such as {next(words, '')!r}"


def _holds_numbers(kind: Any) -> bool:
    import pyarrow as pa

    return bool(pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_boolean(kind))


def _holds_words(kind: Any) -> bool:
    import pyarrow as pa

    value = kind.value_type if pa.types.is_dictionary(kind) else kind
    return bool(pa.types.is_string(value) or pa.types.is_large_string(value) or pa.types.is_string_view(value))


def check_complete(subject: str, name: str, column: Any) -> None:
    """Check that a column has no missing values.

    Raises
    ------
    InputError
        With the number of missing values, and the row of the first one.
    """
    import pyarrow as pa

    if not column.null_count and not pa.types.is_floating(column.type):
        return
    missing = np.flatnonzero(column.is_null(nan_is_null=True).to_numpy())
    if len(missing):
        raise InputError(
            f"{subject}: column {name!r} has {len(missing)} missing value{'s' * (len(missing) > 1)} in {len(column)} "
            f"rows, the first in row {missing[0]} (counted from 0). Remove or impute such rows first."
        )


def to_words(subject: str, name: str, column: Any) -> tuple[NDArray[np.str_], NDArray[np.float64]]:
    """Return the different words of a column in ascending order, and the position of each row's word among them."""
    check_complete(subject, name, column)
    words, positions = np.unique(column.to_numpy().astype(str), return_inverse=True)
    return words, positions.astype(np.float64)


def to_numbers(column: Any) -> NDArray[Any]:
    """Return an Arrow column of numbers as ndarray, with NaN for missing values."""
    import pyarrow as pa

    if pa.types.is_boolean(column.type):
        column = column.cast(pa.uint8())
    values: NDArray[Any] = column.to_numpy(zero_copy_only=False)
    return values


def to_group_names(subject: str, name: str, column: Any) -> NDArray[Any]:
    """Return the column of ``data.partition`` as an ndarray that numpy can sort.

    Raises
    ------
    InputError
        If a value is missing, or is neither text nor a number.
    """
    import pyarrow as pa

    if pa.types.is_nested(column.type):
        raise InputError(
            f"data.partition = 'column:{name}': {subject} must name groups by text or numbers. Got {column.type}."
        )
    if column.null_count:
        raise InputError(
            f"data.partition = 'column:{name}': {subject} must name the group of every sample. "
            f"{column.null_count} samples have none."
        )
    values = column.to_numpy()
    names: NDArray[Any] = values.astype(str) if values.dtype == np.dtype(object) else values
    return names


def check_column(subject: str, parameter: str, name: str, known: list[str]) -> None:
    """Check that a table has a column.

    Raises
    ------
    InputError
        If not.
    """
    if name not in known:
        raise InputError(f"{parameter} = {name!r}: {subject} has no such column. It has {', '.join(known) or 'none'}.")


def _is_number(text: str) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True
