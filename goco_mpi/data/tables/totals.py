"""The rows of totals or means that a spreadsheet has below its table."""

import csv
import re
from collections.abc import Callable, Iterator
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.data.tables import cells
from goco_mpi.data.tables.amounts import sign_of, without_sign
from goco_mpi.data.tables.arrays import texts

MAX_ROWS = 4
"""Such rows that may follow each other."""
MIN_ROWS_ABOVE, MIN_SUMMED_ROWS = 2, 8
"""Rows above one with a label such as Total, and above one that only its sums show."""
MAX_COLUMNS = 24
"""Columns whose sums are compared."""
MAX_SUMMED_BYTES = 4 << 20
"""Text of a file that is read once more to check its sums. In a larger file, totals need a label."""
ROUNDING = 1e-3

LABEL = re.compile(
    r"((grand|overall|sub) ?)?(totals?|totale|totaal|sum|summe|gesamt(summe|ergebnis)?|insgesamt|average|mean|итого"
    r"|合计|合計|总计)( (général|general|geral)| ?\(.*\))? ?:?",
    re.IGNORECASE,
)
_LINE = re.compile(rb"[^\r\n]+")
_TEXT = re.compile(r"[^\W\d]{2}|^[^\W\d]|\d[-/:]\d")

type _Row = list[str]


class Totals(NamedTuple):
    """The rows of totals of a file: their number, the bytes from their start to its end, and the first."""

    n_rows: int = 0
    n_bytes: int = 0
    first: str = ""


def find_totals(
    end: bytes, separator: str, is_whole: bool, all_rows: Callable[[], bytes | None], codec: str = "utf-8"
) -> Totals:
    r"""Return the totals at the ``end`` of a file.

    Unless the end ``is_whole``, ``all_rows`` is asked for the text of a file that may have totals, and may decline.

    Examples
    --------
    >>> [find_totals(b"a,1\nb,2\nTotal,%d\n" % number, ",", True, bytes).n_bytes for number in (3, 4)]
    [8, 0]
    """
    lines = [line for line in _LINE.finditer(end) if line[0].strip(b' \t"\x1a' + separator.encode())][not is_whole :]
    decoded = [line[0].decode(codec, "replace") for line in lines]  # the reader of the block refuses wrong bytes
    try:
        rows = [next(csv.reader([line], delimiter=separator)) for line in decoded]
    except csv.Error:
        return Totals()
    most = 0
    while most < min(MAX_ROWS, len(rows) - MIN_ROWS_ABOVE) and lines[-1 - most][0].count(b'"') % 2 == 0:
        most += 1
    n_rows = 0
    while n_rows < most and _has_label(rows[-1 - n_rows], rows[: -1 - n_rows]):
        n_rows += 1
    may_have_totals = n_rows or (most and not is_whole and _exceeds(rows[-1], rows[:-1]))
    if may_have_totals and not is_whole and (text := all_rows()) is not None:
        return find_totals(text, separator, True, all_rows, codec)
    if is_whole and n_rows < most and _has_sums(rows[-1 - n_rows], rows[: -1 - n_rows]):
        n_rows += 1
    else:
        while n_rows and not _fit_labels(rows[-n_rows:], rows[:-n_rows], is_whole):
            n_rows -= 1
    return Totals(n_rows, len(end) - lines[-n_rows].start(), decoded[-n_rows]) if n_rows else Totals()


def _first_word(row: _Row) -> int | None:
    return next((place for place, cell in enumerate(row) if any(map(str.isalpha, cell))), None)


def _has_label(last: _Row, above: list[_Row]) -> bool:
    """Return whether the first word of a row is one such as Total, which no row above has in that column."""
    place = _first_word(last)
    if place is None or len(last) < 2 or not LABEL.fullmatch(last[place].strip()):
        return False
    return all(row[place : place + 1] != [last[place]] for row in above)


def _fit_labels(labelled: list[_Row], above: list[_Row], is_whole: bool) -> bool:
    """Return whether the cells of some row with a label show that it is no ordinary row."""
    fits = _has_sums_or_means if is_whole else _exceeds
    return any(_lacks_words(row, above) or fits(row, above) for row in labelled)


def _lacks_words(last: _Row, above: list[_Row]) -> bool:
    """Return whether a row is empty in all columns of text but that of its label, and there are some."""
    above, label = [row for row in above if len(row) == len(last)], _first_word(last)
    of_text = [at for at in range(len(last)) if at != label and all(_TEXT.search(row[at]) for row in above)]
    return bool(above and of_text) and not any(last[at].strip() for at in of_text)


def _has_sums(last: _Row, above: list[_Row]) -> bool:
    """Return whether most numbers of a row, and at least two, are the sums of their columns."""
    are_sums = [one.is_sum for one in _columns(last, above, MIN_SUMMED_ROWS)]
    return sum(are_sums) >= 2 and 2 * sum(are_sums) > len(are_sums)


def _has_sums_or_means(last: _Row, above: list[_Row]) -> bool:
    """Return whether half of the numbers of a row are sums or means. Means alone, which may be chance, must be more."""
    columns = list(_columns(last, above, MIN_ROWS_ABOVE))
    n_fitting = sum(one.is_sum or one.is_mean for one in columns)
    return 2 * n_fitting >= len(columns) + (not any(one.is_sum for one in columns))


def _exceeds(last: _Row, above: list[_Row]) -> bool:
    """Return whether half of the numbers of a row may be the sums of columns of which only the end is known."""
    found = [one.last >= one.parts.sum() for one in _columns(last, above, MIN_SUMMED_ROWS) if one.parts.min() >= 0]
    return bool(any(found) and 2 * sum(found) >= len(found))


class _Column(NamedTuple):
    """The numbers above a row, its own number, and the error which that may have from rounding."""

    parts: NDArray[np.float64]
    last: float
    error: float

    @property
    def is_sum(self) -> bool:
        return bool(abs(self.last - self.parts.sum()) < self.error)

    @property
    def is_mean(self) -> bool:
        varies = len(self.parts) >= MIN_SUMMED_ROWS and np.ptp(self.parts) > 20 * self.error
        return bool(varies and abs(self.last - self.parts.mean()) < self.error)


def _columns(last: _Row, above: list[_Row], least: int) -> Iterator[_Column]:
    """Yield the columns in which a row has a number, and at ``least`` so many rows above have one other than 0."""
    above = [row for row in above if len(row) == len(last)]
    places = [place for place, cell in enumerate(last) if any(map(str.isdigit, cell))]
    for place in places[:MAX_COLUMNS] if len(above) >= least else ():
        words = texts(row[place].strip() for row in (*above, last))
        words = without_sign(words, sign_of(words[-MIN_SUMMED_ROWS:]))
        decimal = "," if np.isnan(cells.read_numbers(words[-1:], ".")[0]) else "."
        numbers = cells.read_numbers(words, decimal)
        parts, own = numbers[:-1][np.isfinite(numbers[:-1])].clip(-1e300, 1e300), float(numbers[-1])
        if np.isfinite(own) and np.count_nonzero(parts) >= least:
            n_decimals = len(words[-1].as_py().partition(decimal)[2])
            yield _Column(parts, own, max(ROUNDING * abs(own), 0.5 * 10.0**-n_decimals * (n_decimals > 1)))
