"""Text files in blocks of whole lines: plain files by position, compressed ones as streams."""

import codecs
import threading
from collections.abc import Callable, Generator, Iterator, Sequence

from goco_mpi.data.compiled_text import contains
from goco_mpi.data.files.backslashes import are_escapes, unescaped, with_doubled_quotes
from goco_mpi.data.files.block_files import Block, BlockFiles, WrongCutError, WrongEscapesError
from goco_mpi.data.files.decoding import (
    UTF8,
    Chunks,
    check_first_line,
    codec_of,
    compression_of,
    extends_ascii,
    is_ascii,
    is_utf8,
    unpacked_chunks,
    utf8_chunks,
)
from goco_mpi.data.files.listing import DataFile
from goco_mpi.data.input_file import InputFile
from goco_mpi.errors import InputError

BLOCK_BYTES = 4 << 20
"""Text that is parsed at a time."""
CHUNKS_PER_BLOCK = 8
"""A stream is read in smaller chunks, as the text behind the end of a block is copied."""
PARSING_COPIES = 12
"""Memory of a thread that parses, relative to its text."""
WINDOW_BYTES = 16 << 10
"""Text before the end of a block that shows whether this place is within quotes."""
LONG_SEARCH_BYTES = 1 << 20
"""Text for which it pays to search without Python's lock first."""
MAX_LINE_BYTES = 64 << 20
QUOTES_ADVICE = " If its quotes are ordinary characters, set data.quotes = false."
BACKSLASH_ADVICE = " Set data.backslashes to true if a backslash escapes a quote, otherwise to false."


def within_quotes(text: bytes, start: int, stop: int, separators: bytes, at_start: bool = False) -> bool:
    """Return whether a quoted cell is open at ``stop``, given whether one is open ``at_start`` of a line.

    Pairs of quotes change nothing. No cell is open behind a single quote that does not follow a separator: it closes a
    cell, or is an ordinary character. The search therefore goes backwards, and mostly ends at the first quote.

    Examples
    --------
    >>> [within_quotes(text, 0, len(text), b",") for text in (b'1,"a', b'1,"a,"', b'1,5" nail', b'"a""b')]
    [True, False, False, True]
    """
    if stop - start > LONG_SEARCH_BYTES and not contains(text, b'"'):
        return at_start
    is_open = False
    while separators and (stop := text.rfind(b'"', start, stop)) >= 0:
        before = text[stop - 1 : stop] if stop > start else b"\n"
        if before == b'"':
            text = text[start : stop + 1].replace(b'""', b"")
            start, stop = 0, len(text)
        elif before in separators + b"\r\n":
            is_open = not is_open
        else:
            return is_open
    return is_open != at_start


def line_end(text: bytes, start: int, least: int, separators: bytes) -> int | None:
    """Return the place behind the first line break from ``least`` on that is not quoted. A line begins at ``start``."""
    is_open = False
    while 0 <= least < len(text):
        places = [text.find(mark, least, least + WINDOW_BYTES) for mark in (b"\n", b"\r")]
        if max(places) < 0:
            least += WINDOW_BYTES
            continue
        found = min(place for place in places if place >= 0)
        is_open = within_quotes(text, start, found, separators, is_open)
        start = found + 1 + text.startswith(b"\r\n", found)
        if not is_open:
            return start
        least = text.find(b'"', start)
    return None


class _OwnStream(threading.local):
    """The stream that this thread reads, and its newest block with position and text. It ends with the thread."""

    blocks: Generator[tuple[Block, int, bytes]] | None = None
    newest: tuple[Block, int, bytes] | None = None

    def __reduce__(self) -> tuple[type[_OwnStream], tuple[()]]:
        return _OwnStream, ()


