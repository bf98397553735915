"""The text of a file that is compressed, or is in UTF-16 or UTF-32. Its first bytes show which."""

import codecs
import importlib
import re
import zlib
from collections.abc import Iterator

from goco_mpi.data.input_file import InputFile, as_input_error
from goco_mpi.errors import InputError

_COMPRESSIONS = {
    rb"\x1f\x8b": "gzip",
    rb"BZh[1-9][1\x17]": "bz2",
    rb"\xfd7zXZ": "lzma",
    rb"\(\xb5/\xfd|P\*M\x18": "zstd",
}
_WIDE_ENCODINGS = {
    rb"\xff\xfe\0\0|\0\0\xfe\xff": "utf-32",
    rb"\xff\xfe|\xfe\xff": "utf-16",
    rb"([^\0]\0){4}": "utf-16-le",
    rb"(\0[^\0]){4}": "utf-16-be",
}
_WITH_GZIP_HEADER = 16 + zlib.MAX_WBITS

Chunks = Iterator[tuple[int, bytes]]
"""Successive parts of a text, each with about its position in the file."""


def is_packed(start: bytes) -> bool:
    """Return whether a file with these first 8 bytes differs from its text."""
    return _recognise(start, _COMPRESSIONS | _WIDE_ENCODINGS) is not None


def check_unpacked(path: str, start: bytes) -> None:
    """Raise an `InputError` if a file with this beginning is a zip archive or a workbook."""
    if re.match(rb"PK\x03\x04|\xd0\xcf\x11\xe0", start):
        raise InputError(
            f"data.source {path!r} is not a CSV file: it is a zip archive or a workbook. Unpack it, or save it as CSV."
        )


def text_chunks(file: InputFile, size: int) -> Chunks:
    """Yield the text of a file in chunks of about a size, which is at least 8. Wide encodings become UTF-8."""
    decoder = None
    with as_input_error(f"{file.subject} is damaged"):
        for number, (position, chunk) in enumerate(_unpacked(file, size)):
            if number == 0 and (wide := _recognise(chunk, _WIDE_ENCODINGS)):
                decoder = codecs.getincrementaldecoder(wide)()
            yield position, decoder.decode(chunk).encode() if decoder else chunk
        if decoder:
            decoder.decode(b"", final=True)


def _unpacked(file: InputFile, size: int) -> Chunks:
    compression = _recognise(file.read(8), _COMPRESSIONS)
    position = file.seek(0)
    if compression == "gzip":
        yield from _gunzipped(file, size)
        return
    if compression == "zstd":  # a Python that a site has built may lack compression.zstd
        import pyarrow as pa

        stream = pa.CompressedInputStream(file, compression)
    else:
        stream = importlib.import_module(compression).open(file) if compression else file
    with stream:
        while chunk := stream.read(size):
            yield position, chunk
            position = file.tell()


def _gunzipped(file: InputFile, size: int) -> Chunks:
    """Unpack all members of a file. The module gzip would take Python's lock several times for every 8 KiB."""
    member, packed, parts, room, position = zlib.decompressobj(_WITH_GZIP_HEADER), b"", [], size, 0
    while packed := packed or file.read(max(size // 4, 1 << 13)):
        if member.eof:
            if not (packed := packed.lstrip(b"\0")):  # an archive may be filled up with zeros
                continue
            member = zlib.decompressobj(_WITH_GZIP_HEADER)
        parts.append(member.decompress(packed, room))
        packed = member.unused_data if member.eof else member.unconsumed_tail
        room -= len(parts[-1])
        if not room:
            yield position, b"".join(parts)
            parts, room, position = [], size, file.tell() - len(packed)
    if not member.eof:
        raise EOFError("it ends within its compressed text")
    if room < size:
        yield position, b"".join(parts)


def _recognise(start: bytes, names: dict[bytes, str]) -> str | None:
    return next((name for pattern, name in names.items() if re.match(pattern, start)), None)
