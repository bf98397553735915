"""The output of ``goco predict`` and of ``goco report --coefficients``: CSV text or a Parquet file."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa

from goco_mpi.data.input_file import as_input_error
from goco_mpi.errors import InputError, RunError
from goco_mpi.record.atomic_files import atomic_file

_FORMULA = re.compile(r"(?!\s*[-+][0-9.]*([0-9][eE][-+]?[0-9]+)?\Z)(\s*[-+=@]|[\t\r])")
"""The beginning of text that a spreadsheet evaluates. A number with a sign is no formula."""
_MONTH = r"jan|feb|m[aä]r|apr|ma[iy]|jun|jul|aug|sep|o[ck]t|nov|de[cz]"
_CONVERTED = re.compile(
    rf"(?is)[\W\d].*|true|false|n/?a|nan|none|null|inf(inity)?|({_MONTH})[a-z]*[-/., ]*\d[-/.,: \d]*"
)
"""Text that a spreadsheet or pandas may take for a formula, a number, a date, a boolean or a gap, or begins with '."""
_SPECIAL = re.compile(r'[,;"\t\r\n]')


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
        self._needs_mark = _CONVERTED.fullmatch if of_coefficients else _FORMULA.match
        self.is_parquet = path is not None and path.suffix.lower() == ".parquet"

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
            if path.exists() and not force:
                raise InputError(f"The file {str(path)!r} exists. Choose another {option}, or replace it with --force.")

    def rows(self, columns: Sequence[Any]) -> Any:
        """Return numpy or Arrow columns as rows to write, which can be sliced: lines or an Arrow table."""
        if self.is_parquet:
            return pa.table([_widened(column) for column in columns], self._names)
        return list(map(",".join, zip(*map(self._cells, columns), strict=True)))

    def _cells(self, column: Any) -> list[str]:
        if isinstance(column, np.ndarray) and column.dtype.kind in "fiu":
            return ["" if value is None else str(value) for value in column.tolist()]  # None if it is masked
        values = column.tolist() if isinstance(column, np.ndarray) else column.to_pylist()
        words = ["" if value is None else str(value) for value in values]
        cells = {word: self._cell(word) for word in set(words)}
        return [cells[word] for word in words]

    def _cell(self, text: str) -> str:
        if not self._raw and self._needs_mark(text):
            text = "'" + text
        is_empty_line = not text and len(self._names) == 1  # readers would skip it
        return '"' + text.replace('"', '""') + '"' if is_empty_line or _SPECIAL.search(text) else text

    @contextmanager
    def opened(self) -> Iterator[Callable[[Any], None]]:
        """Yield a function that writes `rows`. A file appears only when it is complete."""
        header, writer = [",".join(map(self._cell, self._names))], None

        def write(rows: Any) -> None:
            nonlocal writer
            if self.is_parquet:
                import pyarrow.parquet

                writer = writer or stack.enter_context(pyarrow.parquet.ParquetWriter(file, rows.schema))
                with as_input_error("--key must have the same type in all files", OSError):
                    writer.write_table(rows.cast(writer.schema))
                return
            text = "\n".join([*header, *rows, ""])
            header.clear()
            if file is None:
                sys.stdout.write(text)
            else:
                file.write(text.encode())
                file.flush()

        try:
            with ExitStack() as stack:
                file = (
                    stack.enter_context(atomic_file(self._path)) if self._path else getattr(sys.stdout, "buffer", None)
                )
                yield write
        except BrokenPipeError:
            raise
        except OSError as error:
            raise RunError(f"The {self._content} cannot be written: {error.strerror or error}.") from None


def _widened(column: Any) -> Any:
    """Return a column in a type that also holds the values of other parts."""
    if isinstance(column, np.ndarray):
        return column
    kind = column.type.value_type if pa.types.is_dictionary(column.type) else column.type
    return column.cast(pa.int64() if pa.types.is_signed_integer(kind) else pa.string() if kind == pa.null() else kind)
