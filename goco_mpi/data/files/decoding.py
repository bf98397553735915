"""Unpack the content of a file, and decode its text from ``data.encoding`` to UTF-8, which the parsers need."""

import codecs
import importlib
import itertools
import re
from collections.abc import Iterator
from typing import Any, NamedTuple

import numpy as np

from goco_mpi.data.input_file import InputFile, as_input_error
from goco_mpi.errors import InputError

UTF8 = "utf-8"
_MARKS = b'\r\n\t,;|"0a'

_COMPRESSIONS = {
    rb"\x1f\x8b": "gzip",
    rb"BZh[1-9][1\x17]": "bz2",
    rb"\xfd7zXZ": "lzma",
    rb"\(\xb5/\xfd|P\*M\x18": "zstd",
}

Chunks = Iterator[tuple[int, bytes]]
"""Successive parts of a text, each with about its position in the file."""


def codec_of(encoding: str | None) -> str:
    """Return Python's name for the value of ``data.encoding``.

    Raises
    ------
    InputError
        If it names no encoding of text.
    """
    try:
        "".encode(name := UTF8 if encoding is None else encoding)
    except LookupError, ValueError:
        raise InputError(f"data.encoding must be a name such as 'cp1252'. Got {encoding!r}.") from None
    return codecs.lookup(name).name.removesuffix("-sig")


def extends_ascii(codec: str) -> bool:
    """Return whether the lines of a text can be found before it is decoded.

    Examples
    --------
    >>> [extends_ascii(codec) for codec in ("utf-8", "cp1252", "gbk", "utf-16")]
    [True, True, True, False]
    """
    return _MARKS.decode().encode(codec) == _MARKS


def is_ascii(text: bytes) -> bool:
    """Return ``text.isascii()`` without taking the GIL."""
    return bool(np.frombuffer(text, np.uint8).max(initial=0) < 128)


def is_utf8(text: bytes) -> bool:
    """Return whether text is valid UTF-8, without taking the GIL."""
    from goco_mpi.data.tables import arrays  # it needs Arrow

    return arrays.is_utf8(arrays.cut_into_words(text, [len(text)]))


def utf8_chunks(chunks: Chunks, codec: str, subject: str) -> Chunks:
    """Yield all chunks of a file as UTF-8.

    Raises
    ------
    InputError
        With the first line that is not in this encoding.
    """
    decoder, n_feeds, n_returns = codecs.getincrementaldecoder(codec)(), 0, 0
    for position, chunk in itertools.chain(chunks, [(0, b"")]):
        _, flags = decoder.getstate()
        try:
            text = decoder.decode(chunk, final=not chunk)
        except UnicodeDecodeError as error:
            decoder.setstate((b"", flags))
            text = decoder.decode(error.object[: error.start])
            line = 1 + max(n_feeds + text.count("\n"), n_returns + text.count("\r"))
            raise other_encoding(subject, line, codec) from None
        n_feeds, n_returns = n_feeds + text.count("\n"), n_returns + text.count("\r")
        if text:
            yield position, text.encode()


def check_first_line(subject: str, start: bytes, codec: str) -> None:
    """Refuse the zero bytes that text in UTF-16 has. They are valid in most other encodings."""
    if b"\0" in start.lstrip().partition(b"\n")[0]:
        raise other_encoding(subject, 1, codec)


def other_encoding(subject: str, line: int, codec: str) -> InputError:
    """Return the error for a file that is not in the expected encoding."""
    return InputError(
        f"{subject} is not text in the encoding {codec!r}: see line {line}. Set data.encoding to the encoding of the "
        "file, such as 'cp1252' for Western text from Windows, 'utf-16', 'utf-16-le' or 'utf-8'."
    )


# --- compressed files, which their first bytes identify ---


def compression_of(start: bytes) -> str | None:
    """Return the module of the package ``compression`` for a file with these first 8 bytes, if it needs one."""
    return next((name for pattern, name in _COMPRESSIONS.items() if re.match(pattern, start)), None)


def check_unpacked(path: str, start: bytes) -> None:
    """Raise an `InputError` if a file with this beginning is a zip archive or a workbook."""
    if re.match(rb"PK\x03\x04|\xd0\xcf\x11\xe0", start):
        raise InputError(
            f"data.source {path!r} is not a CSV file: it is a zip archive or a workbook. Unpack it, or save it as CSV."
        )


def unpacked_chunks(file: InputFile, size: int) -> Chunks:
    """Yield the content of a file in chunks of a size."""
    compression = compression_of(file.read(8))
    position = file.seek(0)
    with as_input_error(f"{file.subject} is damaged"), _opened(file, compression, size) as stream:
        while chunk := stream.read(size):
            yield position, chunk
            position = file.tell()


class _ShortReads(NamedTuple):
    """A file that keeps a decompressor from reading far ahead, as the estimates of rows need its position."""

    file: InputFile
    most: int

    def read(self, size: int) -> bytes:
        return self.file.read(min(size, self.most))


def _opened(file: InputFile, compression: str | None, size: int) -> Any:
    if compression is None:
        return file
    try:
        return importlib.import_module(f"compression.{compression}").open(_ShortReads(file, max(size // 16, 256)))
    except ImportError:
        raise InputError(
            f"{file.subject} needs {compression}, which this Python was built without. Unpack it."
        ) from None
