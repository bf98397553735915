"""CSV files, which are parsed in blocks of lines."""

import codecs
import contextlib
import dataclasses
import functools
import itertools
import re
import threading
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.csv
from msgspec.structs import asdict

from goco_mpi.config.data_keys import SEPARATOR_NAMES, UNCHECKED
from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.config.schema import DataConfig, replace
from goco_mpi.data.compiled_text import compiled, contains
from goco_mpi.data.files import text_files
from goco_mpi.data.files.backslashes import are_escapes, unescaped, with_doubled_quotes
from goco_mpi.data.files.block_files import Block, WrongCutError, WrongEscapesError
from goco_mpi.data.files.decoding import UTF8, check_first_line, check_unpacked, is_ascii, is_utf8
from goco_mpi.data.files.listing import DataFile, unpacked_bytes
from goco_mpi.data.input_file import as_input_error
from goco_mpi.data.parsed_source import CellError
from goco_mpi.data.tables import cells
from goco_mpi.data.tables.amounts import without_sign
from goco_mpi.data.tables.arrays import texts, whole
from goco_mpi.data.tables.cells import check_text
from goco_mpi.data.tables.columns import Names, listed
from goco_mpi.data.tables.csv_layout import SEPARATORS, Layout, find_layout
from goco_mpi.data.tables.encoding import Encoding, reading_keys
from goco_mpi.data.tables.new_rows import MAX_VOTERS
from goco_mpi.data.tables.plain_text import plain_columns, wide_columns
from goco_mpi.data.tables.quoted_rows import first_joined
from goco_mpi.data.tables.table_files import TableFiles
from goco_mpi.data.tables.times import read_dates
from goco_mpi.data.tables.totals import MAX_SUMMED_BYTES, Totals, find_totals
from goco_mpi.errors import InputError

FIRST_BYTES = 1 << 20
"""Text that proposes the kinds of the columns."""
COLUMNS_PER_BLOCK = 256
"""Wider tables get larger blocks, up to 32 times, as each column of a block has a fixed cost."""
COLUMNS_PER_LARGE_BLOCK, MAX_GROWTH, MIN_LARGE_BLOCKS = 12, 4, 64
"""The same for a table that is large enough for so many blocks. The fixed cost is under Python's lock."""

_NOTING_TOTALS = threading.Lock()


