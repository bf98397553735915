"""The text of files in ``data.encoding`` as UTF-8, which is the only encoding that the parsers know."""

import codecs
import itertools

import numpy as np

from goco_mpi.data.files.unpacking import Chunks
from goco_mpi.errors import InputError

UTF8 = "utf-8"
_MARKS = b'\r\n\t,;|"0a'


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
