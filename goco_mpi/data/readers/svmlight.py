"""Reader of svmlight files, in blocks of lines."""

import io
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import returnable
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.compiled_text import compiled
from goco_mpi.data.files.block_files import Block
from goco_mpi.data.files.listing import DataFile
from goco_mpi.data.files.text_files import TextFiles
from goco_mpi.data.parsed_source import CellError, Parsed, ParsedSource
from goco_mpi.data.readers.checks import MAX_FEATURES, check_shapes
from goco_mpi.data.row_numbers import Rows, count
from goco_mpi.data.source import Values
from goco_mpi.errors import InputError
from goco_mpi.pieces.ranks import Ranks


@dataclass(eq=False)
class Lines(Parsed):
    """The rows of a block, as the arrays of a CSR matrix with the feature numbers of the file."""

    values: NDArray[Any]
    indices: NDArray[np.int32]
    indptr: NDArray[np.int32]

    def __post_init__(self) -> None:
        self.smallest, self.largest = int(self.indices.min(initial=MAX_FEATURES)), int(self.indices.max(initial=-1))

    def matrix(self, first: int, n_features: int) -> Any:
        """Return the features from number ``first`` on. Those behind ``n_features`` are left out."""
        import scipy.sparse as sp

        if self.smallest < first:
            raise CellError(" has a feature 0", self.row_of(self.indices == 0), ", unlike the training data.")
        width = max(n_features, self.largest + 1 - first)
        found = sp.csr_array((self.values, self.indices - first, self.indptr), shape=(self.n_rows, width))
        return found if width == n_features else found[:, :n_features]

    def row_of(self, marked: NDArray[np.bool_]) -> int:
        """Return the row of the first marked value."""
        return int(np.searchsorted(self.indptr, marked.argmax(), side="right")) - 1


def parse_lines(text: bytes, dtype: np.dtype[Any]) -> Lines:
    """Parse lines ``label index:value ...``.

    Raises
    ------
    CellError
        For the first wrong line.
    """
    try:
        lines = _parse(text, dtype)
    except Exception as error:  # damaged text can raise anything
        raise _line_error(text, dtype, str(error)[:200].rstrip(".")) from None
    for what, numbers in (("feature", lines.values), ("target", lines.targets)):
        if (bad := ~np.isfinite(numbers)).any():
            raise CellError(
                f" must hold finite numbers. A {what}",
                lines.row_of(bad) if what == "feature" else int(bad.argmax()),
                f" is {numbers[bad][0]} as {numbers.dtype}. Remove or impute such rows first.",
            )
    return lines


def _parse(text: bytes, dtype: np.dtype[Any]) -> Lines:
    if compiled is not None:
        characters = np.frombuffer(text, np.uint8)
        most, n_values = np.count_nonzero(characters <= ord("\r")) + 1, int(np.count_nonzero(characters == ord(":")))
        labels, indptr = np.empty(most), np.empty(most + 1, np.int32)
        values, indices = returnable((n_values,), np.float64), returnable((n_values,), np.int32)
        n_rows = compiled.svmlight(text, labels, indptr, values, indices)
        if n_rows >= 0:
            end = indptr[n_rows]
            with np.errstate(over="ignore"):
                values = values[:end].astype(dtype, copy=False)
            return Lines(n_rows, 0, labels[:n_rows].copy(), values, indices[:end], indptr[: n_rows + 1].copy())
    from sklearn.datasets import load_svmlight_file

    stream = io.BytesIO(text.replace(b"\r", b"\n"))
    found, labels = load_svmlight_file(stream, n_features=2**31 - 1, dtype=dtype, zero_based=True)
    return Lines(len(labels), 0, labels, found.data, found.indices.astype(np.int32), found.indptr.astype(np.int32))


def _line_error(text: bytes, dtype: np.dtype[Any], reason: str) -> CellError:
    """Return the error for text that cannot be parsed, with its first wrong line."""
    lines, row = text.splitlines(keepends=True), 0
    while len(lines) > 1:
        half = lines[: len(lines) // 2]
        try:
            row += _parse(b"".join(half), dtype).n_rows
        except Exception:
            lines = half
        else:
            lines = lines[len(half) :]
    line = lines[0][:40].decode(errors="replace")
    return CellError(f" is not an svmlight file (lines 'label index:value ...'): {reason} in {line!r}", row, ".")


@dataclass
class _Numbering:
    smallest: int = MAX_FEATURES
    largest: int = -1
    n_stored: int = 0

    def add(self, block: Block, parsed: Lines) -> None:
        self.smallest, self.largest = min(self.smallest, parsed.smallest), max(self.largest, parsed.largest)
        self.n_stored += len(parsed.values)


class SvmlightSource(ParsedSource[Lines]):
    """Samples in svmlight files. Features are numbered from 0 if any line has a feature 0, otherwise from 1."""

    sparse = True

    def __init__(
        self, config: DataConfig, files: Sequence[DataFile], group: Ranks, streaming: bool, sample: bool
    ) -> None:
        self.name, self.dtype = config.source, np.dtype(config.number_type)
        content = TextFiles(files, config.encoding)
        content.task_threads = group.from_root(lambda: content.threads_for(group))
        super().__init__(content, group, streaming, sample)
        parts = group.gather(self.survey(_Numbering))
        smallest, largest = min(part.smallest for part in parts), max(part.largest for part in parts)
        self.first_feature = int(0 < smallest <= largest)
        self.n_features = max(1, largest + 1 - self.first_feature)
        self.n_stored = sum(part.n_stored for part in parts)
        check_shapes(f"data.source {self.name!r}", (self.n_samples, self.n_features), (self.n_samples,))

    def parse(self, block: Block, content: bytes, features: bool = True) -> Lines:
        """See `ParsedSource`."""
        lines = parse_lines(content, self.dtype)
        if lines.largest > MAX_FEATURES:
            raise CellError(
                f" must have feature numbers of at most {MAX_FEATURES}. Got {lines.largest}",
                lines.row_of(lines.indices == lines.largest),
                ". Number the features without gaps.",
            )
        return lines

    def encode(self, parsed: Lines) -> Any:
        """See `ParsedSource`."""
        if parsed.smallest < self.first_feature or parsed.largest >= self.first_feature + self.n_features:
            raise InputError(f"data.source {self.name!r} changes while it is read.")
        return parsed.matrix(self.first_feature, self.n_features)

    def part_of(self, parsed: Lines, rows: Rows) -> Lines:
        """See `ParsedSource`."""
        starts, lengths = parsed.indptr[:-1][rows], np.diff(parsed.indptr)[rows]
        indptr = np.concatenate([[0], lengths.cumsum()]).astype(np.int32)
        stored: Rows = slice(int(starts[0]), int(starts[0] + indptr[-1]))
        if not isinstance(rows, slice):
            stored = np.repeat(starts - indptr[:-1], lengths) + np.arange(indptr[-1])
        return Lines(count(rows), 0, parsed.targets[rows], parsed.values[stored], parsed.indices[stored], indptr)

    def decoded(self, targets: Any, name: Values) -> NDArray[np.float64]:
        """See `ParsedSource`."""
        if name != "targets":
            raise self.without_columns()
        return np.asarray(targets)