class CsvFiles(text_files.TextFiles, TableFiles):
    """The CSV files of a table; those of new rows with the encoding of the ``trained`` model."""

    _totals_notice = ""

    def __init__(self, config: DataConfig, files: Sequence[DataFile], trained: Encoding | None = None) -> None:
        options = config.reader_options
        self._allows_second_header = trained.allows_second_header if trained else ReaderOption.SECOND_HEADER in options
        inherited = _inherited(trained, config, ("encoding", "quotes")) if trained else {}
        config, self._inherits_encoding = replace(config, **inherited), "encoding" in inherited
        super().__init__(files, config.encoding)
        if ReaderOption.NO_BACKSLASHES in options and config.backslashes is None:
            config = replace(config, backslashes=False)
        if ReaderOption.PLAIN_LAYOUT in options:
            config = replace(config, header=True, skip_rows=0, separator=config.separator or ",")
        self.config, self.notices, self._has_switched = config, [], False
        self.skips_totals = config.skip_totals is not False and not (trained or ReaderOption.TOTALS_AS_ROWS in options)
        self._totals: dict[int, Totals] = {}
        assumed = _inherited(trained, config, ["backslashes"]) if trained else {}
        self.backslashes = config.has_quotes and bool(assumed.get("backslashes", config.backslashes))
        if config.has_quotes and config.backslashes is None and assumed.get("backslashes", True):
            self.checks_backslashes = True
        self._refuses_quoted_rows = config.quotes is True and ReaderOption.UNCHECKED_QUOTES not in options
        first = self._as_trained(trained) if trained else self._find(0, config, [config.target or "target"])
        self._layouts, self.has_header, self.has_titles = {0: first}, first.has_header, bool(first.titles)
        self.separator, self.separators = first.separator, first.separator.encode() if config.has_quotes else b""
        self.block_bytes *= min(32, 1 + len(first.names) // COLUMNS_PER_BLOCK)
        if first.titles:
            self.notices.append(f"skipped above the table: {listed(first.titles, 3)}. Or set data.skip_rows.")
        if not first.has_header and self.config.header is None:
            self.notices.append(
                "the first line is read as data, and the columns are called column_1, column_2 and so on. If it names "
                "the columns, set data.header = true."
            )
        if len(first.names) == 1 and not trained and " " in first.names[0].strip():
            raise InputError(
                f"{self.subject(0)} must separate its columns by comma, semicolon, tab or |. Got the line "
                f"{listed(first.names)}. Set data.separator."
            )
        text = self._first_text(0)
        comma = rb'"[^",]*\d,\d' if self.separator == "," else rb",\d"
        self.may_have_commas = not config.decimal and (self.separator == ";" or bool(re.search(comma, text)))
        self._notice_total()

    @property
    def large_block_bytes(self) -> int:
        """See `BlockFiles`."""
        by_width = 1 + len(self.stored_names(0)) // COLUMNS_PER_LARGE_BLOCK
        by_size = unpacked_bytes(self.files) // (MIN_LARGE_BLOCKS * text_files.BLOCK_BYTES)
        return max(self.block_bytes, text_files.BLOCK_BYTES * min(by_width, by_size, MAX_GROWTH))

    def decoded(self, file: int, lines: bytes) -> bytes:
        """See `TextFiles`. Most encodings accept any bytes, so that the one of the training could garble new rows."""
        if self._inherits_encoding and self.codec != UTF8 and not is_ascii(lines) and is_utf8(lines):
            raise InputError(
                f"{self.subject(file)} looks like UTF-8, but the training had data.encoding = "
                f"{self.config.encoding!r}. Set data.encoding to the encoding of this file, such as 'utf-8'."
            )
        return super().decoded(file, lines)

    def recover(self, error: WrongCutError) -> None:
        """See `BlockFiles`. If blocks contradict each other, backslashes are ordinary characters."""
        if not isinstance(error, WrongEscapesError):
            super().recover(error)
        elif self._has_switched:
            self.backslashes = self.checks_backslashes = False
            doubt = "backslashes are read as ordinary characters, although some seem to escape quotes."
            self.notices.append(doubt + text_files.BACKSLASH_ADVICE)
        else:
            self.backslashes, self._has_switched = not self.backslashes, True

    def _as_trained(self, trained: Encoding) -> Layout:
        """Return the layout of new rows. The keys of the training hold as far as the columns are found with them."""
        given, known = self.config, [column.name for column in trained.columns]
        separator, skipped = (_inherited(trained, given, [key]) for key in ("separator", "skip_rows"))
        has_header = not trained.unnamed and (trained.target is not None or "header" in dict(trained.keys))
        headers = (
            [given.header] if given.header is not None else [True, False] if trained.unnamed else [has_header or None]
        )
        for header, keys in itertools.product(headers, (separator | skipped, separator, skipped, {})):
            config = replace(given, header=header, **keys)
            try:
                found = self._find(0, config, known, trained)
            except InputError:
                continue
            if not found.has_header:
                if len(found.names) - len(trained.unnamed) not in (0, 1):
                    continue
                found = _with_names(found, trained)
            names = Names("", [*found.names, *dict(self.files[0].constants)])
            if all(names.place(name) is not None for name in known):
                if "skip_rows" in keys and not found.has_header:
                    self.notices.append(
                        f"{config.skip_rows} lines are skipped as in training. Or set data.skip_rows = 0."
                    )
                self.config = config
                return found
        return _with_names(self._find(0, given, known), trained)

    def _find(self, file: int, config: DataConfig, known: Sequence[str], trained: Encoding | None = None) -> Layout:
        size, is_row = 1 << 15, functools.partial(_is_row, trained) if trained and trained.unnamed else None
        separators = (SEPARATOR_NAMES.get(config.separator or "", config.separator) or SEPARATORS).encode()
        config = replace(config, encoding=self.codec)
        while True:
            text = self.beginning(file, size)
            check_unpacked(self.files[file].path, text)
            check_first_line(self.subject(file), text, self._stored_codec)
            check_text(self.subject(file), text, separators)
            if are_escapes(text, separators, self.backslashes) if self.checks_backslashes else self.backslashes:
                text = with_doubled_quotes(text)
            try:
                with as_input_error(f"{self.subject(file)} is not a CSV file", UnicodeDecodeError):
                    found = find_layout(self.subject(file), text, len(text) < size, config, known, is_row)
            except UnicodeDecodeError:
                raise self.undecodable(file) from None
            if found is not None:
                self.decoded(file, text[: found.first_row].removeprefix(codecs.BOM_UTF8))
                return found
            if size > text_files.MAX_LINE_BYTES:
                raise self.too_long(file)
            size = min(4 * size, 3 * text_files.MAX_LINE_BYTES)

    def _layout(self, file: int) -> Layout:
        """Return the layout of a file. Parts without a header have the columns of the first file."""
        if file not in self._layouts:
            first = self._layouts[0]
            if self.is_blank(file):
                return dataclasses.replace(first, first_row=len(self.beginning(file, 64)))
            config = replace(self.config, separator=first.separator, header=first.has_header)
            found = self._find(file, config, [name for name in first.names if not name.startswith("Unnamed: ")])
            names = self.names()
            if first.has_header and 2 * sum(names.place(name) is not None for name in found.names) < len(found.names):
                found = self._find(file, replace(config, header=None), ())
            if not found.has_header and len(found.names) == len(first.names):
                found = dataclasses.replace(found, names=first.names)
            if found.titles and not found.has_header:  # more likely the rest of a row, which must not go unnoticed
                found = dataclasses.replace(found, first_row=super().first_row(file))
            self._layouts[file] = found
        return self._layouts[file]

    def first_row(self, file: int) -> int:
        """See `TextFiles`."""
        return self._layout(file).first_row

    def stored_names(self, file: int) -> list[str]:
        """See `TableFiles`."""
        return self._layout(file).names

    def _first_text(self, file: int) -> bytes:
        """Return the first rows of a file."""
        start, size = self.first_row(file), FIRST_BYTES + text_files.WINDOW_BYTES
        while size < 4 * text_files.MAX_LINE_BYTES:
            text = self.beginning(file, start + size)
            check_text(self.subject(file), text, self._layouts[0].separator.encode())
            text = text[start:]
            if not self._has_switched and self._contradicts(text):
                self.recover(WrongEscapesError())
            if (end := self._line_end(text, 0, FIRST_BYTES)) or len(text) < size:
                is_all = len(text) < size and (end or len(text)) == len(text)
                text = self._without_footer(file, text) if is_all else text[:end]
                return self.decoded(file, unescaped(text) if self.backslashes else text)
            size *= 4
        raise self.too_long(file)

    def first_rows(self, names: Sequence[str]) -> dict[str, Any]:
        """See `TableFiles`."""
        found, layout, text = {}, self._layout(0), self._first_text(0)
        if not self.may_have_commas or len(names) > MAX_VOTERS:
            with contextlib.suppress(pa.ArrowInvalid):  # pyarrow recognises plain numbers much faster
                table = self._parse(text, layout, {}, [])
                wanted, pairs = set(names), zip(layout.names, table, strict=True)
                found = {name: one for name, one in pairs if name in wanted and cells.typed_kind(one.type) == "number"}
        padded = self.maybe_padded(0, text, list(found))
        self.begins_padded = bool(padded)
        unsure = dict.fromkeys([*padded, *(one for one in names[:MAX_VOTERS] if one in found and _is_long(found[one]))])
        for name, words in self._first_words([*(name for name in names if name not in found), *unsure]).items():
            if name not in found or cells.padded(whole(words)).any() or _is_long(found[name]):
                found[name] = words
        return found

    def maybe_padded(self, file: int, content: bytes, names: Sequence[str]) -> list[str]:
        """See `TableFiles`."""
        separator = self._layout(file).separator.encode()
        if not names or compiled is None or len(separator) != 1 or separator.isdigit():
            return list(names)
        flags = np.zeros(len(self.stored_names(file)), bool)
        compiled.padded(content, separator, flags)
        if not flags.any():
            return []
        stored = self.names(file)
        return [name for name in names if (at := stored.place(name)) is not None and flags[at : at + 1].any()]

    def quoted(self, block: Block, name: str, words: Sequence[str]) -> set[str]:
        """See `TableFiles`."""
        layout, (place,) = self._layout(block.file), self.names(block.file).places([name])
        text = self.fetch(block)()
        if place >= len(layout.names) or not self.config.has_quotes or b'"' not in text:
            return set()
        bare_as_nulls = {"null_values": words, "strings_can_be_null": True, "quoted_strings_can_be_null": False}
        (column,) = self._parse(text, layout, {place: False}, [], **bare_as_nulls)
        return set(column.cast(pa.string()).unique().to_pylist()).intersection(words)

    def _first_words(self, names: Sequence[str]) -> dict[str, Any]:
        if not names:
            return {}
        try:
            found = self.columns(Block(0, 0), self._first_text(0), dict.fromkeys(names, False))
        except CellError as error:
            raise error.located(self.subject(0), 0) from None
        return {name: values.cast(pa.string()) for name, values in found.items()}

    def _notice_total(self) -> None:
        """Look at the end of the first file, as the rank that prints the notices may not parse it."""
        if self.skips_totals and not self.is_stream(0):
            with self.opened(0) as opened:
                opened.seek(max(self.first_row(0), opened.size - text_files.WINDOW_BYTES - 1))
                self._without_footer(0, opened.read())

    def skip_totals(self) -> None:
        """See `TableFiles`."""
        self.skips_totals = True
        self._notice_total()

    def footer_bytes(self, file: int, end: bytes, is_whole: bool) -> int:
        """Return the length of the rows of totals, and keep one notice about those that this rank has seen."""
        if self.skips_totals and file not in self._totals:
            found = find_totals(end, self._layouts[0].separator, is_whole, lambda: self._all_rows(file), self.codec)
            with _NOTING_TOTALS:
                self._totals[file] = found
                if found.n_rows or self._totals_notice:
                    self._renew_totals_notice()
        return self._totals.get(file, Totals()).n_bytes

    def _all_rows(self, file: int) -> bytes | None:
        """Return the text of the rows of a file, unless it is large."""
        if self.files[file].size > MAX_SUMMED_BYTES:
            return None
        text = self.beginning(file, MAX_SUMMED_BYTES + 1)
        return text[self.first_row(file) :] if len(text) <= MAX_SUMMED_BYTES else None

    def _renew_totals_notice(self) -> None:
        found = {file: one for file, one in self._totals.items() if one.n_rows}
        n_rows, line = sum(one.n_rows for one in found.values()), found[min(found)].first
        if self._totals_notice in self.notices:
            self.notices.remove(self._totals_notice)
        self._totals_notice = (
            f"left out as totals below the table: {'at least ' * (len(self._totals) < len(self.files))}{n_rows} "
            f"row{'s' * (n_rows > 1)} ({line[:60]!r}). Or set data.skip_totals = false."
        )
        self.notices.append(self._totals_notice)

    def stored_columns(self, block: Block, content: bytes, places: Mapping[int, bool]) -> tuple[int, list[Any]]:
        """See `TableFiles`. If pyarrow cannot read a number, all columns are text."""
        layout, text, table = self._layout(block.file), content, None
        with as_input_error(f"{self.subject(block.file)} is not a CSV file", CellError):
            if not self._allows_second_header:
                self._check_one_header(text, layout)
            if any(places.values()):
                with contextlib.suppress(pa.ArrowInvalid):
                    table = self._parse(text, layout, places, [])
            wrong: list[Any] = []
            try:
                table = self._parse(text, layout, dict.fromkeys(places, False), wrong) if table is None else table
            except pa.ArrowInvalid:
                if not wrong:
                    raise
        if table is None:
            row = wrong[0]
            found = f"Expected {row.expected_columns} columns, got {row.actual_columns}"
            advice = f"Correct the line, or set data.separator (now {layout.separator!r}) or data.skip_rows."
            advice += text_files.QUOTES_ADVICE * (self.config.has_quotes and '"' in row.text)
            advice += text_files.BACKSLASH_ADVICE * ('\\"' in row.text)
            raise CellError(f" is not a CSV file: {found}", (row.number or 1) - 1, f": {row.text[:60]!r}. {advice}")
        if self._refuses_quoted_rows:
            self._check_quotes(text, len(table[0]), layout)
        return len(table[0]), table

    def _check_quotes(self, text: bytes, n_rows: int, layout: Layout) -> None:
        """Refuse a quoted cell that holds rows."""
        width = len(layout.names)
        columns = functools.partial(self._parse, text, layout, dict.fromkeys(range(width), False), [])
        if found := first_joined(text, n_rows, layout.separator, width, columns):
            start, n_joined = found
            line = text[start : start + 240].splitlines()[0].decode(errors="ignore")
            raise CellError(
                f" has a quote that joins {n_joined} rows into one. It opens",
                len(self._parse(text[:start], layout, {0: False}, [])[0]),
                f": {line[:60]!r}.{text_files.QUOTES_ADVICE} If a cell does hold such lines, set "
                f"data.quotes = {UNCHECKED!r}.",
            )

    def _check_one_header(self, text: bytes, layout: Layout) -> None:
        """Refuse a line that repeats the names of the columns, as in files that were joined."""
        header, at = layout.header.encode(), -1
        if not header or not contains(text, header):
            return
        while (at := text.find(header, at + 1)) >= 0:
            start = at - len(codecs.BOM_UTF8) * text.endswith(codecs.BOM_UTF8, 0, at)
            is_line = text[max(0, start - 1) : start] + text[at + len(header) : at + len(header) + 1]
            if not is_line.strip(b"\r\n") and not text_files.within_quotes(text, 0, start, self.separators):
                row = len(self._parse(text[:start], layout, {0: False}, [])[0])
                raise CellError(
                    " repeats the names of its columns",
                    row,
                    ". Remove such lines, or keep the parts as files of a directory. If the first line is data, set "
                    "data.header = false.",
                )

    def _parse(self, text: bytes, layout: Layout, places: Mapping[int, bool], wrong: list[Any], **options: Any) -> Any:
        """Return a list of columns; without ``places`` all, with the types that they seem to have.

        ``options`` are those of pyarrow for the conversion.
        """

        def on_other_length(row: Any) -> str:
            if not row.text.replace(layout.separator, "").strip().strip("\x1a"):
                return "skip"
            wrong.append(row)
            return "error"

        marks, width = cells.NO_NUMBER + self.config.marks_of_all, len(layout.names)
        wanted = places or dict.fromkeys(range(width), True)
        if self.decimal == "." and not options and (wide := wide_columns(text, layout.separator, width, wanted, marks)):
            return wide
        if not options and (plain := plain_columns(text, layout.separator, self.decimal, width, places, marks)):
            return plain
        words = pa.dictionary(pa.int32(), pa.string())
        types = {str(place): pa.float64() if is_number else words for place, is_number in places.items()}
        return pyarrow.csv.read_csv(
            pa.BufferReader(text or b"\n"),
            pyarrow.csv.ReadOptions(
                use_threads=False, block_size=len(text) + 2, column_names=list(map(str, range(len(layout.names))))
            ),
            pyarrow.csv.ParseOptions(
                delimiter=layout.separator,
                quote_char=self.config.has_quotes and '"',
                newlines_in_values=True,
                ignore_empty_lines=not (
                    self.keeps_empty_lines and width == 1 and text
                ),  # polars writes a gap in this way
                invalid_row_handler=on_other_length,
            ),
            pyarrow.csv.ConvertOptions(
                check_utf8=False,
                column_types=types,
                include_columns=list(types),
                decimal_point=self.decimal,
                **{"null_values": marks, **options},
            ),
        ).columns


def _inherited(trained: Encoding, given: DataConfig, keys: Sequence[str]) -> dict[str, Any]:
    """Return those of some keys of the training that the user has not set for the new rows."""
    return {key: value for key, value in trained.keys if key in keys and key not in dict(reading_keys(asdict(given)))}


def _with_names(layout: Layout, trained: Encoding) -> Layout:
    """Return the layout of new rows, with the names of the training if they lack a header and the target."""
    lacks_target = not layout.has_header and len(layout.names) == len(trained.unnamed)
    return dataclasses.replace(layout, names=list(trained.unnamed)) if lacks_target else layout


def _is_row(trained: Encoding, line: list[str]) -> bool:
    """Return whether a line with gaps is a new row. A title has a first cell that does not fit the model's column."""
    name, word = trained.unnamed[0] if len(line) == len(trained.unnamed) else "column_1", line[0].strip()
    for column in (column for column in trained.columns if column.name == name):
        if word in (*column.words, *cells.NO_NUMBER, *trained.plan.marks(column)):
            return True
        if column.kind == "date":
            return bool(np.isfinite(read_dates(texts([word]), column.date_format, any_time=True))[0])
        if column.kind != "category":
            return bool(np.isfinite(cells.read_numbers(without_sign(texts([word]), column.sign), trained.decimal))[0])
    return not trained.may_have_titles


def _is_long(numbers: Any) -> bool:
    """Return whether the first number of a column may have lost digits."""
    numbers = numbers.drop_null() if numbers.null_count else numbers
    return bool(len(numbers) and numbers[0].as_py() >= 10**cells.EXACT_DIGITS)
