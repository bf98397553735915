"""Read small text files and TOML of a limited depth; write TOML, which the standard library cannot."""

import json
import re
import tomllib
from pathlib import Path
from typing import Any

from goco_mpi.config.size_limits import MAX_NESTING, check_nesting, too_deep

_TEXT_OR_COMMENT = re.compile(
    r'"""(?:[^"\\]++|\\.|"(?!""))*+"{0,5}|"(?:[^"\\\n]++|\\.)*+"?'
    r"|'''(?:[^']++|'(?!''))*+'{0,5}|'[^'\n]*+'?|#[^\n]*+",
    re.DOTALL,
)
_LONG_KEY = re.compile(rf"(?:\.[\w \t-]++){{{MAX_NESTING}}}")


def parse_toml(text: str, subject: str) -> dict[str, Any]:
    """Return the tables of a text. ``subject`` begins an error.

    Raises
    ------
    InputError
        If it is nested too deeply.
    tomllib.TOMLDecodeError
    """
    if _LONG_KEY.search(_TEXT_OR_COMMENT.sub("_", text)):  # tomllib needs the square of its parts in time and memory
        raise too_deep(subject)
    try:
        tables = tomllib.loads(text)
    except RecursionError:
        raise too_deep(subject) from None
    check_nesting(subject, tables)
    return tables


def inline(value: object) -> str:
    """Return a value, or a quoted key, as TOML in one line.

    Examples
    --------
    >>> print(inline({"user.id": [1, True]}))
    {"user.id" = [1, true]}
    """
    if isinstance(value, dict):
        return "{" + ", ".join(f"{inline(key)} = {inline(item)}" for key, item in value.items()) + "}"
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")  # JSON allows this control character


def read_text(path: Path) -> str:
    """Return the text of a file in UTF-8, with or without its byte order mark.

    Raises
    ------
    OSError
    UnicodeError
        With the first line that is not UTF-8, and the remedy.
    """
    try:
        return path.read_bytes().decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = len(error.object[: error.start + 1].splitlines())
        raise UnicodeError(f"line {line} is not UTF-8. Save the file as UTF-8") from None
