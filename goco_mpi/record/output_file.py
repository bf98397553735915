"""Write a single file for the user, such as a page, a figure or predictions.

It replaces only an empty file, or one whose content shows that goco has written it for the same purpose.
"""

import contextlib
import errno
import os
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from goco_mpi.errors import InputError
from goco_mpi.record.atomic_files import atomic_file, resolve, write_trial

FORMULA = re.compile(r"(?!\s*[-+][0-9.]*([0-9][eE][-+]?[0-9]+)?\Z)(\s*[-+=@]|[\t\r])")
"""The beginning of text that a spreadsheet evaluates. A number with a sign is no formula."""


@dataclass(frozen=True)
class FileKind:
    """A kind of file that goco writes.

    Attributes
    ----------
    name, option : str
        For messages, such as ``page`` and ``--html``.
    is_own : callable (opened file) -> bool
        Returns whether a file is of this kind.
    """

    name: str
    option: str
    is_own: Callable[[BinaryIO], bool]

    def check(self, path: Path) -> None:
        """Raise an InputError if a file cannot be written, or would replace a foreign one. Call it before the work."""
        self.check_replaceable(path)
        with self._as_input_error(path):
            write_trial(resolve(path).parent)

    def check_replaceable(self, path: Path) -> None:
        """Raise an InputError if a foreign file is at a path."""
        with self._as_input_error(path):
            self._check_content(path)

    def _check_content(self, path: Path) -> None:
        if not path.exists():
            return
        if path.is_dir():
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR))
        if path.is_file():
            with path.open("rb") as file:
                if os.fstat(file.fileno()).st_size == 0 or self.is_own(file):
                    return
        raise InputError(
            f"{self.option} {str(path)!r} exists, and goco does not recognise it as its own {self.name}. Choose "
            f"another {self.option}, or delete it yourself."
        )

    @contextlib.contextmanager
    def opened(self, path: Path) -> Iterator[BinaryIO]:
        """Open an `atomic_file`. A symbolic link stays, and its target is written.

        Raises
        ------
        InputError
            If the file is foreign at the end of the block.
        OSError
            If it cannot be written.
        """
        target = resolve(path)
        target.parent.mkdir(parents=True, exist_ok=True)
        with atomic_file(target) as file:
            yield file
            self._check_content(path)

    def write(self, path: Path, content: bytes) -> None:
        """Write a whole file, or raise an InputError."""
        with self._as_input_error(path), self.opened(path) as file:
            file.write(content)

    @contextlib.contextmanager
    def _as_input_error(self, path: Path) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise InputError(f"{self.option} {str(path)!r} cannot be written: {error.strerror}.") from None


# --- text in a CSV file, which a spreadsheet must not evaluate ---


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
