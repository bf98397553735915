"""Find the rows of a CSV file that two stray quotes have joined into one cell, such as ``"Untitled`` and ``12"``.

The lines of such a cell have the separators of whole rows, and between these the values of whole rows. Prose with
commas only has the separators.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence

import numpy as np

from goco_mpi.data.compiled_text import compiled, contains
from goco_mpi.data.files.text_files import line_end, within_quotes
from goco_mpi.data.tables.arrays import cut_into_words, take
from goco_mpi.data.tables.cells import NO_NUMBER, matching
from goco_mpi.data.tables.csv_layout import cells_of, is_value

COMPARED_LINES = 200
"""Lines of a cell, and lines around it, whose values are compared."""
AMONG_BREAKS = 4
"""Values that a cell must share with rows if the text has real line breaks in cells. Fewer may match by chance."""


def first_joined(text: bytes, n_rows: int, separator: str, width: int) -> tuple[int, int] | None:
    r"""Return where the first line with such a cell begins, and how many rows it joins. The text has ``n_rows``.

    Examples
    --------
    >>> first_joined(b'1,a,5\n2,"b,6\n3,c,7\n4,d",8\n', 2, ",", 3)
    (6, 3)
    >>> first_joined(b'1,a,5\n2,"Main St, Apt 4\nSalem, OR",8\n', 2, ",", 3)
    """
    if not contains(text, b'"'):
        return None
    mark = b"\n" if contains(text, b"\n") else b"\r"
    n_lines = compiled.count_lines(text) if compiled and mark == b"\n" else text.count(mark) + (text[-1:] != mark)
    if n_lines <= n_rows:
        return None
    codes = np.frombuffer(text, np.uint8)
    ends = np.union1d(np.flatnonzero(codes == mark[0]) + 1, len(text))
    starts = np.append(0, ends[:-1])
    n_separators = np.diff(np.searchsorted(np.flatnonzero(codes == ord(separator)), ends), prepend=0)
    filled = np.flatnonzero((n_separators > 0) | (ends - starts > 2) | (width == 1))
    is_full = n_separators[filled] >= width - 1
    suspects = filled[:-1][is_full[:-1] & is_full[1:]]
    suspects = suspects[matching(take(cut_into_words(codes, ends), suspects), _leaves_open(separator))]

    found, n_joined, stop = [], 0, 0
    for start in starts[suspects].tolist():
        if start < stop or within_quotes(text, stop, start, separator.encode()):
            continue
        stop = line_end(text, start, start, separator.encode()) or len(text)
        lines = [line.decode() for line in text[start:stop].splitlines() if line]
        if rows := _as_rows(lines[: COMPARED_LINES - 1] + lines[COMPARED_LINES - 1 :][-1:], separator, width):
            around = text[max(0, start - (1 << 14)) : start], text[stop : stop + (1 << 14)]
            if n_values := _values_of_rows(rows, _plain_rows(around, separator, width)):
                found.append((start, len(lines), n_values))
                n_joined += len(lines) - 1
    least = AMONG_BREAKS if len(filled) > n_rows + n_joined else 1
    return next(((start, n) for start, n, n_values in found if n_values >= least), None)


def _leaves_open(separator: str) -> str:
    """Return the pattern of a line that ends within quotes."""
    mark = rf"\x{ord(separator):02x}"
    quoted = '"(?:[^"]|"")*'
    return rf'^(?:(?:{quoted}")?(?:[^"{mark}][^{mark}]*)?{mark})*{quoted}$'


def _as_rows(lines: Sequence[str], separator: str, width: int) -> list[list[str]]:
    """Return the cells of lines that are each read alone; nothing unless all have those of a row."""
    rows = []
    for line in lines:
        cells = line.split(separator)
        cells = cells if len(cells) == width else cells_of(line, separator)
        if len(cells) != width:
            return []
        rows.append(cells)
    return rows


def _plain_rows(texts: Sequence[bytes], separator: str, width: int) -> Iterator[list[str]]:
    """Yield the whole rows in some pieces of text."""
    for text in texts:
        for line in text.splitlines()[:COMPARED_LINES]:
            if line.count(b'"') % 2 == 0:
                yield from _as_rows([line.decode(errors="replace")], separator, width)


def _values_of_rows(rows: list[list[str]], around: Iterator[list[str]]) -> int:
    """Return how many of the cells between two quotes are like those of their column; 0 if a column lacks its numbers.

    A number is like other numbers. A word must occur again.
    """
    opened = max(place for place, cell in enumerate(rows[0]) if re.match(r'"(?:[^"]|"")*$', cell) or not place)
    others, n_values = list(around), 0
    for place in range(len(rows[0])):
        own = [row[place].strip('"') for row in rows]
        inner = own[place <= opened : len(own) - (place >= opened)]
        known = [row[place].strip('"') for row in others] + ([] if place == opened else [own[-(place > opened)]])
        known, inner = ([cell for cell in cells if cell.strip() not in NO_NUMBER] for cells in (known, inner))
        if 2 * sum(is_value(cell.strip()) for cell in known) > len(known):
            n_numbers = sum(is_value(cell.strip()) for cell in inner)
            if 2 * n_numbers < len(inner):
                return 0
            n_values += n_numbers
        else:
            counts = Counter(known + inner)
            n_values += sum(counts[cell] > 1 for cell in inner)
    return n_values
