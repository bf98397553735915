"""Discard the output of a command after its reader has ended, as ``head`` does in ``goco info | head -1``."""

import io
import os
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, override


class _Pipe(io.FileIO):
    """A standard stream that goes to the null device once its reader has ended."""

    ends_command = False

    @override
    def write(self, data: Any, /) -> int:
        try:
            return super().write(data)
        except BrokenPipeError:
            with Path(os.devnull).open("wb") as null:
                os.dup2(null.fileno(), self.fileno())
            if self.ends_command:
                raise SystemExit(0) from None
            return super().write(data)


def tolerate() -> None:
    """Let this process go on without the readers of its standard streams, so that it still writes its files."""
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is None or stream is not getattr(sys, f"__{name}__"):
            continue
        mode = os.fstat(stream.fileno()).st_mode
        if not (stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)):  # some shells use sockets as pipes
            continue
        stream.flush()
        pipe = _Pipe(stream.fileno(), "w", closefd=False)
        pipe.name = stream.name
        tolerant = io.TextIOWrapper(
            io.BufferedWriter(pipe) if isinstance(stream.buffer, io.BufferedWriter) else pipe,
            encoding=stream.encoding,
            errors=stream.errors,
            line_buffering=stream.line_buffering,
            write_through=stream.write_through,
        )
        setattr(sys, name, tolerant)


@contextmanager
def ending_with_reader() -> Iterator[None]:
    """Exit with code 0 if this block finds that the output has no reader. It needs `tolerate`."""
    buffer = getattr(sys.stdout, "buffer", None)
    pipe = getattr(buffer, "raw", buffer)
    if not isinstance(pipe, _Pipe):
        yield
        return
    pipe.ends_command = True
    try:
        yield
    finally:
        pipe.ends_command = False
