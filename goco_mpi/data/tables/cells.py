"""The cells of a column as words or numbers, whether the file has text or typed values."""

import contextlib
import functools
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.config.size_limits import MAX_CELL_BYTES
from goco_mpi.data.compiled_text import compiled
from goco_mpi.data.tables.arrays import (
    WordIndex,
    is_bytes,
    is_long_text,
    is_text,
    is_utf8,
    take,
    text_of,
    texts,
    to_numpy,
    whole,
)
from goco_mpi.errors import InputError

NO_LABEL = (
    *("", "NA", "N/A", "n/a", "#N/A", "#N/A N/A", "#NA", "<NA>", "NULL", "null", "\\N", "NaN", "nan", "-NaN", "-nan"),
    *("1.#IND", "-1.#IND", "1.#QNAN", "-1.#QNAN"),
)
"""Marks for a missing label."""
NO_WORD = (*NO_LABEL, "None")
"""Marks for a missing category. pandas has them too, so that a frame gets the same features as its file."""
NO_NUMBER = (
    *NO_WORD,
    *("?", "-", "--", ".", "..", "\N{EN DASH}", "\N{EM DASH}", "na", "n.a.", "N.A.", "NAN", "NaT", "Null", "none"),
    *("missing", "#DIV/0!", "#VALUE!", "#NUM!", "#REF!", "#NAME?", "#NULL!"),
)
"""Marks for a missing number or date."""
TRUE, FALSE = ("True", "true", "TRUE"), ("False", "false", "FALSE")
ISO = "ISO8601"
WHOLE_WITH_POINT = r"^(-?\d+)\.0$"
"""A code such as 7 becomes 7.0 if pandas has read its column with gaps."""
NO_BREAK_SPACE = "[\N{NO-BREAK SPACE}\N{NARROW NO-BREAK SPACE}]"
SHORTER_TIMES = {
    r"^((?:\d{4}-\d\d-\d\d[ T])?\d\d:\d\d:\d\d)(?:\.0+|(\.\d*[1-9])0+)(Z|[-+][\d:]+)?$": r"\1\2\3",
    r"^(\d{4}-\d\d-\d\d)[ T]00:00:00$": r"\1",
}
"""Replacements that remove the zeros which a time has only because of its unit."""
DAY_S = 86400.0
FIRST_YEAR = 1969
"""Years of two digits are read as this one or one of the next 99, unless a key sets another."""
EXACT = 2**53
"""Whole numbers from this one on may be rounded in float64."""
EXACT_DIGITS = 15
FIRST_COMBINING = 0xCC
"""The first byte of the first combining accent in UTF-8. Text with only lower bytes is composed."""
UNCLEAR = r"^[-+\x{2212}]?[1-9]\d?\d?[.,]\d{3}$"
"""Numbers whose size depends on the decimal mark."""

_SPACES = " '\N{NO-BREAK SPACE}\N{NARROW NO-BREAK SPACE}"
THOUSANDS = {".": f"[,{_SPACES}]", ",": f"[.{_SPACES}]"}
"""By the decimal mark: the characters between groups of three digits."""
NUMBER = {
    mark: rf"^[-+\x{{2212}}]?(((\d+|[1-9]\d?\d?({gap}\d{{3}})+)([{mark}]\d*)?|[{mark}]\d+)"
    r"([eE][-+]?\d+)?|(?i:inf(inity)?))$"
    for mark, gap in THOUSANDS.items()
}
_PER_SECOND = {"s": 1.0, "ms": 1e3, "us": 1e6, "ns": 1e9}
_word_set = functools.lru_cache(maxsize=64)(texts)


