"""Refuse cells that are far longer than any value, before they are examined."""

from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from goco_mpi.config.size_limits import MAX_CELL_BYTES
from goco_mpi.data.tables.arrays import is_bytes, is_text, to_numpy
from goco_mpi.errors import InputError


def check_cells(subject: str, name: str, column: Any) -> None:
    """Raise an `InputError` if an Arrow column has a text of more than `MAX_CELL_BYTES`."""
    kind = column.type.value_type if pa.types.is_dictionary(column.type) else column.type
    if not (is_text(kind) or is_bytes(kind)) or column.get_total_buffer_size() <= MAX_CELL_BYTES:
        return
    for chunk in getattr(column, "chunks", [column]):
        if (n_bytes := _longest(chunk)) > MAX_CELL_BYTES:
            raise InputError(
                f"{subject}: a cell must have at most {MAX_CELL_BYTES >> 20} MiB. Column {name[:60]!r} has one of "
                f"{n_bytes} bytes. Shorten it, or leave the column out."
            )


def check_text(subject: str, text: bytes, separators: bytes) -> None:
    """Raise an `InputError` if text has more than `MAX_CELL_BYTES` without a separator, a quote or a line break.

    The first rows of a file are parsed in several ways, which takes many copies of such a cell.
    """
    marks = separators + b'"\r\n'
    for place in range(MAX_CELL_BYTES, len(text), MAX_CELL_BYTES):
        start = 1 + max(text.rfind(mark, 0, place) for mark in marks)
        stop = start + MAX_CELL_BYTES + 1
        if stop <= len(text) and all(text.find(mark, place, stop) < 0 for mark in marks):
            line = 1 + text.count(b"\n", 0, start)
            raise InputError(
                f"{subject}: a cell must have at most {MAX_CELL_BYTES >> 20} MiB. Line {line} has a longer one. "
                "Shorten it."
            )


def _longest(array: Any) -> int:
    words = array.dictionary if pa.types.is_dictionary(array.type) else getattr(array, "storage", array)
    if pa.types.is_string_view(words.type):  # Arrow cannot measure these. Each view begins with its length.
        lengths = np.frombuffer(words.buffers()[1], np.int32)[4 * words.offset :: 4][: len(words)]
        return int(lengths[to_numpy(words.is_valid(), bool)].max(initial=0))
    return int(pc.max(pc.binary_length(words)).as_py() or 0)
