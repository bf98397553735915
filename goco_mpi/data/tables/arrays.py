"""Conversions between Arrow and numpy. Those of pyarrow import pandas if it is installed, which slows every rank."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray


def texts(words: Iterable[str]) -> Any:
    """Return an Arrow array of strings."""
    encoded = [word.encode(errors="replace") for word in words]
    ends = np.cumsum([0, *map(len, encoded)], dtype=np.int32)
    return pa.Array.from_buffers(pa.string(), len(encoded), [None, pa.py_buffer(ends), pa.py_buffer(b"".join(encoded))])


def whole(column: Any) -> Any:
    """Return a column as one array."""
    if not isinstance(column, pa.ChunkedArray):
        return column
    if not column.num_chunks:
        return pa.nulls(0, column.type)
    return column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()


def to_numpy(array: Any, dtype: Any, missing: float = 0) -> NDArray[Any]:
    """Return numbers or booleans, with a value in the place of nulls. The result may share the array's memory."""
    if not len(array):
        return np.empty(0, dtype)
    if array.type != (kind := pa.from_numpy_dtype(dtype)):
        array = array.cast(kind, safe=False)
    valid, content = array.buffers()
    start, stop = array.offset, array.offset + len(array)
    values = _bits(content, stop) if dtype is bool else np.frombuffer(content, dtype, stop)
    return np.where(_bits(valid, stop), values, dtype(missing))[start:] if array.null_count else values[start:]


def take(values: Any, rows: NDArray[Any]) -> Any:
    """Return the rows with these numbers of an array or a table."""
    return values.take(pa.Array.from_buffers(pa.int64(), len(rows), [None, pa.py_buffer(rows.astype(np.int64))]))


def is_text(kind: Any) -> bool:
    """Return whether an Arrow type holds strings."""
    return bool(pa.types.is_string(kind) or pa.types.is_large_string(kind) or pa.types.is_string_view(kind))


def _bits(buffer: Any, count: int) -> NDArray[np.bool_]:
    return np.unpackbits(np.frombuffer(buffer, np.uint8), count=count, bitorder="little").view(bool)