class Words(NamedTuple):
    """A column as positions in a list of words. The list may repeat a word. A missing value is the empty word."""

    codes: NDArray[np.int32 | np.uint32 | np.uint16 | np.uint8]
    words: Any

    def counts(self) -> NDArray[np.intp]:
        """Return the number of rows of each word."""
        if compiled is None:
            return np.bincount(self.codes, minlength=len(self.words))
        counts = np.zeros(len(self.words), np.int64)
        compiled.count_codes(np.ascontiguousarray(self.codes, np.int32), counts)  # numpy would hold Python's lock
        return counts

    def used(self) -> Any:
        """Return the words that occur."""
        counts = self.counts()
        return self.words if counts.all() else take(self.words, np.flatnonzero(counts))


def among(words: Any, marks: tuple[str, ...]) -> NDArray[np.bool_]:
    """Return which words are one of the marks."""
    return to_numpy(pc.is_in(words, value_set=_word_set(marks)), bool)


def matching(words: Any, pattern: str) -> NDArray[np.bool_]:
    """Return which words match a regular expression."""
    return to_numpy(pc.match_substring_regex(words, pattern), bool)


def words_of(column: Any, missing: tuple[str, ...] = ()) -> Words:
    """Return a column as words without spaces around them, and with accents composed."""
    array = whole(column)
    if pa.types.is_null(array.type) or not len(array):
        return Words(np.zeros(len(array), np.int32), _word_set(("",)))
    if not pa.types.is_dictionary(array.type):
        array = array.dictionary_encode()
    words = array.dictionary
    if pa.types.is_floating(words.type) or pa.types.is_boolean(words.type) or pa.types.is_string_view(words.type):
        words = texts("" if value is None or value != value else str(value) for value in words.to_pylist())
    elif words.type != pa.string():
        words = words.cast(pa.string())
    codes, empty = to_numpy(array.indices, np.int32, len(words)), _word_set(("",))
    if array.null_count or words.null_count:
        words = pa.concat_arrays([pc.coalesce(words, empty[0]), empty])
    characters = text_of(words)[0]
    highest = characters.max(initial=0)
    if highest > 127 and not is_utf8(words):  # the strings of a Parquet file may have any bytes
        words = texts(word.decode(errors="backslashreplace") for word in words.view(pa.binary()).to_pylist())
    if highest >= FIRST_COMBINING:
        words = pc.utf8_normalize(words, "NFC")
    if highest > 127 or characters.min(initial=127) <= ord(" "):
        words = pc.utf8_trim_whitespace(words)
    return without(Words(codes, words), missing)


def marked(words: Any, marks: tuple[str, ...]) -> NDArray[np.bool_]:
    """Return the same as `among` for an array of the type ``string`` without nulls, in less time."""
    return _word_index(marks).find(words) >= 0


@functools.lru_cache(maxsize=64)
def _word_index(marks: tuple[str, ...]) -> WordIndex:
    return WordIndex(texts(marks))


def without(text: Words, missing: tuple[str, ...]) -> Words:
    """Return words in which the marks for missing values are empty."""
    marks = tuple(filter(None, missing))
    if not marks or not marked(text.words, marks).any():
        return text
    return Words(
        text.codes, pc.if_else(pc.is_in(text.words, value_set=_word_set(marks)), _word_set(("",))[0], text.words)
    )


def categories_of(text: Words, missing: tuple[str, ...], shortens_times: bool = True) -> Words:
    """Return words as the names of categories, given all marks for missing values."""
    codes, words = without(text, missing)
    characters = text_of(words)[0].tobytes()
    if b"." in characters and pc.ends_with(words, ".0").true_count:
        words = pc.replace_substring_regex(words, WHOLE_WITH_POINT, r"\1")
    if shortens_times and b":" in characters and matching(words, r"^[-\d T]+:\d\d:").any():
        for pattern, shorter in SHORTER_TIMES.items():
            words = pc.replace_substring_regex(words, pattern, shorter)
    return Words(codes, words)


