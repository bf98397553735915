"""Find the rows of a CSV file that two stray quotes have joined into one cell, such as ``"Untitled`` and ``12"``.

The lines of such a cell have the separators of whole rows, and between these the values of whole rows. Prose with
commas only has the separators.
"""

import functools
import re
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import numpy as np

from goco_mpi.data.compiled_text import compiled, contains
from goco_mpi.data.files.text_files import line_end, within_quotes
from goco_mpi.data.tables.arrays import cut_into_words, take
from goco_mpi.data.tables.cells import NO_NUMBER, matching, words_of
from goco_mpi.data.tables.csv_layout import cells_of, is_value

COMPARED = 200
"""The most lines of a cell, cells of two lines, and words of a column that are examined."""
FEW_LINES, ROWS_PER_WORD = 10, 20
"""A quoted cell of up to `FEW_LINES` lines gets stricter checks. A column has few words if each occurs in
`ROWS_PER_WORD` rows on average."""
LINES_PER_FAULT = 4
"""At most one in this many lines between stray quotes may have a wrong number of cells."""
AMONG_BREAKS = 4
"""Values that a cell must share with rows if other cells have line breaks, too. In prose, fewer match by chance."""
IN_PROSE = ",; "


class _Known(NamedTuple):
    """The cells of a column outside of the lines in question."""

    words: set[str]
    has_numbers: bool
    has_few_words: bool


def first_joined(
    text: bytes, n_rows: int, separator: str, width: int, columns: Callable[[], Sequence[Any]]
) -> tuple[int, int] | None:
    """Return where the first line with such a cell begins, and how many rows it joins.

    The text has ``n_rows`` of this ``width``. ``columns`` parses all its cells, which most texts do not need.
    """
    if not contains(text, b'"'):
        return None
    mark = b"\n" if contains(text, b"\n") else b"\r"
    n_lines = compiled.count_lines(text) if compiled and mark == b"\n" else text.count(mark) + (text[-1:] != mark)
    if n_lines <= n_rows:
        return None
    starts, n_filled = _suspect_lines(text, mark, separator, width)
    known = functools.cache(lambda: list(map(_known, columns())))
    stop = 0
    for start in starts:
        if start < stop or within_quotes(text, stop, start, separator.encode()):
            continue
        stop = line_end(text, start, start, separator.encode()) or len(text)
        lines = list(filter(None, text[start:stop].splitlines()))
        has_other_breaks = n_filled > n_rows + len(lines) - 1
        least = AMONG_BREAKS if has_other_breaks and separator in IN_PROSE else 1
        rows = _as_rows([*lines[:-1][:COMPARED], lines[-1]], separator, width)
        if rows and _values_of_rows(rows, known(), separator) >= max(least, len(rows) // 2):
            return start, len(lines)
    return None


def _suspect_lines(text: bytes, mark: bytes, separator: str, width: int) -> tuple[list[int], int]:
    """Return where lines begin that end within quotes, if most lines up to a lone quote have the separators of a row.

    The second result is the number of all lines that are not empty.
    """
    codes = np.frombuffer(text, np.uint8)
    ends = np.append(np.flatnonzero(codes[:-1] == mark[0]) + 1, len(text))
    starts = np.append(0, ends[:-1])
    filled = np.flatnonzero((codes[starts] != ord("\n")) & (codes[starts] != ord("\r")))
    n_separators, n_quotes = (
        np.diff(np.searchsorted(np.flatnonzero(codes == ord(one)), ends), prepend=0)[filled] for one in (separator, '"')
    )
    is_odd, is_row = n_quotes % 2 == 1, (n_separators == width - 1) | ((n_separators >= width) & (n_quotes > 1))
    places = np.flatnonzero((n_quotes[:-1] > 0) & (is_odd[:-1] | is_odd[1:] | (n_quotes[1:] == 0)))
    closing = np.append(np.flatnonzero(is_odd[:-1]), len(filled) - 1)
    n_others = np.append(0, np.cumsum(~is_row))
    stops = closing[np.searchsorted(closing, places, side="right")] + 1
    places = places[n_others[stops] - n_others[places] <= (stops - places) // LINES_PER_FAULT]

    own, quoted = rf"\x{ord(separator):02x}", '"(?:[^"]|"")*'
    leaves_open = rf'^(?:(?:{quoted}")?(?:[^"{own}][^{own}]*)?{own})*{quoted}$'
    places = places[matching(take(cut_into_words(codes, ends), filled[places]), leaves_open)]
    places = places[(n_quotes[places + 1] == 0) | (np.arange(len(places)) < COMPARED)]
    return starts[filled[places]].tolist(), len(filled)


def _as_rows(lines: Sequence[bytes], separator: str, width: int) -> list[list[str]]:
    """Return the cells of those lines that are rows if each is read alone; nothing if too many are not."""
    plain = ((line, line.split(separator)) for line in map(bytes.decode, lines))
    cells = [own if len(own) == width else cells_of(line, separator) for line, own in plain]
    rows = [own for own in cells if len(own) == width]
    of_ends = (width, width + 1) if len(rows) > FEW_LINES else (width,)  # a cell that holds a table has other ends
    has_both_ends = len(cells[0]) in of_ends and len(cells[-1]) in of_ends
    return rows if has_both_ends and len(cells) - len(rows) <= len(cells) // LINES_PER_FAULT else []


def _known(column: Any) -> _Known:
    words = [word for word in words_of(column).words.to_pylist() if word not in NO_NUMBER]
    has_numbers = 2 * sum(map(is_value, words[:COMPARED])) > len(words[:COMPARED])
    return _Known(set(words), has_numbers, 0 < ROWS_PER_WORD * len(words) <= len(column))


def _values_of_rows(rows: list[list[str]], columns: Sequence[_Known], separator: str) -> int:
    """Return how many of the cells between two quotes are like those of their column.

    A number is like other numbers, and a word must occur again. Few lines give 0 if a column of numbers or of few
    words has mostly other cells, or if they have the commas of prose.
    """
    opened = max((place for place, cell in enumerate(rows[0]) if re.fullmatch(r'"(?:[^"]|"")*', cell)), default=0)
    are_few, n_values = len(rows) <= FEW_LINES, 0
    if are_few and separator in IN_PROSE and _is_prose(rows):
        return 0
    for place, known in enumerate(columns):
        cells = (row[place].strip('" ') for row in rows[place <= opened : len(rows) - (place >= opened)])
        inner = Counter(cell for cell in cells if cell not in NO_NUMBER)
        n_alike = sum(
            n  # many rows of a sorted table may have their own words
            for cell, n in inner.items()
            if cell in known.words or (known.has_numbers and is_value(cell)) or (n > 1 and not are_few)
        )
        if are_few and 2 * n_alike < inner.total() and (known.has_numbers or known.has_few_words):
            return 0
        n_values += n_alike
    return n_values


def _is_prose(rows: list[list[str]]) -> bool:
    """Return whether the only separator in a cell divides thousands, or half of all have a space that the rest lack."""
    behind = [cell for row in rows for cell in row[1:]]
    if len(behind) == 2 and re.fullmatch(r'".*\d,\d{3}(\.\d+)?', ",".join(rows[0])):
        return True
    return len(behind) / 2 <= sum(cell.startswith(" ") for cell in behind) < len(behind)
