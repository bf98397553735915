"""Opening and reading input files, with clear errors and a count of the bytes read."""

import importlib
import io
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.errors import InputError


class InputFile(io.FileIO):
    """A file open for reading. Libraries such as h5py and pyarrow read through it too.

    Parameters
    ----------
    path : str
    parameter : str
        The key of the experiment file that names the path.

    Attributes
    ----------
    subject : str
        The parameter and the path, with which error messages begin.
    size : int
        In bytes, when the file was opened.
    bytes_read : int

    Raises
    ------
    InputError
        If it cannot be opened.
    """

    def __init__(self, path: str, parameter: str = "data.source") -> None:
        self.subject = f"{parameter} {path!r}"
        self.bytes_read = 0
        try:
            super().__init__(os.open(path, os.O_RDONLY))
        except OSError as error:
            raise InputError(f"{self.subject} cannot be read: {error.strerror or error}.") from None
        self.size = os.fstat(self.fileno()).st_size

    def readinto(self, buffer: Any) -> int:
        """Fill a buffer of bytes and return their number, which is smaller than the buffer only at the end of the file.

        Raises
        ------
        InputError
            If reading fails, or the file has become shorter. HDF5 would continue with zeros.
        """
        start, done = self.tell(), 0
        while done < len(buffer):
            try:
                n = os.readv(self.fileno(), [memoryview(buffer)[done : done + 2**30]])  # some systems limit a read
            except OSError as error:
                raise InputError(f"{self.subject} cannot be read: {error.strerror or error}.") from None
            if not n:
                break
            done += n
        self.bytes_read += done
        if start + done < min(start + len(buffer), self.size):
            raise self._truncated(start + done)
        return done

    def read(self, size: int | None = -1, /) -> bytes:
        """Read bytes with the checks of `readinto`, unlike the base class."""
        left = max(0, self.size - self.tell())
        size, first = left if size is None or size < 0 else min(size, left), b""
        with suppress(OSError):  # this saves a copy; `readinto` tries again, and reports the error
            first = os.read(self.fileno(), min(size, 2**30))
        self.bytes_read += len(first)
        if len(first) == size:
            return first
        rest = np.empty(size - len(first), np.uint8)
        return first + rest[: self.readinto(rest)].tobytes()

    def readall(self) -> bytes:
        """Read the rest of the file."""
        return self.read()

    def read_array(self, offset: int, shape: tuple[int, ...], dtype: np.dtype[Any]) -> NDArray[Any]:
        """Read an array that is stored at a byte offset.

        Raises
        ------
        InputError
            If it cannot be read completely.
        """
        out = np.empty(shape, dtype)
        self.seek(offset)
        if self.readinto(out.reshape(-1).view(np.uint8)) < out.nbytes:
            raise self._truncated(self.size)
        return out

    def check_size(self, size: int) -> None:
        """Check that the file has the size which it had on rank 0."""
        if self.size != size:
            raise InputError(
                f"{self.subject} has {self.size} bytes instead of {size}: it changes while it is read, or is not the "
                "same on all nodes."
            )

    def _truncated(self, end: int) -> InputError:
        return InputError(f"{self.subject} ends early, at byte {end}: it was truncated, or changes while it is read.")


def import_optional(module: str, source: str) -> Any:
    """Import a library of an optional extra.

    Raises
    ------
    InputError
        If it is not installed.
    """
    try:
        return importlib.import_module(module)
    except ImportError:
        raise InputError(
            f"data.source {source!r} needs {module}, which is not installed: pip install {module}."
        ) from None


@contextmanager
def as_input_error(subject: str, *passed: type[Exception]) -> Iterator[None]:
    """Turn every exception into an `InputError` that begins with ``subject``, except ``passed`` ones.

    For libraries that parse files: damaged bytes can make them raise exceptions of any type.
    """
    passed += (InputError, MemoryError)
    try:
        yield
    except passed:
        raise
    except Exception as error:
        reason = (str(error).strip() or type(error).__name__).splitlines()[0].rstrip(".")
        raise InputError(f"{subject}: {reason}.") from None
