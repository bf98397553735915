"""Write files and directories atomically: a reader sees the old version or the complete new one, but no mix.

The new version is written under a temporary name in the same directory, flushed to disk and renamed. This also holds
after a crash or a power failure. A killed process may leave a temporary file ``.NAME.*``, which can be deleted.

An existing directory is replaced file by file. So it keeps its foreign files, and may be a volume or the working
directory of a shell. Its marker, by which readers know it, is removed first and added last. Only files of goco ever
move into a temporary directory.

A writer may freeze at any line, and wake after another rank has written in its place. So each of its renames leads from
or to a temporary name, and the next writer takes these names away. The renames of the first one then fail.
"""

import contextlib
import errno
import os
import re
import shutil
import stat
import uuid
from collections.abc import Callable, Collection, Iterator, Sequence
from pathlib import Path
from typing import BinaryIO

COMPANIONS = (".checkpoints", ".status", ".stop", ".ended")
_FILLING = "goco"
"""Names the temporary directories inside a directory that is being replaced."""
TRIAL_BYTES = 4096
_REPLACED = ".earlier"
"""Not ``.replaced``: such a directory of release 0.6.0 or earlier may have foreign files, and must stay."""
_MARKERS = ("run.json", "manifest.json")


def companion(out: Path, suffix: str) -> Path:
    """Return the place for the checkpoints or the status of a run directory: beside it, or in it if it is a volume."""
    named = out if out.name else out.absolute()  # "." has no name to append to
    beside, inside = Path(f"{named}{suffix}"), named / suffix
    return inside if os.path.lexists(inside) or (_is_fixed(out) and not os.path.lexists(beside)) else beside


def without_companions(paths: Sequence[Path]) -> list[Path]:
    """Return the paths without the companions of any of them, which a pattern such as ``runs/*`` also matches."""
    companions = {f"{path}{suffix}" for path in paths for suffix in COMPANIONS}
    return [path for path in paths if str(path) not in companions]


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


def is_plain_file(path: Path) -> bool:
    """Return whether a path is a regular file, and no link to one."""
    try:
        return stat.S_ISREG(path.lstat().st_mode)
    except FileNotFoundError, NotADirectoryError:
        return False


def write_trial(directory: Path) -> None:
    """Write and delete a small file in a directory, or in its nearest parent if it does not exist yet.

    Permissions alone do not show a full disk, a quota, or a name that is too long for its temporary forms.

    Raises
    ------
    OSError
        If the file cannot be written.
    """
    place = resolve(directory)
    existing = next(one for one in (place, *place.parents) if one.exists())
    longest = max((len(os.fsencode(name)) for name in place.relative_to(existing).parts), default=0)
    trial = _temporary(existing / "trial".ljust(longest + len(_REPLACED), "_"))
    with trial.open("xb") as file:
        try:
            file.write(os.urandom(TRIAL_BYTES))  # a file system may store no zeros
            file.flush()
            os.fsync(file.fileno())
        finally:
            trial.unlink(missing_ok=True)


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
def atomic_directory(out: Path, marker: str, own: Callable[[Path], Collection[str]]) -> Iterator[Path]:
    """Create a temporary directory whose files replace those of goco in ``out`` when the block ends without an error.

    If ``out`` is a symbolic link, the link stays and its target is written. If a job has claimed ``out``, all writes
    that began before this one are cancelled. The block must then end with a check of the claim.

    Parameters
    ----------
    out : Path
    marker : str
        The file by which readers know the directory.
    own : callable (directory) -> collection of str
        Returns the relative paths of the files to remove. No other file is touched.

    Raises
    ------
    OSError
        If the directory cannot be written. An earlier directory then stays unchanged. If only the last step failed, the
        new directory is kept, and the error names it.
    """
    out = resolve(out)
    in_place = out.is_dir()
    place = out / _FILLING if in_place else out
    # Listed before the check of the claim, so that a rank that freezes after it cannot cancel its successor.
    unfinished = unfinished_writes(out) if companion(out, ".status").exists() else []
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
        if in_place or not _take_free_place(temporary, out):
            _replace_content(temporary, out, marker, own(out))
    except OSError as error:
        _check_not_cancelled(temporary)
        with contextlib.suppress(OSError):
            for folder in (*earlier.iterdir(), earlier):
                folder.rmdir()  # so that the next writer keeps this result
        raise OSError(error.errno, f"{error.strerror}. The complete result is in {str(temporary)!r}") from None
    _remove(temporary)
    _flush_directory(out)
    _flush_directory(out.parent)


def unfinished_writes(out: Path) -> list[Path]:
    """Return the temporary directories of each `atomic_directory` that has not ended."""
    out = resolve(out)
    return [*_unfinished(out), *_unfinished(out / _FILLING)]


def needless_writes(out: Path) -> list[Path]:
    """Return the temporary directories of a directory that is complete. Deleting them in order cancels their writes."""
    found = unfinished_writes(out)
    return found[::-1] if found and any((out / marker).exists() for marker in _MARKERS) else []


def cancel_files(directory: Path, name: str = ".+", but: Path | None = None) -> None:
    """Make each `atomic_file` fail that is open in a directory, in any process; ``name`` is a regular expression."""
    for path in _temporaries(directory, name):
        if path != but:
            with contextlib.suppress(OSError):
                path.unlink()


def is_temporary(path: Path, name: str = ".+") -> bool:
    """Return whether a path is the temporary name of a file, whose final ``name`` is a regular expression."""
    return bool(re.fullmatch(rf"\.(?:{name})\.[0-9a-f]{{12}}", path.name))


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
    pattern = re.compile(rf"\.(?:{name})\.[0-9a-f]{{12}}{re.escape(suffix)}")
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


def _take_free_place(new: Path, out: Path) -> bool:
    """Rename ``new`` to ``out``; return whether that was possible. It is not if ``out`` has got any entry since."""
    try:
        rename(new, out)
    except OSError:
        return False
    return True


def _replace_content(new: Path, out: Path, marker: str, own: Collection[str]) -> None:
    earlier = _earlier(new)
    old = sorted(own, key=lambda name: (name != marker, name))
    added = sorted(_files_in(new), key=lambda name: (name == marker, name))
    if foreign := [name for name in added if name not in own and os.path.lexists(out / name)]:
        raise FileExistsError(errno.EEXIST, f"Its file {foreign[0]!r} was not written by goco")
    out.mkdir(exist_ok=True)
    for folder in {(earlier / name).parent for name in old} - {earlier} | {(out / name).parent for name in added}:
        folder.mkdir(exist_ok=True)  # without its parents, which would revive a cancelled write
    _rename_all([*((out / name, earlier / name) for name in old), *((new / name, out / name) for name in added)])
    for folder in {(out / name).parent for name in old} - {out}:
        with contextlib.suppress(OSError):  # it has new or foreign files
            folder.rmdir()


def _files_in(directory: Path) -> list[str]:
    """Return the relative paths of all files below a directory, which must exist."""
    return [
        name
        for path in directory.iterdir()
        for name in ([f"{path.name}/{inner}" for inner in _files_in(path)] if path.is_dir() else [path.name])
    ]


def _rename_all(moves: list[tuple[Path, Path]]) -> None:
    """Rename all paths, or none."""
    with contextlib.ExitStack() as undo:
        for source, target in moves:
            rename(source, target)
            undo.callback(rename, target, source)
        undo.pop_all()
