"""The output of ``goco predict`` and of ``goco report --coefficients``: CSV text or a Parquet file."""

import csv
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from goco_mpi.compute.vectors import Array
from goco_mpi.data.input_file import as_input_error
from goco_mpi.data.tables.arrays import of_numpy, texts, where
from goco_mpi.errors import InputError, RunError
from goco_mpi.record.output_file import FORMULA, FileKind

_MONTH = r"jan|feb|m[aä]r|apr|ma[iy]|jun|jul|aug|sep|o[ck]t|nov|de[cz]"
_CONVERTED = re.compile(
    rf"(?is)[\W\d].*|true|false|n/?a|nan|none|null|inf(inity)?|({_MONTH})[a-z]*[-/., ]*\d[-/.,: \d]*"
)
"""Text that a spreadsheet or pandas may take for a formula, a number, a date, a boolean or a gap, or begins with '."""
_SPECIAL = re.compile(r'[,;"\t\r\n]')
_TEXT = pa.large_string()
_AS_IN_PYTHON = {r"0\.00000([1-9])(\d*)$": r"\1.\2e-6", r"0\.0000([1-9])(\d*)$": r"\1.\2e-5", r"\.e": "e"}
"""Arrow writes an exponent below 1e-6, and Python below 1e-4."""
MAX_HEADER_BYTES = 1 << 22


def _are_of_coefficients(names: list[str]) -> bool:
    from goco_mpi.estimators.contrasts import UNCERTAINTY

    if names[:3] != ["name", "column", "value"] or "coefficient" not in names[3:5]:
        return False
    return set(names[names.index("coefficient") + 1 :]) <= {*UNCERTAINTY, "if_missing"}


class Output:
    """The place and the format of the predictions.

    Parameters
    ----------
    path : Path or None
        None for standard output.
    names : sequence of str
        Of the columns.
    raw : bool
        Whether CSV text is written unchanged, also if it looks like a formula.
    of_coefficients : bool
        Whether the text consists of names. These also get a ' if they look like a number or a date, or begin with a '.
    """

    def __init__(self, path: Path | None, names: Sequence[str], raw: bool, of_coefficients: bool = False) -> None:
        self._path, self._names, self._raw = path, list(names), raw
        self._option, self._content = (
            ("--coefficients", "coefficients") if of_coefficients else ("--out", "predictions")
        )
        self._needs_mark = _CONVERTED.fullmatch if of_coefficients else FORMULA.match
        self._may_change = "^" if of_coefficients else rf"^[^\pL\pN]|^$|{_SPECIAL.pattern}"
        self.is_parquet = path is not None and path.suffix.lower() == ".parquet"
        self._has_own_columns = _are_of_coefficients if of_coefficients else self._are_of_predictions
        self._kind = FileKind(self._content, self._option, self._is_own)

    def _is_own(self, file: BinaryIO) -> bool:
        """Return whether an existing file has the columns of this kind of output. Neither format has other marks."""
        try:
            if self.is_parquet:
                import pyarrow.parquet

                return self._has_own_columns(pyarrow.parquet.read_schema(file).names)
            return self._has_own_columns(next(csv.reader([file.readline(MAX_HEADER_BYTES).decode()])))
        except ValueError, csv.Error, pa.ArrowException:
            return False

    def _are_of_predictions(self, names: list[str]) -> bool:
        """Return whether there is the prediction, and besides only probabilities and the keys of this output."""
        others = {name.removeprefix("'") for name in names if not name.startswith("probability_")}
        return "prediction" in others and others <= {name.removeprefix("'") for name in self._names}

    def check(self, force: bool, inputs: Sequence[str]) -> None:
        """Check that the output can be written, and replaces nothing by mistake."""
        if len(set(self._names)) < len(self._names):
            raise InputError(f"--key must not repeat a column of the output. Got {self._names[:10]}.")
        if (path := self._path) is None:
            return
        option = self._option
        with as_input_error(f"{option} {str(path)!r} cannot be used"):
            if path.suffix.lower() not in (".csv", ".parquet") or not path.parent.is_dir() or path.is_dir():
                raise InputError(
                    f"{option} must be a .csv or .parquet file in an existing directory. Got {str(path)!r}."
                )
            if path.exists() and any(map(path.samefile, inputs)):
                raise InputError(f"{option} {str(path)!r} is part of the input. Choose another {option}.")
            self._kind.check(path)
            if path.exists() and not force:
                raise InputError(f"The file {str(path)!r} exists. Choose another {option}, or replace it with --force.")

    def rows(self, columns: Sequence[Any]) -> Any:
        """Return numpy or Arrow columns as rows to write, which can be sliced: an array of lines, or a table."""
        if self.is_parquet:
            return pa.table([_widened(column) for column in columns], self._names)
        comma, line_break, nothing = texts([",", "\n", ""]).cast(_TEXT)
        *first, last = (pc.coalesce(self._cells(column), nothing) for column in columns)
        return pc.binary_join_element_wise(*first, pc.binary_join_element_wise(last, line_break, nothing), comma)

    def _cells(self, column: Any) -> Any:
        """Return the values of a column as Python prints them, in an Arrow array. A gap is empty or null."""
        if isinstance(column, np.ndarray):
            if column.dtype.kind == "f" and not np.ma.is_masked(column):
                return _printed_floats(np.ascontiguousarray(column, np.float64))
            words = _printed(column.tolist())
            return words if column.dtype.kind in "fiu" else self._as_text(words)
        if isinstance(column, pa.ChunkedArray):  # Arrow cannot join all dictionaries
            return pa.concat_arrays([_printed(()), *map(self._cells, column.chunks)])
        if pa.types.is_dictionary(column.type) and len(column.dictionary) <= len(column):
            return self._cells(column.dictionary).take(column.indices)
        if column.type in (pa.string(), _TEXT) or pa.types.is_integer(column.type):
            return self._as_text(column.cast(_TEXT))
        return self._as_text(_printed(column.to_pylist()))

    def _as_text(self, words: Any) -> Any:
        """Return the `_cell` of each word. Python only looks at those that may need a mark or quotes."""
        is_unusual = pc.match_substring_regex(words, self._may_change)
        if not is_unusual.true_count:
            return words
        unusual = words.filter(is_unusual).dictionary_encode()
        cells = _printed(map(self._cell, unusual.dictionary.to_pylist()))
        return pc.replace_with_mask(words, is_unusual, cells.take(unusual.indices))

    def _cell(self, text: str) -> str:
        if not self._raw and self._needs_mark(text):
            text = "'" + text
        is_empty_line = not text and len(self._names) == 1  # readers would skip it
        return '"' + text.replace('"', '""') + '"' if is_empty_line or _SPECIAL.search(text) else text

    @contextmanager
    def opened(self) -> Iterator[Callable[[Any], None]]:
        """Yield a function that writes `rows`. A file appears only when it is complete."""
        header, writer = ",".join(map(self._cell, self._names)) + "\n", None

        def write(rows: Any) -> None:
            nonlocal header, writer
            if self.is_parquet:
                import pyarrow.parquet

                writer = writer or stack.enter_context(pyarrow.parquet.ParquetWriter(file, rows.schema))
                with as_input_error("--key must have the same type in all files", OSError):
                    writer.write_table(rows.cast(writer.schema))
                return
            text = _joined(rows)
            if file is None:
                sys.stdout.write(header + str(text, "utf-8"))
            else:
                file.write(header.encode())
                file.write(text)
                file.flush()
            header = ""

        try:
            with ExitStack() as stack:
                file = (
                    stack.enter_context(self._kind.opened(self._path))
                    if self._path
                    else getattr(sys.stdout, "buffer", None)
                )
                yield write
        except BrokenPipeError:
            raise
        except OSError as error:
            raise RunError(f"The {self._content} cannot be written: {error.strerror or error}.") from None


