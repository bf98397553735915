"""Keep a spreadsheet from evaluating the text in a CSV file."""

import re

FORMULA = re.compile(r"(?!\s*[-+][0-9.]*([0-9][eE][-+]?[0-9]+)?\Z)(\s*[-+=@]|[\t\r])")
"""The beginning of text that a spreadsheet evaluates. A number with a sign is no formula."""


def marked(text: str) -> str:
    """Return text with a ' before it if it looks like a formula, so that `unmarked` restores it.

    Examples
    --------
    >>> marked("+momentum"), marked("-1"), unmarked(marked("'+a"))
    ("'+momentum", '-1', "'+a")
    """
    return "'" + text if FORMULA.match(text.lstrip("'")) else text


def unmarked(text: str) -> str:
    """Return the text that was `marked`."""
    return text.removeprefix("'") if FORMULA.match(text.lstrip("'")) else text
