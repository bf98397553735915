"""Write files and directories atomically: a reader sees the old version or the complete new one.

The new version is written under a temporary name in the same directory, flushed to disk and renamed. This also holds
after a crash or a power failure. A killed process may leave a temporary file ``.NAME.*``, which can be deleted.

A directory that cannot be renamed, such as the volume of a container, is replaced file by file. Its JSON file, by which
readers know it, is removed first and added last.

A writer may freeze at any line, and wake after another rank has written in its place. So each of its renames leads from
or to a temporary name, and the next writer takes these names away. The renames of the first one then fail.
"""

from __future__ import annotations

import contextlib
import errno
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
_REPLACED = ".replaced"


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
        replaceable = any((one / marker).is_file() for one in (out, *_unfinished(out / _FILLING)))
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
        rename(temporary, path)
    except BaseException:
        with contextlib.suppress(OSError):
            temporary.unlink(missing_ok=True)
        raise
    if durable:
        _flush_directory(path.parent)


@contextlib.contextmanager
def atomic_directory(out: Path) -> Iterator[Path]:
    """Create a temporary directory that replaces ``out`` when the block ends without an error.

    If ``out`` is a symbolic link, the link stays and its target is replaced. If a job has claimed ``out``, all writes
    that began before this one are cancelled. The block must then end with a check of the claim.

    Raises
    ------
    OSError
        If the directory cannot be written. An earlier directory then stays unchanged. If only the last step failed, the
        new directory is kept, and the error names it.
    """
    out = resolve(out)
    in_place = _is_fixed(out) or any((out / name).exists() for name in COMPANIONS)
    place = out / _FILLING if in_place else out
    # Listed before the check of the claim, so that a rank that freezes after it cannot cancel its successor.
    unfinished = _unfinished(place) if companion(out, ".status").exists() else []
    temporary = _temporary(place)
    earlier = _earlier(temporary)
    earlier.mkdir(parents=True)
    try:
        temporary.mkdir()
        yield temporary
        for directory, _, files in os.walk(temporary):
            for name in files:
                _flush(Path(directory, name))
            _flush_directory(Path(directory))
    except BaseException as error:
        if isinstance(error, Exception):
            _check_not_cancelled(temporary)
        _remove(temporary)
        raise
    try:
        for path in unfinished:
            with contextlib.suppress(OSError):  # its writer may have ended since
                rename(path, earlier / path.name)
        if in_place or not _replace_whole(temporary, out):
            _replace_content(temporary, out)
    except OSError as error:
        _check_not_cancelled(temporary)
        with contextlib.suppress(OSError):
            earlier.rmdir()  # so that the next writer keeps this result
        raise OSError(error.errno, f"{error.strerror}. The complete result is in {str(temporary)!r}") from None
    _remove(temporary)
    _flush_directory(out)
    _flush_directory(out.parent)


def needless_writes(out: Path) -> list[Path]:
    """Return the temporary directories of a directory that is complete. Deleting them in order cancels their writes."""
    out = resolve(out)
    found = [*_unfinished(out), *_unfinished(out / _FILLING)]
    return found[::-1] if found and any(out.glob("*.json")) else []


def cancel_files(directory: Path) -> None:
    """Make each `atomic_file` fail that is open in a directory, in any process."""
    for path in _temporaries(directory, ".+"):
        with contextlib.suppress(OSError):
            path.unlink()


def rename(source: Path, target: Path) -> None:
    """Rename a path. NFS reports an error if it repeats a rename whose answer was lost, so the outcome decides."""
    before = source.lstat()
    try:
        source.rename(target)
    except OSError:
        for directory in {source.parent, target.parent}:
            refresh(directory)
        with contextlib.suppress(OSError):
            if os.path.samestat(before, target.lstat()) and not os.path.lexists(source):
                return
        raise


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


def _temporaries(directory: Path, name: str, suffix: str = "") -> list[Path]:
    """Return the entries that `_temporary` has named, for a regular expression of the final name."""
    pattern = re.compile(rf"\.{name}\.[0-9a-f]{{12}}{re.escape(suffix)}")
    try:
        return [path for path in directory.iterdir() if pattern.fullmatch(path.name)]
    except OSError:
        return []


def _unfinished(place: Path) -> list[Path]:
    """Return both temporary directories of each write that has not ended."""
    found = _temporaries(place.parent, re.escape(place.name), _REPLACED)
    return [path for earlier in found for path in (earlier.with_suffix(""), earlier)]


def _check_not_cancelled(new: Path) -> None:
    if not _earlier(new).exists():
        _remove(new)
        raise OSError(errno.ECANCELED, "Another process has removed the temporary files") from None


def _remove(new: Path) -> None:
    for path in (new, _earlier(new)):
        shutil.rmtree(path, ignore_errors=True)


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
    """Return the directory for all that ``new`` replaces. It exists from the beginning of a write to its end."""
    return new.with_name(new.name + _REPLACED)


def _replace_whole(new: Path, out: Path) -> bool:
    """Rename ``new`` to ``out``; return whether that was possible."""
    try:
        _rename_all([(out, _earlier(new) / out.name), (new, out)] if out.exists() else [(new, out)])
    except OSError:
        return False
    return True


def _replace_content(new: Path, out: Path) -> None:
    out.mkdir(exist_ok=True)
    removals = [(path, _earlier(new) / path.name) for path in _content(out)]
    _rename_all([*removals, *((path, out / path.name) for path in reversed(_content(new)))])


def _rename_all(moves: list[tuple[Path, Path]]) -> None:
    """Rename all paths, or none."""
    with contextlib.ExitStack() as undo:
        for source, target in moves:
            rename(source, target)
            undo.callback(rename, target, source)
        undo.pop_all()