def _printed(values: Iterable[object]) -> Any:
    return texts("" if value is None else str(value) for value in values).cast(_TEXT)


def _printed_floats(numbers: Array) -> Any:
    """Return the same as `_printed`, mostly without Python's lock. Both have the fewest digits that are exact."""
    words = of_numpy(numbers).cast(_TEXT)
    sizes = np.abs(numbers)
    if (is_small := (sizes > 0.0) & (sizes < 1e-4)).any():
        small = where(words, is_small)
        for pattern, replacement in _AS_IN_PYTHON.items():
            small = pc.replace_substring_regex(small, pattern, replacement)
        words = pc.replace_with_mask(words, of_numpy(is_small), pc.replace_substring_regex(small, r"e-(\d)$", r"e-0\1"))
    if (is_other := ~(sizes < 1e9) | (numbers == np.floor(numbers))).any():  # Arrow has 1e+10, and 1 for 1.0
        words = pc.replace_with_mask(words, of_numpy(is_other), _printed(numbers[is_other].tolist()))
    return words


def _joined(lines: Any) -> memoryview:
    """Return the text of an array of lines, without a copy."""
    _, offsets, text = lines.buffers()
    starts = np.frombuffer(offsets, np.int64, len(lines) + 1, 8 * lines.offset)
    return memoryview(text or b"")[starts[0] : starts[-1]]


def _widened(column: Any) -> Any:
    """Return a column in a type that also holds the values of other parts."""
    if isinstance(column, np.ndarray):
        return column
    kind = column.type.value_type if pa.types.is_dictionary(column.type) else column.type
    return column.cast(pa.int64() if pa.types.is_signed_integer(kind) else pa.string() if kind == pa.null() else kind)
