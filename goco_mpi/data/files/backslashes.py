"""CSV text as Spark writes it: within quotes, a backslash stands before each quote and each backslash."""

import codecs
import re

import numpy as np

from goco_mpi.data.compiled_text import contains

_PAIR, _QUOTE = b"\\\\", b'\\"'


def with_doubled_quotes(text: bytes) -> bytes:
    """Return text in which escaped quotes are doubled instead. All bytes keep their places."""
    return _PAIR.join(part.replace(_QUOTE, b'""') for part in text.split(_PAIR))


def unescaped(text: bytes) -> bytes:
    r"""Return whole lines as ordinary CSV text. The option of pyarrow would also remove backslashes outside quotes.

    Examples
    --------
    >>> print(unescaped(rb'"5\" nail","a,\\",\\b').decode())
    "5"" nail","a,\",\\b
    """
    text = with_doubled_quotes(text)
    if _PAIR not in text:
        return text
    parts = text.split(b'"')
    parts[1::2] = [part.replace(_PAIR, b"\\") for part in parts[1::2]]
    return b'"'.join(parts)


def are_escapes(text: bytes, separators: bytes, assumed: bool) -> bool:
    r"""Return whether the backslashes of some lines are escapes; ``assumed`` unless the other reading fits better.

    Examples
    --------
    >>> [are_escapes(text, b",", False) for text in (rb'"5\" nail",1', rb'"5\"",1', rb'"C:\",1', rb'5\",1')]
    [True, True, False, False]
    """
    if not (contains(text, b"\\") and contains(text, b'"')):
        return assumed
    within_cell = rb'\\"( *[^ \r\n%b]|[^"\r\n]*"(?![^\r\n%b]))' % (re.escape(separators), re.escape(separators))
    if not assumed and not re.search(within_cell, text):
        return False
    ordinary = _fit(text.replace(b"\\", b"_"), separators)
    escaped = _fit(text.replace(_PAIR, b"__").replace(_QUOTE, b'""'), separators)
    return assumed if escaped == ordinary else escaped > ordinary


def _fit(text: bytes, separators: bytes) -> int:
    """Return 2 if all quotes enclose whole cells without a backslash, 1 if the last cell is still open, otherwise 0."""
    characters = np.frombuffer(b"\n" + text.removeprefix(codecs.BOM_UTF8) + b"\n", np.uint8)
    quotes, backslashes = (np.flatnonzero(characters == mark) for mark in b'"\\')
    outside = characters[np.append(quotes[::2] - 1, quotes[1::2] + 1)].tobytes()
    if outside.translate(None, separators + b'"\r\n') or (np.searchsorted(quotes, backslashes) % 2).any():
        return 0
    return 2 - len(quotes) % 2
