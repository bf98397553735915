"""Parquet files. A block is a row group."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from goco_mpi.config.data_keys import BY_ALL_ROWS, ONLY_NUMBERS
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.files.block_files import Block
from goco_mpi.data.files.listing import DataFile
from goco_mpi.data.input_file import as_input_error
from goco_mpi.data.reader_group import ReaderGroup
from goco_mpi.data.tables.cells import typed_kind
from goco_mpi.data.tables.columns import IDENTIFIER
from goco_mpi.data.tables.encoding import Encoding
from goco_mpi.data.tables.table_files import TableFiles

FIRST_ROWS = 20_000


class ParquetFiles(TableFiles):
    """The Parquet files of a table. A rank only opens those of which it needs rows."""

    is_typed = True

    def __init__(self, config: DataConfig, files: Sequence[DataFile], trained: Encoding | None = None) -> None:
        super().__init__(files)
        self.config, self.notices = config, []
        # As nanoseconds, the INT96 timestamps of Spark wrap around outside the years 1677 to 2262.
        self._unit = "ns" if (trained or config).table_rules < BY_ALL_ROWS else "us"
        self._footers: dict[int, tuple[Any, Any, list[str]]] = {}
        if config.table_rules == ONLY_NUMBERS:  # an index is a feature
            return
        with as_input_error(f"{self.subject(0)} is damaged"):
            written = self._footer(0)[1].pandas_metadata or {}
            self.index = [name for name in written.get("index_columns", ()) if isinstance(name, str)]
        if self.index and not config.columns and not self.index[0].startswith("__"):
            self.notices.append(f"the index {self.index[0]!r} is no feature. To use it, list it in data.columns.")
        self.index += [name for name in self.stored_names(0) if name.startswith("__index_level_")]
        if (Path(config.source) / "_delta_log").is_dir():
            self.notices.append(
                "the log of this Delta table is not read, so that rows of earlier versions are used too."
            )

    def _open(self, opened: Any, metadata: Any = None) -> Any:
        return pq.ParquetFile(opened, metadata=metadata, pre_buffer=False, coerce_int96_timestamp_unit=self._unit)

    def _footer(self, file: int) -> tuple[Any, Any, list[str]]:
        """Return the metadata, the schema and the names of the columns."""
        if file not in self._footers:
            with self.opened(file) as opened, as_input_error(f"{opened.subject} is not a Parquet file, or damaged"):
                table = self._open(opened)
                schema = table.schema_arrow
                self._footers[file] = table.metadata, schema, schema.names
        return self._footers[file]

    def positions(self, file: int) -> Iterator[int]:
        """See `BlockFiles`."""
        metadata = self._footer(file)[0]
        sizes = [max(0, metadata.row_group(group).num_rows) for group in range(metadata.num_row_groups)]
        n_rows = max(1, sum(sizes))
        return (self.files[file].size * start // n_rows for start in [0, *itertools.accumulate(sizes)][:-1])

    def fetch(self, block: Block) -> Callable[[], Any]:
        """See `BlockFiles`. The content is the file's metadata, as the columns to read are not known yet."""
        metadata = self._footer(block.file)[0]
        return lambda: metadata

    def stored_names(self, file: int) -> list[str]:
        """See `TableFiles`."""
        return self._footer(file)[2]

    def stored_columns(self, block: Block, content: Any, places: Mapping[int, bool]) -> tuple[int, list[Any]]:
        """See `TableFiles`."""
        with self.opened(block.file) as opened, as_input_error(f"{opened.subject} cannot be read"):
            names = [self.stored_names(block.file)[place] for place in places]
            file = self._open(opened, content)
            table = file.read_row_group(block.number, names, use_threads=False)
            if table.num_rows != (n_rows := content.row_group(block.number).num_rows):
                raise ValueError(f"a row group has {table.num_rows} rows instead of {n_rows}")
            return n_rows, [table.column(name) for name in names]

    def first_rows(self, names: Sequence[str]) -> dict[str, Any]:
        """See `TableFiles`."""
        types = {field.name: field.type for field in self._footer(0)[1]}
        found = {name: pa.nulls(0, types.get(name, pa.null())) for name in names}
        wanted = {
            name: False
            for name, values in found.items()
            if typed_kind(values.type) in (None, "category") or IDENTIFIER.fullmatch(name.strip())
        }
        for block, _ in self.share(ReaderGroup()) if wanted else ():
            metadata = self.fetch(block)()
            if metadata.row_group(block.number).num_rows:
                return found | {name: part[:FIRST_ROWS] for name, part in self.columns(block, metadata, wanted).items()}
        return found
