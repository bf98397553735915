"""Conversions between Arrow and numpy. Those of pyarrow import pandas if it is installed, which slows every rank."""

import functools
from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import ArrayLike, NDArray

from goco_mpi.data.compiled_text import compiled

MAX_TEXT_BYTES = 2**31 - 2

_arrow_type = functools.cache(pa.from_numpy_dtype)


def texts(words: Iterable[str]) -> Any:
    """Return an Arrow array of strings."""
    given = list(words)
    text = "".join(given).encode(errors="replace")
    lengths = np.fromiter(map(len, given), np.int32, len(given))
    if lengths.sum() != len(text):  # some characters have several bytes
        lengths = np.array([len(word.encode(errors="replace")) for word in given], np.int32)
    return cut_into_words(text, lengths.cumsum())


def cut_into_words(text: bytes | NDArray[np.uint8], ends: ArrayLike) -> Any:
    """Return an Arrow array of the strings that end at these places of a text. It shares the text."""
    starts = np.concatenate([[0], ends], dtype=np.int32)
    return pa.Array.from_buffers(pa.string(), len(starts) - 1, [None, pa.py_buffer(starts), pa.py_buffer(text)])


def is_utf8(words: Any) -> bool:
    """Return whether all strings of an array are valid. It leaves Python's lock to other threads."""
    try:
        words.validate(full=True)
    except pa.ArrowInvalid:
        return False
    return True


def whole(column: Any) -> Any:
    """Return a column as one array."""
    if not isinstance(column, pa.ChunkedArray):
        return column
    if not column.num_chunks:
        return pa.nulls(0, column.type)
    return column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()


def storage(column: Any) -> Any:
    """Return a column as one array, without its extension type."""
    array = whole(column)
    return array.storage if isinstance(array, pa.ExtensionArray) else array


def to_numpy(array: Any, dtype: Any, missing: float = 0) -> NDArray[Any]:
    """Return numbers or booleans, with a value in the place of nulls. The result may share the array's memory."""
    if not len(array):
        return np.empty(0, dtype)
    if array.type != (kind := _arrow_type(dtype)):
        array = array.cast(kind, safe=False)
    valid, content = array.buffers()
    start, stop = array.offset, array.offset + len(array)
    values = _bits(content, stop) if dtype is bool else np.frombuffer(content, dtype, stop)
    return np.where(_bits(valid, stop), values, dtype(missing))[start:] if array.null_count else values[start:]


def of_numpy(values: NDArray[Any]) -> Any:
    """Return an Arrow array of contiguous numbers or booleans."""
    content = np.packbits(values, bitorder="little") if values.dtype == bool else values
    return pa.Array.from_buffers(_arrow_type(values.dtype), len(values), [None, pa.py_buffer(content)])


def take(values: Any, rows: NDArray[Any]) -> Any:
    """Return the rows with these numbers of an array or a table."""
    return values.take(of_numpy(rows.astype(np.int64)))


def where(values: Any, is_kept: NDArray[np.bool_]) -> Any:
    """Return some rows of an array. It is faster than `take` if they are nearly all."""
    return values.filter(of_numpy(is_kept))


def with_nulls(words: Any, is_null: NDArray[np.bool_]) -> Any:
    """Return a new array of strings, in which some are null. It shares the text."""
    valid = pa.py_buffer(np.packbits(np.r_[np.zeros(words.offset, bool), ~is_null], bitorder="little"))
    return pa.Array.from_buffers(words.type, len(words), [valid, *words.buffers()[1:]], offset=words.offset)


def is_text(kind: Any) -> bool:
    """Return whether an Arrow type holds strings."""
    return bool(pa.types.is_string(kind) or pa.types.is_large_string(kind) or pa.types.is_string_view(kind))


def is_bytes(kind: Any) -> bool:
    """Return whether an Arrow type holds bytes, also as a dictionary or an extension type."""
    kind = kind.value_type if pa.types.is_dictionary(kind) else getattr(kind, "storage_type", kind)
    return bool(pa.types.is_binary(kind) or pa.types.is_large_binary(kind) or pa.types.is_fixed_size_binary(kind))


def is_long_text(column: Any) -> bool:
    """Return whether a column has too much text for one array of the type ``string``."""
    return column.type in (pa.string(), pa.large_string()) and bool(column.nbytes > MAX_TEXT_BYTES)


def text_of(words: Any) -> tuple[NDArray[np.uint8], NDArray[np.int32]]:
    """Return the bytes of an array of strings, and where each begins in them, followed by their end."""
    if not len(words):
        return np.empty(0, np.uint8), np.zeros(1, np.int32)
    _, offsets, text = words.buffers()
    starts = np.frombuffer(offsets, np.int32, len(words) + 1, 4 * words.offset)
    return np.frombuffer(text or b"", np.uint8)[starts[0] : starts[-1]], starts - starts[0] if starts[0] else starts


def hashes(words: Any) -> NDArray[np.int32]:
    """Return the MurmurHash3 of each word, as scikit-learn computes it."""
    if compiled is None:
        from sklearn.utils import murmurhash3_32

        return np.array([murmurhash3_32(word) for word in words.to_pylist()], np.int32)
    found = np.empty(len(words), np.int32)
    compiled.hashes(*text_of(words), found)
    return found


class WordIndex:
    """A hash table of different words. Arrow would build one again for each block of rows.

    Examples
    --------
    >>> WordIndex(texts(["a", "", "b"])).find(texts(["b", "c", ""])).tolist()
    [2, -1, 1]
    """

    def __init__(self, words: Any) -> None:
        self._words, self._text = words, text_of(words)
        if compiled is not None:
            self._slots, _ = _entered(words)

    def find(self, words: Any) -> NDArray[np.int32]:
        """Return the position of each of some words, or -1. Any thread may call it."""
        if compiled is None:
            return to_numpy(pc.index_in(words, value_set=self._words), np.int32, -1)
        found = np.empty(len(words), np.int32)
        compiled.find_words(self._slots, *self._text, *text_of(words), found, False)
        return found


def different_words(parts: Sequence[Any]) -> Any:
    """Return the words of some arrays of strings without repeats, in the order in which they first occur."""
    if compiled is None or sum(part.nbytes for part in parts) > MAX_TEXT_BYTES:
        return pa.chunked_array(parts).unique()
    _, firsts = _entered(words := pa.concat_arrays(parts))
    return take(words, np.flatnonzero(firsts == np.arange(len(words), dtype=np.int32)))


def _entered(words: Any) -> tuple[NDArray[np.int32], NDArray[np.int32]]:
    """Return a hash table of some words, and the first position of each."""
    slots, firsts = np.full(2 << len(words).bit_length(), -1, np.int32), np.empty(len(words), np.int32)
    compiled.find_words(slots, *text_of(words), *text_of(words), firsts, True)
    return slots, firsts


def _bits(buffer: Any, count: int) -> NDArray[np.bool_]:
    return np.unpackbits(np.frombuffer(buffer, np.uint8), count=count, bitorder="little").view(bool)
