"""The layout of a CSV file, from its first lines: the separator, the lines above the table, and the header."""

import codecs
import functools
import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from goco_mpi.config.data_keys import SEPARATOR_NAMES
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.files.text_files import line_end
from goco_mpi.data.tables.cells import FALSE, NO_NUMBER, TRUE
from goco_mpi.data.tables.columns import MAX_COLUMNS, folded
from goco_mpi.errors import InputError
from goco_mpi.record.memory import check_columns

SEPARATORS = "\t;,|"
"""If several fit, the first is taken: a comma beside a semicolon is a decimal comma."""
MAX_LINES = 200
EXAMINED_COLUMNS = 100

_VALUE = re.compile(r"[-+\u2212]?[.,]?\d[-+\d\s.,:/eETZ]*|-?[iI]nf|" + "|".join(TRUE + FALSE))
"""A number, date or boolean, as opposed to a name."""


@dataclass(frozen=True)
class Layout:
    """The layout of one file.

    Attributes
    ----------
    separator : str
    names : list of str
        One for each cell of a row; ``column_1`` and so on without a header.
    has_header : bool
    first_row : int
        Bytes before the first row of data.
    titles : list of str
        The lines above the table that were skipped by a guess.
    header : str
        The line with the names, unless they could be values.
    """

    separator: str
    names: list[str]
    has_header: bool
    first_row: int
    titles: list[str]
    header: str = ""


@dataclass(frozen=True)
class _Line:
    start: int
    stop: int
    text: str
    cells: list[str]


def find_layout(
    subject: str,
    text: bytes,
    is_all: bool,
    config: DataConfig,
    known: Sequence[str],
    is_row: Callable[[list[str]], bool] | None = None,
) -> Layout | None:
    """Return the layout of a file from its first bytes, or None if they are too few.

    Parameters
    ----------
    subject : str
    text : bytes
        In the encoding of ``config``.
    is_all : bool
        Whether there is no more text.
    config : DataConfig
    known : sequence of str
        Names that the header should have.
    is_row : callable (cells) -> bool, optional
        Whether a line that looks like a title is data, in a file without a header.
    """
    start = len(codecs.BOM_UTF8) * text.startswith(codecs.BOM_UTF8)
    separator = SEPARATOR_NAMES.get(config.separator or "", config.separator)
    for _ in range(min(config.skip_rows or 0, len(text))):
        start = line_end(text, start, start, b"") or len(text)
    if stated := re.compile(rb'"?sep=([\t -~])"?[\r\n]').match(text, start):  # for Excel
        start, separator = stated.end(), separator or stated[1].decode()
    tried = {one: _lines(subject, text, start, is_all, one, config) for one in separator or SEPARATORS}
    wanted = {folded(name) for name in known}
    separator = max(tried, key=lambda one: _fit(tried[one]))
    if not is_all and len(tried[separator]) < (3 if len(text) > 1 << 20 else 30):
        return None
    lines = tried[separator]
    if not lines:
        raise InputError(f"{subject} is empty.")
    if not config.separator and wanted == {folded(lines[0].text[:1000])}:  # one column, perhaps with decimal commas
        separator, lines = "\t", tried.get("\t", lines)
    width = _width(lines)
    place, has_header = _first_line(lines, width, wanted, config.skip_rows is not None)
    has_header = has_header if config.header is None else config.header
    if is_row and not has_header:
        place = next((at for at in range(place) if len(lines[at].cells) == width and is_row(lines[at].cells)), place)
    first, titles = lines[place], [line.text for line in lines[:place]]
    if not has_header:
        first_row = first.start if titles or stated else start  # empty lines may be rows
        return Layout(separator, [f"column_{number + 1}" for number in range(width)], False, first_row, titles)
    names, body = list(first.cells), lines[place + 1 :]
    if len(names) == width - 1 and all(len(line.cells) == width and line.cells[-1].strip() for line in body):
        if len({line.cells[0] for line in body}) == len(body) and first.text.startswith('"'):
            names.insert(0, "")  # R writes no name above the names of the rows
    elif not any(cell.strip() for line in body for cell in line.cells[len(names) :]):
        names += [""] * (width - len(names))
    while len(names) > width and not names[-1].strip():
        names.pop()
    names = [name if name.strip() else f"Unnamed: {number}" for number, name in enumerate(names)]
    is_distinct = width > 1 and any(name.strip() and not is_value(name.strip()) for name in first.cells)
    return Layout(separator, names, True, first.stop, titles, first.text * is_distinct)


@functools.cache
def _cell_pattern(separator: str) -> re.Pattern[str]:
    mark = re.escape(separator)
    return re.compile(rf'(?:"([^"]*(?:""[^"]*)*)")?([^{mark}]*){mark}')


def cells_of(line: str, separator: str) -> list[str]:
    """Return the cells of a line, without their quotes."""
    if '"' not in line:
        return line.split(separator)
    return [quoted.replace('""', '"') + rest for quoted, rest in _cell_pattern(separator).findall(line + separator)]


