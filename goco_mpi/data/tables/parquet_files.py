"""Parquet files. A block is a row group, or a part of a large one."""

import base64
import functools
import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq

from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.files.block_files import Block
from goco_mpi.data.files.listing import DataFile
from goco_mpi.data.input_file import as_input_error
from goco_mpi.data.tables.arrays import MAX_TEXT_BYTES, is_long_text
from goco_mpi.data.tables.cells import typed_kind
from goco_mpi.data.tables.columns import IDENTIFIER
from goco_mpi.data.tables.encoding import Encoding
from goco_mpi.data.tables.labelling_numbers import CODED
from goco_mpi.data.tables.pandas_types import as_printed
from goco_mpi.data.tables.row_groups import Parts, RowGroups
from goco_mpi.data.tables.table_files import TableFiles

FIRST_ROWS = 20_000
PART_CELLS, PART_BYTES, MIN_PART_ROWS = 1 << 21, 32 << 20, 1 << 12
"""Size of the parts of a row group that is over twice as large. Each column of a part has a fixed cost."""
MAX_TEXT_PARTS = 64
"""Parts of a row group that has too much text for one array."""
PAGES_BYTES, DECODING_COPIES = 3 << 20, 4
"""Memory of a column that is read in parts, with its dictionary; and that of a thread, relative to its block."""
BUFFER_BYTES = 1 << 16
"""Bytes that are read ahead in each column of such a row group. Without a buffer, pyarrow reads the whole column."""


class _Rows(NamedTuple):
    """The rows of a block: a part of a row group."""

    group: int
    part: int
    n_rows: int


