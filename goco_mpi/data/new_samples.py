"""New samples for a trained model, which are read once, in blocks, and need no targets."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
from msgspec.structs import replace

from goco_mpi.config.schema import DataConfig
from goco_mpi.core.preparation import Preparation
from goco_mpi.data.files.block_files import Block, BlockFiles
from goco_mpi.data.files.text_files import TextFiles
from goco_mpi.data.input_file import as_input_error
from goco_mpi.data.parsed_source import CellError
from goco_mpi.data.reader_group import ReaderGroup
from goco_mpi.data.readers import open_unlabelled
from goco_mpi.data.readers.formats import TABLES, find_files
from goco_mpi.data.readers.svmlight import parse_lines
from goco_mpi.data.tables.columns import Column
from goco_mpi.data.tables.encoding import Encoding
from goco_mpi.data.tables.table_files import TableFiles, open_table
from goco_mpi.data.tables.table_rows import convert
from goco_mpi.errors import InputError


@dataclass(eq=False)
class NewRows:
    """The rows of a block.

    Attributes
    ----------
    features : ndarray or csr_array
    keys : list of pyarrow.ChunkedArray
        The columns that are passed on.
    unseen : dict of str to int
        For some columns, the number of values of a kind that training has not seen.
    """

    features: Any
    keys: list[Any] = field(default_factory=list)
    unseen: dict[str, int] = field(default_factory=dict)


class NewSamples:
    """Samples in any format that training reads, as features of a trained model.

    Parameters
    ----------
    config : DataConfig
    prepared : Preparation
        Of the training.
    n_features : int
    keys : sequence of str
        Columns to pass on.

    Attributes
    ----------
    content : BlockFiles or None
        None for formats that hold arrays.
    notices : list of str
    """

    def __init__(self, config: DataConfig, prepared: Preparation, n_features: int, keys: Sequence[str] = ()) -> None:
        self._config, self._prepared, self._n_features, self._keys = config, prepared, n_features, keys
        self._kind, files = find_files(config)
        self.content: BlockFiles | None = TextFiles(files) if self._kind == "svmlight" else None
        self.notices: list[str] = []
        trained = None if prepared.encoding is None else Encoding.from_array(prepared.encoding)
        self._is_plain = trained is None or trained.is_plain
        if self._kind not in TABLES:
            if keys:
                raise InputError(
                    f"--key needs a table with named columns. The format of {config.source!r} is {self._kind}."
                )
            if self.content:
                self._check_encoding(None)
            return
        if trained is None and prepared.feature_names is not None:
            trained = _numbers(prepared.feature_names.tolist())
        self.content = table = open_table(self._kind, config, files, trained)
        trained = trained or _numbers([name for name in table.names().all if name not in (*table.index, *keys)])
        columns = tuple(replace(one, date_format=config.date_format or one.date_format) for one in trained.columns)
        self._encoding = replace(
            trained, columns=columns, decimal=table.decimal, missing=trained.missing + config.missing
        )
        self._check_width(trained.n_features)
        table.names().places(column.name for column in columns)
        for key in keys:
            if table.names().place(key) is None:
                raise InputError(f"--key {key!r}: {table.subject(0)} has no such column.")
        self.notices = table.notices

    def blocks(self) -> Iterator[tuple[int, Callable[[], Callable[[], NewRows]]]]:
        """Yield the file of each block, and a function to call at once if it is wanted, which returns its reader."""
        if self.content is not None:
            try:
                for block, _ in self.content.share(ReaderGroup()):
                    yield block.file, functools.partial(self._reader, self.content, block)
            finally:
                self.content.close()
            return
        with open_unlabelled(self._kind, self._config) as source:
            self._check_encoding(source.stored_encoding)
            self._check_width(source.n_features)
            length = max(1, source.block_bytes // max(1, source.row_bytes))

            def reader(start: int) -> Callable[[], NewRows]:
                return functools.partial(NewRows, source.features(start, min(start + length, source.n_samples)))

            for start in range(0, source.n_samples, length):
                yield 0, functools.partial(reader, start)

    def _reader(self, content: BlockFiles, block: Block) -> Callable[[], NewRows]:
        fetch = content.fetch(block)
        if isinstance(content, TableFiles):
            return lambda: self._table_rows(content, block, fetch())
        first = 1 if self._prepared.first_feature is None else int(self._prepared.first_feature)
        return lambda: NewRows(parse_lines(fetch(), np.dtype(np.float64)).matrix(first, self._n_features))

    def _table_rows(self, files: TableFiles, block: Block, content: Any) -> NewRows:
        encoding, names = self._encoding, files.names(block.file)
        wanted = encoding.plan.wanted()
        by_place = dict(zip(names.places(wanted), wanted, strict=True))
        keys = [by_place.get(names.places([key])[0], key) for key in self._keys]
        table = files.columns(block, content, wanted | dict.fromkeys(keys, False))
        with as_input_error(f"{files.subject(block.file)} cannot be read", CellError):
            rows = convert(table, encoding.plan, np.float64)
        positions = encoding.positions(rows)
        unseen = dict(
            zip((column.name for column in encoding.categorical), (positions < 0).sum(axis=1).tolist(), strict=True)
        )
        for place in np.flatnonzero(rows.counts < rows.n_rows).tolist():
            column = encoding.numeric[place]
            if np.isnan(column.mean):
                row = int(np.isnan(rows.numbers[place]).argmax())
                raise CellError(
                    f": column {column.name!r} has a missing value", row, ". This model has no mean for it."
                )
            if not column.has_gaps:
                unseen[column.name] = rows.n_rows - int(rows.counts[place])
        return NewRows(encoding.features(rows), [table[key] for key in keys], unseen)

    def _check_width(self, n_features: int) -> None:
        if n_features != self._n_features:
            raise InputError(
                f"data.source {self._config.source!r} must have {self._n_features} features, as the training data. "
                f"Got {n_features}."
            )

    def _check_encoding(self, stored: Any) -> None:
        if not self._is_plain and not np.array_equal(stored, np.asarray(self._prepared.encoding)):
            raise InputError(
                f"data.source {self._config.source!r} must be a CSV or Parquet table, as the model encodes its columns."
            )


def _numbers(names: Sequence[str]) -> Encoding:
    """Return the encoding of a model that has none: numbers, whose means are not known."""
    return Encoding(tuple(Column(name, "number", mean=np.nan) for name in names))