def _lines(subject: str, text: bytes, start: int, is_all: bool, separator: str, config: DataConfig) -> list[_Line]:
    """Return the first lines that are not blank."""
    lines: list[_Line] = []
    blank = re.compile(rb"[\s" + re.escape(separator.encode()) + rb"]*[\r\n]")
    while start < len(text) and len(lines) < MAX_LINES:
        if skipped := blank.match(text, start):
            start = skipped.end()
        stop = line_end(text, start, start, separator.encode() if config.has_quotes else b"") or is_all * len(text)
        if not stop:
            break
        line = text[start:stop].decode(config.encoding or "utf-8").rstrip("\r\n")
        if line.count(separator) >= MAX_COLUMNS:
            raise InputError(f"{subject} must have at most {MAX_COLUMNS} columns. Got {line.count(separator) + 1}.")
        check_columns(subject, line.count(separator) + 1)
        cells = cells_of(line, separator) if config.has_quotes else line.split(separator)
        if any(map(str.strip, cells)):
            lines.append(_Line(start, stop, line, cells))
        start = stop
    return lines


def _width(lines: Sequence[_Line]) -> int:
    """Return the number of cells of a row: that of the lines which have the most cells together."""
    counts = Counter(len(line.cells) for line in lines)
    return max(counts, key=lambda width: (counts[width] * max(width - 1, 0.1), width))


def _fit(lines: Sequence[_Line]) -> int:
    """Return how many lines a separator divides into equally many cells."""
    if not lines or (width := _width(lines)) == 1:
        return 0
    return sum(width in (len(line.cells), len(line.cells) - (not line.cells[-1])) for line in lines)


def _first_line(lines: Sequence[_Line], width: int, known: set[str], no_titles: bool) -> tuple[int, bool]:
    """Return the first line of the table, and whether it names the columns."""
    places = sorted({*range(min(width, EXAMINED_COLUMNS)), width - 1})
    rows = [[line.cells[at].strip() if at < len(line.cells) else "" for at in places] for line in lines]
    full = [number for number, line in enumerate(lines) if len(line.cells) == width]
    body = [
        [rows[row][at] for row in full[len(full) // 2 :] if rows[row][at] not in NO_NUMBER] for at in range(len(places))
    ]
    numeric = [at for at, cells in enumerate(body) if 2 * sum(map(is_value, cells)) > len(cells)]
    filled = [at for at, cells in enumerate(body) if cells]

    def has_words(row: int) -> bool:
        return any(rows[row][at] not in NO_NUMBER and not is_value(rows[row][at]) for at in numeric)

    def is_title(row: int) -> bool:
        cells, n_filled = lines[row].cells, sum(bool(rows[row][at]) for at in filled)
        if known and width > 1 and len(cells) > 1 and has_words(row) and known <= set(map(folded, cells)):
            return False
        if len(cells) != width:  # a header may lack the separator at the end of the rows, or be the only one with it
            next_names = row + 1 < len(lines) and has_words(row + 1)
            return next_names or len(cells) == 1 or (len(cells) < width - 1 and not numeric)
        n_values = sum(is_value(rows[row][at]) for at in numeric)
        is_data = n_values > 0 and not has_words(row) and 2 * n_filled > len(filled)
        return not is_data and any(not rows[row][at] for at in filled if at)

    first = 0
    if not no_titles:
        first = next((row for row in range(len(lines)) if not is_title(row)), 0)
        if first > full[0] and not has_words(first):  # the lines before are data with gaps, or a header with gaps
            is_lone = [sum(map(bool, rows[row])) == 1 and not is_value(rows[row][0]) for row in range(first)]
            first = next((row for row in full if row < first and not (is_lone[row] and rows[row][0])), first)
    top, rest = rows[first], rows[first + 1 :]
    repeated = [any(row[at] == cell for row in rest) for at, cell in enumerate(top)]
    if not numeric:
        return first, 2 * sum(repeated) <= len(top) or (bool(known) and known <= set(map(folded, lines[first].cells)))
    if has_words(first) or (_counts_up(top) and not any(map(_counts_up, rest))):
        return first, True
    # Numbers may be names, such as years. The columns of words then show the header.
    few = [at for at in filled if at not in numeric and 4 * len({row[at] for row in rest}) <= len(rest)]
    is_known = bool(known) and known <= set(map(folded, lines[first].cells))
    is_new = bool(few) and all(top[at] not in NO_NUMBER and not repeated[at] for at in few)
    has_index = not top[0] and len({row[0] for row in rest if row[0].isdigit()}) == len(rest) > 1
    is_position = all(len(name) < 3 and name.isdigit() for name in known)
    return first, len(set(top)) == len(top) and (is_new or has_index or (is_known and not is_position))


def is_value(cell: str) -> bool:
    """Return whether a cell looks like a number or a date."""
    return bool(_VALUE.fullmatch(cell))


def _counts_up(cells: Sequence[str]) -> bool:
    """Return whether cells are 0, 1, 2 and so on, as pandas names the columns of an array, or successive years."""
    names = [cell for cell in cells[:EXAMINED_COLUMNS] if is_value(cell)]
    first = int(names[0]) if len(names) > 2 and re.fullmatch(r"[12][0-9]{3}", names[0]) else 0
    return len(names) > 1 and names == [str(first + number) for number in range(len(names))]