class ParquetFiles(TableFiles):
    """The Parquet files of a table. A rank only opens those of which it needs rows."""

    is_typed = True

    def __init__(self, config: DataConfig, files: Sequence[DataFile], trained: Encoding | None = None) -> None:
        super().__init__(files)
        self.config, self.notices = config, []
        options, self._groups = config.reader_options, RowGroups()
        self._as_printed = trained.as_printed if trained else ReaderOption.STORED_VALUES not in options
        self._unit = trained.time_unit if trained else "ns" if ReaderOption.NANOSECONDS in options else "us"
        self._footers: dict[int, tuple[Any, Any, list[str], list[_Rows]]] = {}
        if ReaderOption.INDEX_AS_FEATURE in options:
            return
        with as_input_error(f"{self.subject(0)} is damaged"):
            written = self._footer(0)[1].pandas_metadata or {}
            self.index = [name for name in written.get("index_columns", ()) if isinstance(name, str)]
            self.declared = self._declared(written.get("columns", ())) if self._as_printed else None
        if self.index and not config.columns and not self.index[0].startswith("__"):
            self.notices.append(f"the index {self.index[0]!r} is no feature. To use it, list it in data.columns.")
        self.index += [name for name in self.stored_names(0) if name.startswith("__index_level_")]

    def _declared(self, of_pandas: Sequence[Mapping[str, Any]]) -> dict[str, str]:
        """Return the types that the first file names. pyarrow restores only categories of text, and no partitions."""
        found = {}
        for column in of_pandas:
            name = column.get("field_name", column.get("name"))
            if column.get("pandas_type") == "categorical":
                found[name] = "category"
            elif column.get("pandas_type") == "unicode" or str(column.get("numpy_type")).startswith("str"):
                found[name] = "text"
        if of_arrow := (self._footer(0)[0].metadata or {}).get(b"ARROW:schema"):
            schema = pa.ipc.read_schema(pa.py_buffer(base64.b64decode(of_arrow)))
            found |= {field.name: "category" for field in schema if pa.types.is_dictionary(field.type)}
        return found

    def _open(self, opened: Any, metadata: Any = None, buffer_size: int = 0) -> Any:
        return pq.ParquetFile(
            opened, metadata=metadata, buffer_size=buffer_size, pre_buffer=False, coerce_int96_timestamp_unit=self._unit
        )

    def _footer(self, file: int) -> tuple[Any, Any, list[str], list[_Rows]]:
        """Return the metadata, the schema, the names of the columns, and the blocks."""
        if file not in self._footers:
            with self.opened(file) as opened, as_input_error(f"{opened.subject} is not a Parquet file, or damaged"):
                table = self._open(opened)
                schema = table.schema_arrow
                self._footers[file] = table.metadata, schema, schema.names, list(self._blocks(table.metadata))
        return self._footers[file]

    def _blocks(self, metadata: Any) -> Iterator[_Rows]:
        for number in range(metadata.num_row_groups):
            group, n_bytes = metadata.row_group(number), 0
            if group.total_byte_size > MAX_TEXT_BYTES:
                n_bytes = max(group.column(place).total_uncompressed_size for place in range(group.num_columns))
            n_parts = min(1 + 3 * max(0, n_bytes // MAX_TEXT_BYTES), MAX_TEXT_PARTS)
            by_cells = min(group.num_rows * group.num_columns // PART_CELLS, group.num_rows // MIN_PART_ROWS)
            if (by_size := max(by_cells, group.total_byte_size // PART_BYTES)) > 1:
                n_parts = max(n_parts, by_size)
            size = max(1, -(-group.num_rows // n_parts))
            for part, start in enumerate(range(0, max(1, group.num_rows), size)):
                yield _Rows(number, part, min(size, group.num_rows - start))

    @property
    def has_parts(self) -> bool:
        """See `TableFiles`."""
        return any(rows.part for *_, blocks in self._footers.values() for rows in blocks)

    def runs(self, file: int) -> list[range]:
        """See `BlockFiles`. They are the row groups."""
        blocks = self._footer(file)[3]
        firsts = [number for number, rows in enumerate(blocks) if not rows.part]
        return list(itertools.starmap(range, itertools.pairwise([*firsts, len(blocks)])))

    def positions(self, file: int) -> Iterator[int]:
        """See `BlockFiles`."""
        sizes = [max(0, rows.n_rows) for rows in self._footer(file)[3]]
        n_rows = max(1, sum(sizes))
        return (self.files[file].size * start // n_rows for start in [0, *itertools.accumulate(sizes)][:-1])

    def fetch(self, block: Block) -> Callable[[], Any]:
        """See `BlockFiles`. The content is the file's metadata, as the columns to read are not known yet."""
        metadata, _, _, blocks = self._footer(block.file)
        if blocks and (rows := blocks[block.number]).n_rows < metadata.row_group(rows.group).num_rows:
            self._groups.announce((block.file, rows.group), rows.part)
        return lambda: metadata

    def stored_names(self, file: int) -> list[str]:
        """See `TableFiles`."""
        return self._footer(file)[2]

    def stored_columns(self, block: Block, content: Any, places: Mapping[int, bool]) -> tuple[int, list[Any]]:
        """See `TableFiles`."""
        names = [self.stored_names(block.file)[place] for place in places]
        rows = self._footer(block.file)[3][block.number]
        with as_input_error(f"{self.subject(block.file)} cannot be read"):
            if rows.n_rows == content.row_group(rows.group).num_rows:
                with self.opened(block.file) as opened:
                    tables = [self._open(opened, content).read_row_group(rows.group, names, use_threads=False)]
            else:
                start = functools.partial(self._parts, block.file, block.number - rows.part)
                tables = self._groups.read((block.file, rows.group), rows.part, names, start)
            for table in (table for table in tables if table.num_rows != rows.n_rows):
                raise ValueError(f"a row group has {table.num_rows} rows instead of {rows.n_rows}")
            of_name = {name: table for table in tables for name in table.column_names}
            pairs = zip(names, places.values(), strict=True)
            return rows.n_rows, [self._usable(of_name[n].column(n), of_name[n].field(n), one) for n, one in pairs]

    def _parts(self, file: int, first_block: int, names: list[str]) -> Parts:
        """Yield some columns of the parts of a row group, which begins with this block."""
        metadata, _, _, blocks = self._footer(file)
        group, _, size = blocks[first_block]
        with self.opened(file) as opened:
            waiting: list[Any] = []
            for batch in self._open(opened, metadata, BUFFER_BYTES).iter_batches(
                size, [group], names, use_threads=False
            ):
                waiting.append(batch)  # one with much text comes in several
                while (table := pa.Table.from_batches(waiting)).num_rows >= size:
                    waiting = table[size:].to_batches() or [batch[:0]]
                    yield table[:size]
            yield pa.Table.from_batches(waiting)

    def reading_bytes(self, n_threads: int) -> float:
        """See `BlockFiles`. The first row group stands for all."""
        metadata, _, _, blocks = self._footer(0)
        if not blocks:
            return 0.0
        group = metadata.row_group(0)
        n_bytes = max(group.total_byte_size, 8 * group.num_rows * group.num_columns)
        of_pages = min(n_bytes, PAGES_BYTES * group.num_columns) * (blocks[0].n_rows < group.num_rows)
        of_block = DECODING_COPIES * n_bytes * blocks[0].n_rows / max(group.num_rows, 1)
        return float(
            of_pages * -(-n_threads // self.run_length) + of_block * min(n_threads, len(blocks) * len(self.files))
        )

    def close(self) -> None:
        """See `BlockFiles`."""
        self._groups.close()

    def _usable(self, values: Any, field: Any, as_numbers: bool = False) -> Any:
        if is_long_text(values):
            return values.cast(pa.large_string())
        return as_printed(values, field.metadata, as_numbers) if self._as_printed else values

    def first_rows(self, names: Sequence[str]) -> dict[str, Any]:
        """See `TableFiles`."""
        fields = {field.name: field for field in self._footer(0)[1]}
        found = dict.fromkeys(names, pa.nulls(0))
        with as_input_error(f"{self.subject(0)} is damaged"):
            found |= {
                name: self._usable(pa.nulls(0, fields[name].type), fields[name]) for name in fields.keys() & names
            }
        wanted = {
            name: False
            for name, values in found.items()
            if typed_kind(values.type) in (None, "category")
            or any(one.fullmatch(name.strip()) for one in (IDENTIFIER, CODED))
        }
        for block, _ in self.share() if wanted else ():
            metadata = self.fetch(block)()
            if self._footer(block.file)[3][block.number].n_rows:
                found |= {name: part[:FIRST_ROWS] for name, part in self.columns(block, metadata, wanted).items()}
                break
        self.close()
        return found
