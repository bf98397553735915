"""The rows of totals or means that a spreadsheet has below its table."""

import csv
import re

import numpy as np

from goco_mpi.data.tables import cells
from goco_mpi.data.tables.amounts import sign_of, without_sign
from goco_mpi.data.tables.arrays import texts

MAX_ROWS = 4
"""Such rows that may follow each other."""
MIN_ROWS_ABOVE, MIN_SUMMED_ROWS = 2, 8
"""Rows above one with a label such as Total, and above one that only its sums show."""
MAX_COLUMNS = 24
"""Columns whose sums are compared."""
ROUNDING = 1e-3

_LABEL = re.compile(
    r"((grand|overall|sub) ?)?(totals?|totale|totaal|sum|summe|gesamt(summe|ergebnis)?|insgesamt|average|mean|итого"
    r"|合计|合計|总计)( (général|general|geral)| ?\(.*\))? ?:?",
    re.IGNORECASE,
)
_LINE = re.compile(rb"[^\r\n]+")


def length_of_totals(end: bytes, separator: str, is_whole: bool) -> int:
    r"""Return the number of bytes that rows of totals take at the ``end`` of a file. ``is_whole``: it has all rows.

    Examples
    --------
    >>> length_of_totals(b"a,1\nb,2\nTotal,3\n", ",", True), length_of_totals(b"Total,1\nb,2\nTotal,3\n", ",", True)
    (8, 0)
    """
    lines = [line for line in _LINE.finditer(end) if line[0].strip(b' \t"\x1a' + separator.encode())][not is_whole :]
    try:
        rows = [next(csv.reader([line[0].decode(errors="replace")], delimiter=separator)) for line in lines]
    except csv.Error:
        return 0
    n_rows = len(rows)
    while n_rows > max(MIN_ROWS_ABOVE, len(rows) - MAX_ROWS) and lines[n_rows - 1][0].count(b'"') % 2 == 0:
        *above, last = rows[:n_rows]
        if not (_has_label(last, above) or _has_sums(last, above, is_whole)):
            break
        n_rows -= 1
    return len(end) - lines[n_rows].start() if n_rows < len(rows) else 0


def _has_label(last: list[str], above: list[list[str]]) -> bool:
    """Return whether the first word of a row is one such as Total, which no row above has in that column."""
    place = next((place for place, cell in enumerate(last) if any(map(str.isalpha, cell))), None)
    if place is None or len(last) < 2 or not _LABEL.fullmatch(last[place].strip()):
        return False
    return all(row[place : place + 1] != [last[place]] for row in above)


def _has_sums(last: list[str], above: list[list[str]], is_whole: bool) -> bool:
    """Return whether most numbers of a row, and at least two, are the sums of their columns or may be so."""
    above = [row for row in above if len(row) == len(last)]
    if len(above) < MIN_SUMMED_ROWS:
        return False
    are_sums = []
    for place in [place for place, cell in enumerate(last) if any(map(str.isdigit, cell))][:MAX_COLUMNS]:
        words = texts(row[place].strip() for row in (*above, last))
        words = without_sign(words, sign_of(words[-MIN_SUMMED_ROWS:]))
        numbers = cells.read_numbers(words, ".")
        if np.isnan(numbers[-1]):
            numbers = cells.read_numbers(words, ",")
        parts, total = np.nan_to_num(numbers[:-1], posinf=0.0, neginf=0.0).clip(-1e300, 1e300), numbers[-1]
        if np.isfinite(total) and np.count_nonzero(parts) >= MIN_SUMMED_ROWS and (is_whole or parts.min() >= 0):
            are_sums.append(abs(total - parts.sum()) < ROUNDING * abs(total) if is_whole else total >= parts.sum())
    return sum(are_sums) >= 2 and 2 * sum(are_sums) > len(are_sums)
