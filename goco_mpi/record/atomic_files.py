"""Write files and directories atomically: a reader sees the old version or the complete new one.

The new version is written under a temporary name in the same directory, flushed to disk and renamed. This also holds
after a crash or a power failure. A killed process may leave a temporary file ``.NAME.*``, which can be deleted.

A directory that cannot be renamed, such as the volume of a container, is replaced file by file. Its JSON file, by which
readers know it, is removed first and added last.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from goco_mpi.errors import InputError

COMPANIONS = (".checkpoints", ".status")
_FILLING = "goco"


def companion(out: Path, suffix: str) -> Path:
    """Return the place for the checkpoints or the status of a run directory: beside it, or in it if it is a volume."""
    named = out if out.name else out.absolute()  # "." has no name to append to
    beside, inside = Path(f"{named}{suffix}"), named / suffix
    return inside if os.path.lexists(inside) or (_is_fixed(out) and not os.path.lexists(beside)) else beside


def spare_name(out: Path) -> Path:
    """Return a new place for a result that must not replace ``out``."""
    return companion(out, f".saved-{uuid.uuid4().hex[:6]}")


def _is_fixed(out: Path) -> bool:
    """Return whether a directory is a mount point, or is in a directory that cannot be written."""
    out = resolve(out)
    try:
        if not out.is_dir():
            return False
        if out.is_mount() or not os.access(out.parent, os.W_OK):
            return True
        mounts = Path("/proc/self/mountinfo").read_bytes().splitlines()  # with bind mounts within a file system
    except OSError:
        return False
    name = re.sub(rb"[ \t\n\\]", lambda found: b"\\%03o" % found[0][0], bytes(out))
    return any(line.split(b" ")[4] == name for line in mounts)


def _content(directory: Path) -> list[Path]:
    """Return the entries that a new version of a directory replaces, JSON files first."""
    kept = (*COMPANIONS, f".{_FILLING}.", "lost+found", ".snapshot", ".nfs")
    entries = [path for path in directory.iterdir() if not path.name.startswith(kept)]
    return sorted(entries, key=lambda path: path.suffix != ".json")


def check_output(out: Path, force: bool, option: str, kind: str, marker: str) -> None:
    """Check that an output directory can be written and that nothing else is overwritten.

    Parameters
    ----------
    out : Path
    force : bool
        Whether an earlier output of the same kind may be replaced.
    option : str
        The option that sets ``out``, such as ``--out``, for the error message.
    kind : str
        The kind of directory, such as ``run directory``, for the error message.
    marker : str
        A file that every directory of this kind contains.

    Raises
    ------
    InputError
        If ``out`` exists and ``force`` is False, if it is not a directory of this kind, or if it cannot be written.
    """
    try:
        free = not out.exists() or (out.is_dir() and not _content(out))
        replaceable = (out / marker).is_file()
        parent = out if _is_fixed(out) else next(parent for parent in resolve(out).parents if parent.exists())
    except OSError as error:
        raise InputError(f"{option} {str(out)!r} cannot be used: {error.strerror}. Choose another {option}.") from None
    if not parent.is_dir() or not os.access(parent, os.W_OK):
        raise InputError(
            f"{option} {str(out)!r} cannot be written: {str(parent)!r} is not a writable directory. Choose another "
            f"{option}."
        )
    if free:
        return
    if not force:
        raise InputError(f"The {kind} {str(out)!r} exists. Choose another {option}, or replace it with --force.")
    if not replaceable:
        raise InputError(
            f"--force only replaces a {kind}, which has a {marker}. {str(out)!r} has none. Choose another {option}."
        )


@contextlib.contextmanager
def atomic_file(path: Path, durable: bool = True) -> Iterator[BinaryIO]:
    """Open a temporary file that replaces ``path`` when the block ends without an error.

    Parameters
    ----------
    path : Path
    durable : bool
        Whether to flush the file to disk before the rename. Without that it may be empty after a power failure.

    Raises
    ------
    OSError
        If the file cannot be written, or its directory does not exist. An earlier file then stays unchanged.
    """
    temporary = _temporary(path)
    try:
        with temporary.open("xb") as file:
            yield file
            if durable:
                file.flush()
                os.fsync(file.fileno())
        temporary.replace(path)
    except BaseException:
        with contextlib.suppress(OSError):
            temporary.unlink(missing_ok=True)
        raise
    if durable:
        _flush_directory(path.parent)


@contextlib.contextmanager
def atomic_directory(out: Path) -> Iterator[Path]:
    """Create a temporary directory that replaces ``out`` when the block ends without an error.

    If ``out`` is a symbolic link, the link stays and its target is replaced.

    Raises
    ------
    OSError
        If the directory cannot be written. An earlier directory then stays unchanged. If only the last step failed, the
        new directory is kept, and the error names it.
    """
    out = resolve(out)
    in_place = _is_fixed(out) or any((out / name).exists() for name in COMPANIONS)
    temporary = _temporary(out / _FILLING if in_place else out)
    try:
        temporary.mkdir(parents=True)
        yield temporary
        for directory, _, files in os.walk(temporary):
            for name in files:
                _flush(Path(directory, name))
            _flush_directory(Path(directory))
    except BaseException:
        shutil.rmtree(temporary, ignore_errors=True)
        raise
    try:
        if in_place or not _replace_whole(temporary, out):
            _replace_content(temporary, out)
    except OSError as error:
        raise OSError(error.errno, f"{error.strerror}. The complete result is in {str(temporary)!r}") from None
    for leftover in (_earlier(temporary), temporary):
        shutil.rmtree(leftover, ignore_errors=True)
    _flush_directory(out)
    _flush_directory(out.parent)


def refresh(directory: Path) -> None:
    """Make this node see the present entries of a directory, which another node may have created.

    An NFS client remembers for up to a minute that a name did not exist, unless its directory is opened.
    """

    def opens(path: Path) -> bool:
        try:
            os.close(os.open(path, os.O_RDONLY | os.O_DIRECTORY))
        except OSError:
            return False
        return True

    if not opens(directory):
        for one in (*reversed(directory.absolute().parents), directory):
            opens(one)


def _temporary(path: Path) -> Path:
    """Return a name in the directory of ``path`` that is unique among all processes and nodes."""
    return path.with_name(f".{path.name}.{uuid.uuid4().hex[:12]}")


def _flush(path: Path) -> None:
    """Flush a file, or the entries of a directory, to disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _flush_directory(path: Path) -> None:
    with contextlib.suppress(OSError):  # some file systems do not support this
        _flush(path)


def resolve(path: Path) -> Path:
    """Follow symbolic links, also to a target that does not exist yet."""
    return Path(os.path.realpath(path))


def _earlier(new: Path) -> Path:
    """Return the place of the version that ``new`` replaces, until it is deleted."""
    return new.with_name(new.name + ".old")


def _replace_whole(new: Path, out: Path) -> bool:
    """Rename ``new`` to ``out``; return whether that was possible."""
    try:
        _rename_all([(out, _earlier(new)), (new, out)] if out.exists() else [(new, out)])
    except OSError:
        return False
    return True


def _replace_content(new: Path, out: Path) -> None:
    _earlier(new).mkdir()
    out.mkdir(exist_ok=True)
    removals = [(path, _earlier(new) / path.name) for path in _content(out)]
    _rename_all([*removals, *((path, out / path.name) for path in reversed(_content(new)))])


def _rename_all(moves: list[tuple[Path, Path]]) -> None:
    """Rename all paths, or none."""
    with contextlib.ExitStack() as undo:
        for source, target in moves:
            source.rename(target)
            undo.callback(target.rename, source)
        undo.pop_all()