class TextFiles(BlockFiles):
    """Text files, whose blocks are whole lines. They are read in an ``encoding``, and blocks come as UTF-8.

    The end of a block in a plain file is found from the text near it. This fails within a very long quoted cell, and
    the reader of that block then raises `WrongCutError`. If no reader does, all blocks are right.

    Attributes
    ----------
    separators : bytes
        Characters behind which a quote opens a cell. Empty if quotes have no meaning.
    backslashes : bool
        Whether these are escapes within quotes. The text of a block comes without such escapes.
    checks_backslashes : bool
        Whether a block that contradicts ``backslashes`` raises `WrongEscapesError`.
    codec : str
        The encoding of the text before it is `decoded`. A file in one such as UTF-16 is a stream of UTF-8.
    """

    separators = b""
    backslashes = checks_backslashes = False

    def __init__(self, files: Sequence[DataFile], encoding: str | None = None) -> None:
        super().__init__(files)
        self._stored_codec = codec_of(encoding)
        self.codec = self._stored_codec if extends_ascii(self._stored_codec) else UTF8
        self.block_bytes = BLOCK_BYTES
        self._first_bytes: dict[int, bytes] = {}
        self._stream = _OwnStream()

    def first_row(self, file: int) -> int:
        """Return the number of bytes of text before the first row."""
        start = self.beginning(file, 8)
        check_first_line(self.subject(file), start, self._stored_codec)
        return len(codecs.BOM_UTF8) if start.startswith(codecs.BOM_UTF8) else 0

    def decoded(self, file: int, lines: bytes) -> bytes:
        """Return whole lines of a file as UTF-8. If they are that already, this takes neither a copy nor the GIL."""
        if is_ascii(lines) or (self.codec == UTF8 and is_utf8(lines)):
            return lines
        try:
            return lines.decode(self.codec).encode()
        except UnicodeDecodeError:
            raise self.undecodable(file) from None

    def undecodable(self, file: int) -> InputError:
        """Return the error for text that is not in its encoding. The file is read up to there, to count its lines."""
        with self.opened(file) as opened:
            try:
                for _ in utf8_chunks(unpacked_chunks(opened, BLOCK_BYTES), self._stored_codec, opened.subject):
                    pass
            except InputError as error:
                return error
        return InputError(f"{self.subject(file)} changes while it is read.")

    def beginning(self, file: int, size: int) -> bytes:
        """Return the first bytes of the text."""
        text = bytearray()
        for _, chunk in self._chunks(file, min(max(size, 8), 1 << 20)):
            text += chunk
            if len(text) >= size:
                break
        return bytes(text[:size])

    def is_blank(self, file: int) -> bool:
        """Return whether a file has no text, apart from a few spaces or line breaks."""
        start = self.beginning(file, 64)
        return len(start) < 64 and not start.removeprefix(codecs.BOM_UTF8).strip()

    def first_text_part(self, size: int) -> tuple[bytes, float]:
        """Return at least ``size`` bytes of the first file, if it has them, and about their part of all files."""
        text, position = bytearray(), 0
        for position, chunk in self._chunks(0, 1 << 18):  # noqa: B007
            if len(text) >= size:
                break
            text += chunk
        else:
            position = self.files[0].size
        return bytes(text), max(1, position) / self._starts[-1]

    def is_stream(self, file: int) -> bool:
        """See `BlockFiles`."""
        if file not in self._first_bytes:
            with self.opened(file) as opened:
                self._first_bytes[file] = opened.read(8)
        return self.from_beginning or self.codec != self._stored_codec or bool(compression_of(self._first_bytes[file]))

    def positions(self, file: int) -> Iterator[int]:
        """See `BlockFiles`."""
        if not self.is_stream(file):
            yield from range(self.first_row(file), self.files[file].size, self.block_bytes)
            return
        number = 0
        while found := self._advance(Block(file, number)):
            yield found[1]
            number += 1

    def fetch(self, block: Block) -> Callable[[], bytes]:
        """See `BlockFiles`."""
        if not self.is_stream(block.file):
            first = self.first_row(block.file)
            return lambda: self.decoded(block.file, self._read(block, first))
        found = self._advance(block)
        if found is None:
            raise InputError(f"{self.subject(block.file)} changes while it is read.")
        return lambda: self.decoded(block.file, self._ordinary(found[2]))

    def reading_bytes(self, n_threads: int) -> float:
        """See `BlockFiles`."""
        return PARSING_COPIES * min(n_threads * self.large_block_bytes, self._starts[-1])

    def footer_bytes(self, file: int, end: bytes, is_whole: bool) -> int:
        """Return how many bytes at the ``end`` of a file are no rows. ``is_whole`` says that it has all rows."""
        return 0

    def _without_footer(self, file: int, text: bytes, before: bytes = b"") -> bytes:
        """Return the rows in the last text of a file, given up to `WINDOW_BYTES` of the rows before it."""
        end = before + text[-WINDOW_BYTES - 1 :]
        n_bytes = self.footer_bytes(file, end[-WINDOW_BYTES:], len(end) <= WINDOW_BYTES)
        return text[: max(0, len(text) - n_bytes)]

    def _contradicts(self, text: bytes) -> bool:
        """Return whether some lines show that ``backslashes`` is wrong."""
        return self.checks_backslashes and are_escapes(text, self.separators, self.backslashes) != self.backslashes

    def _ordinary(self, text: bytes) -> bytes:
        if self._contradicts(text):
            raise WrongEscapesError
        return unescaped(text) if self.backslashes else text

    def _line_end(self, text: bytes, start: int, least: int) -> int | None:
        return line_end(with_doubled_quotes(text) if self.backslashes else text, start, least, self.separators)

    def close(self) -> None:
        """See `BlockFiles`."""
        if self._stream.blocks is not None:
            self._stream.blocks.close()
        self._stream.blocks = self._stream.newest = None

    def too_long(self, file: int) -> InputError:
        """Return the error for a line without an end."""
        return InputError(
            f"{self.subject(file)} must have lines of at most {MAX_LINE_BYTES >> 20} MiB. It has a longer one, or a "
            "quote that is never closed." + QUOTES_ADVICE * bool(self.separators)
        )

    def _read(self, block: Block, first: int) -> bytes:
        with self.opened(block.file) as opened:
            start, stop = (self._cut(opened, first, number) for number in (block.number, block.number + 1))
            is_last = start < stop == opened.size
            earlier = opened.seek(min(start, max(first, stop - WINDOW_BYTES - 1)) if is_last else start)
            before, text = opened.read(start - earlier), opened.read(max(0, stop - start))
            text = self._ordinary(self._without_footer(block.file, text, before) if is_last else text)
        if stop < start or within_quotes(text, 0, len(text), self.separators):
            raise WrongCutError
        return text

    def _cut(self, opened: InputFile, first: int, number: int) -> int:
        """Return where a block begins."""
        at, ahead = first + number * self.block_bytes, WINDOW_BYTES
        if number == 0 or at >= opened.size:
            return min(at, opened.size)
        start = opened.seek(max(first, at - WINDOW_BYTES))
        text = opened.read(at - start)
        # The beginning of the window may be anywhere in a cell, so that its first quotes show nothing.
        known = len(text) - len(text.lstrip(b'"' + b"\\" * self.backslashes)) if start > first else 0
        while more := opened.read(ahead):
            text, ahead = text + more, min(2 * ahead, MAX_LINE_BYTES // 4)
            if (end := self._line_end(text, known, at - start)) is not None:
                return start + end
            if len(text) > MAX_LINE_BYTES:
                raise WrongCutError
        return opened.size

    def _advance(self, block: Block) -> tuple[Block, int, bytes] | None:
        """Read a stream up to a block; return the block, its position and its text, or None behind the end."""
        own = self._stream
        if own.blocks is None or not own.newest or own.newest[0].file != block.file or own.newest[0] > block:
            self.close()
            own.blocks = self._blocks(block.file)
            own.newest = next(own.blocks, None)
        while own.newest and own.newest[0] < block:
            own.newest = next(own.blocks, None)
        return own.newest

    def _blocks(self, file: int) -> Generator[tuple[Block, int, bytes]]:
        parts, skip, number, begun, before = list[bytes](), self.first_row(file), 0, 0, b""
        for position, chunk in self._chunks(file, max(8, self.block_bytes // CHUNKS_PER_BLOCK)):
            parts.append(chunk[skip:])
            skip = max(0, skip - len(chunk))
            if sum(map(len, parts)) <= self.block_bytes:
                continue
            text = b"".join(parts)
            while (end := self._line_end(text, 0, self.block_bytes)) and end < len(text):  # \n may follow a last \r
                lines, text = text[:end], text[end:]
                yield Block(file, number), begun, lines
                if self._contradicts(lines):  # the reader of this block raises the error
                    return
                number, begun = number + 1, position
                before = (before + lines[-WINDOW_BYTES:])[-WINDOW_BYTES:]
            parts = [text]
            if len(text) > self.block_bytes + MAX_LINE_BYTES:
                break
        text = b"".join(parts)
        if self._contradicts(text):
            yield Block(file, number), begun, text
            return
        if len(text) > self.block_bytes + MAX_LINE_BYTES:
            raise self.too_long(file)
        if self._line_end(text + b"\n", 0, len(text)) is None:
            raise InputError(
                f"{self.subject(file)} has a quote that is never closed.{QUOTES_ADVICE}"
                + BACKSLASH_ADVICE * (b'\\"' in text)
            )
        if text:
            yield Block(file, number), begun, self._without_footer(file, text, before)

    def _chunks(self, file: int, size: int) -> Chunks:
        with self.opened(file) as opened:
            chunks = unpacked_chunks(opened, size)
            if self.codec != self._stored_codec:
                chunks = utf8_chunks(chunks, self._stored_codec, opened.subject)
            yield from chunks
