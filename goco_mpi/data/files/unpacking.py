"""The content of a file that may be compressed. Its first bytes show how."""

import importlib
import re
from collections.abc import Iterator
from typing import Any, NamedTuple

from goco_mpi.data.input_file import InputFile, as_input_error
from goco_mpi.errors import InputError

_COMPRESSIONS = {
    rb"\x1f\x8b": "gzip",
    rb"BZh[1-9][1\x17]": "bz2",
    rb"\xfd7zXZ": "lzma",
    rb"\(\xb5/\xfd|P\*M\x18": "zstd",
}

Chunks = Iterator[tuple[int, bytes]]
"""Successive parts of a text, each with about its position in the file."""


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
