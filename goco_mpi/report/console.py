"""Put together tables of texts, and print them on standard output."""

import math
import re
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from rich.console import Console

UNKNOWN = "-"
Cells = tuple[list[str], list[list[str]]]
"""The titles and the rows of a table."""


def split_code(text: str) -> list[str]:
    """Return the words and the code in backquotes of a text in turns. A quoted path in the code may have backquotes.

    Examples
    --------
    >>> split_code("Try `goco report 'a`b'`.")
    ['Try ', "goco report 'a`b'", '.']
    """
    return re.split(r"""`((?:'[^']*'|"'"|[^`'])*+|[^`]*)`""", text)


def table_console(width: int = 120) -> Console:
    """Return a console for tables: as wide as the terminal, or ``width`` columns in a file or a pipe.

    It does not interpret markup, as the name of a run may contain square brackets.
    """
    from rich.console import Console

    return Console(markup=False, width=None if sys.stdout.isatty() else width)


def without_empty_columns(titles: Sequence[str], rows: Sequence[Sequence[str]]) -> Cells:
    """Return a table without the columns in which every cell is empty or `UNKNOWN`.

    Examples
    --------
    >>> without_empty_columns(["run", "score", "time"], [["a", "-", "-"], ["b", "-", "2 s"]])
    (['run', 'time'], [['a', '-'], ['b', '2 s']])
    """
    kept = [place for place in range(len(titles)) if any(row[place] not in ("", UNKNOWN) for row in rows)]
    return [titles[place] for place in kept], [[row[place] for place in kept] for row in rows]


def number_cell(value: float | None, form: str) -> str:
    """Return a number in a format such as ``{:.3g} s``; `UNKNOWN` for None and NaN."""
    return UNKNOWN if value is None or math.isnan(value) else form.format(value)


def printable(name: str) -> str:
    """Return a name in one short line, without characters that control a terminal."""
    text = name if name.isprintable() else repr(name)[1:-1]
    return text if len(text) <= 80 else f"{text[:50]}...{text[-27:]}"


def print_table(titles: Sequence[str], rows: Sequence[Sequence[object]], n_texts: int = 0) -> None:
    """Print a table if it has rows. Its first ``n_texts`` columns are aligned to the left."""
    from rich.table import Column, Table
    from rich.text import Text

    columns = (
        Column(Text(title), justify="left" if place < n_texts else "right", overflow="fold")
        for place, title in enumerate(titles)
    )
    table = Table(*columns, header_style="bold")
    for row in rows:
        table.add_row(*(Text(str(cell)) for cell in row))
    if rows:
        table_console().print(table)