def with_plain_spaces(text: Words) -> Words:
    """Return words with ordinary spaces in the place of no-break spaces, which come with text from web pages."""
    if text_of(text.words)[0].max(initial=0) < 128:
        return text
    return Words(text.codes, pc.replace_substring_regex(text.words, NO_BREAK_SPACE, " "))


def has_character(words: Any, character: str) -> bool:
    """Return whether any word has an ASCII character."""
    return ord(character) in text_of(words)[0].tobytes()


def has_only_digits(words: Any) -> bool:
    """Return whether no word has another character than 0 to 9."""
    text = text_of(words)[0]
    return bool(text.min(initial=ord("0")) >= ord("0") and text.max(initial=ord("9")) <= ord("9"))


def padded(words: Any) -> NDArray[np.bool_]:
    """Return which words begin with a zero and another digit."""
    text, starts = text_of(words)
    found = np.diff(starts) > 1
    at = starts[:-1][found]
    found[found] = (text[at] == ord("0")) & (text[at + 1] >= ord("0")) & (text[at + 1] <= ord("9"))
    return found


def read_numbers(words: Any, decimal: str) -> Array:
    """Return the numbers that words stand for, and NaN for other words.

    Examples
    --------
    >>> read_numbers(texts(["1.234,5", "true", "1.5", ""]), ",").tolist()
    [1234.5, 1.0, nan, nan]
    """
    values = np.full(len(words), np.nan)
    rows = np.flatnonzero(to_numpy(pc.binary_length(words), np.int32))
    if decimal == ".":
        with contextlib.suppress(pa.ArrowInvalid):
            take(words, rows[:16]).cast(pa.float64())  # a cast takes long for many wrong words
            values[rows] = to_numpy(take(words, rows).cast(pa.float64()), np.float64)
            return values
    rows = np.flatnonzero(matching(words, NUMBER[decimal]))
    if len(rows):
        plain = pc.replace_substring_regex(take(words, rows), rf"{THOUSANDS[decimal]}|^\+", "")
        plain = pc.replace_substring(pc.replace_substring(plain, ",", "."), "\N{MINUS SIGN}", "-")
        values[rows] = to_numpy(plain.cast(pa.float64()), np.float64)
    values[among(words, TRUE)], values[among(words, FALSE)] = 1.0, 0.0
    return values


def typed_kind(kind: Any) -> str | None:
    """Return the kind of column that an Arrow type fixes: ``other`` if it cannot be used, None if the cells decide."""
    types = pa.types
    if types.is_floating(kind) or types.is_integer(kind) or types.is_decimal(kind):
        return "number"
    if types.is_boolean(kind):
        return "boolean"
    if types.is_timestamp(kind) or types.is_date(kind):
        return "date"
    if types.is_duration(kind):
        return "duration"
    if types.is_dictionary(kind) or types.is_time(kind):
        return "category"
    return None if is_text(kind) or types.is_null(kind) or types.is_binary(kind) else "other"


def kind_of(values: Any) -> str | None:
    """Return `typed_kind` of a column, or ``other`` if its bytes are no text or its different words exceed 2 GiB."""
    kind = typed_kind(values.type)
    if kind in (None, "category") and (is_bytes(values.type) or is_long_text(values)):
        try:
            words_of(values)
        except pa.ArrowInvalid, pa.ArrowCapacityError:
            return "other"
    return kind


def typed_numbers(array: Any) -> Array:
    """Return typed values as numbers, with NaN for missing ones. Dates and durations become days."""
    if pa.types.is_date(array.type):
        array = array.cast(pa.timestamp("ms"))
    if pa.types.is_temporal(array.type):
        ticks: Array = to_numpy(array.view(pa.int64()), np.float64, np.nan)
        return ticks / _PER_SECOND[array.type.unit] / DAY_S
    if pa.types.is_decimal(array.type):  # the direct cast is not correctly rounded
        array = array.cast(pa.string())
    return to_numpy(array, np.float64, np.nan)


# --- cells that are far longer than any value, which are refused before they are examined ---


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
