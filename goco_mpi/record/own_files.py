"""Tell the files that goco has written in a directory from all others, which it never replaces or deletes.

Each kind of directory has a *marker*: a JSON file that names the other files. A name alone shows nothing, and goco
writes no symbolic links. A foreign file with a name of that kind is refused, as readers would take it for goco's.
"""

import os
import re
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path

from goco_mpi.errors import ArgumentError, InputError
from goco_mpi.record import atomic_files

N_LOOKS = 3
"""Looks before a directory is refused. Another rank of the job may move its files during one."""
_CHECKSUM = "[0-9a-f]" * 16
_KINDS = {
    ("run.json",): "a run",
    ("fit.json",): "a fit",
    ("loop.json",): "a training loop",
    ("manifest.json", "chunks.npy"): "a shard store",
    (f"runs/{_CHECKSUM}*",): "a sweep",
    (f"experiments/{_CHECKSUM}*.toml",): "a sweep",
}
"""The kinds of directories, by patterns that must all match."""


@dataclass(frozen=True)
class DirectoryKind:
    """A kind of directory that goco writes.

    Attributes
    ----------
    name, option : str
        For messages, such as ``run directory`` and ``--out``.
    marker : str
        The JSON file by which readers know the directory.
    pattern : str
        A regular expression for the relative paths of all files that such a directory may have.
    listed : callable (marker file, directory) -> collection of str, or None
        Returns the files that were written with a marker; None if goco has not written that marker.
    folders : tuple of str
        The subdirectories that may have such files.
    """

    name: str
    option: str
    marker: str
    pattern: str
    listed: Callable[[Path, Path], Collection[str] | None]
    folders: tuple[str, ...] = ()

    def own(self, out: Path) -> set[str]:
        """Return the relative paths of the files in ``out`` that goco has written, also in an interrupted write."""
        markers = [out / self.marker]
        if not os.path.lexists(markers[0]):
            markers = [file for one in atomic_files.unfinished_writes(out) for file in one.rglob(self.marker)]
        names: set[str] = set()
        for file in filter(atomic_files.is_plain_file, markers):
            if (listed := self.listed(file, out)) is not None:
                is_moved = file.parent != out
                names |= {name for name in (self.marker, *listed) if not (is_moved and (file.parent / name).exists())}
        return {name for name in self._reserved(out) if name in names and atomic_files.is_plain_file(out / name)}

    def _reserved(self, out: Path) -> Iterator[str]:
        """Yield the entries that have a name of this kind, or stand in the place of one of its folders."""
        for path in sorted(out.iterdir()) if out.is_dir() else ():
            if path.name in self.folders and path.is_dir() and not path.is_symlink():
                names = [f"{path.name}/{inner.name}" for inner in path.iterdir()]
                yield from (name for name in names if re.fullmatch(self.pattern, name))
            elif path.name in self.folders or re.fullmatch(self.pattern, path.name):
                yield path.name

    def check(self, out: Path, force: bool) -> None:
        """Check that ``out`` may be written.

        Parameters
        ----------
        out : Path
        force : bool
            Whether an earlier output of this kind may be replaced.

        Raises
        ------
        InputError
            If ``out`` has an output and ``force`` is False, is of another kind, or has a foreign file in the way.
        """
        for n_left in reversed(range(N_LOOKS)):
            try:
                return self._check(out, force)
            except InputError:
                if not n_left:
                    raise

    def _check(self, out: Path, force: bool) -> None:
        option, other = f"{self.option} {str(out)!r}", f"Choose another {self.option}"
        try:
            if out.exists() and not out.is_dir():
                raise InputError(f"{option} exists, and is no directory. {other}.")
            reserved, own = list(self._reserved(out)), self.own(out)
            if not own:
                check_kind(out, self.marker, self.option)
        except OSError as error:
            raise InputError(f"{option} cannot be used: {error.strerror}. {other}.") from None
        if foreign := [name for name in reserved if name not in own]:
            if not own and self.marker not in foreign:
                raise without_marker(out, foreign, self.marker, self.option)
            raise in_the_way(out / foreign[0], self.option)
        if own and not force:
            remedy = "replace it with --force (in Python: force=True)"
            raise InputError(f"The {self.name} {str(out)!r} exists. {other}, or {remedy}.")

    def check_before_work(self, out: Path, force: bool) -> None:
        """Do `check`, and write a trial file, so that a full disk is found before any work."""
        self.check(out, force)
        check_writable(out, self.option)

    def writing(self, out: Path) -> AbstractContextManager[Path]:
        """Return the `atomic_directory` that replaces goco's files in ``out``. Write the marker last."""
        return atomic_files.atomic_directory(out, self.marker, self.own)


def check_kind(out: Path, marker: str, option: str) -> None:
    """Raise an ArgumentError if a directory is of another kind than those with this marker."""
    for patterns, kind in _KINDS.items():
        if marker not in patterns and all(found := [next(out.glob(pattern), None) for pattern in patterns]):
            raise ArgumentError(
                f"{option} {str(out)!r} is the directory of {kind}, as it has {str(found[0])!r}. Choose another "
                f"{option.removesuffix(' =')}."
            )


def in_the_way(path: Path, option: str) -> ArgumentError:
    """Return the error for a foreign file that has the name of one of goco's."""
    return ArgumentError(
        f"{str(path)!r} is not known as a file of goco, which needs that name. Move it away, or choose another "
        f"{option.removesuffix(' =')}."
    )


def without_marker(out: Path, names: Collection[str], marker: str, option: str) -> ArgumentError:
    """Return the error for files that have names of goco's, in a directory whose marker is missing or damaged."""
    listed = ", ".join(sorted({name.partition("/")[0] for name in names}))
    return ArgumentError(
        f"{str(out)!r} has {listed}, but no intact {marker} that shows whether goco has written them. goco needs these "
        f"names. Move the files away, or choose another {option.removesuffix(' =')}."
    )


def check_new_output(out: Path) -> None:
    """Refuse a new run directory that cannot be written, so that no rows are read in vain."""
    if not os.path.lexists(out):
        check_writable(out, "--out")


def check_writable(out: Path, option: str) -> None:
    """Raise an InputError if no file can be written in a directory, or in its place if it does not exist yet."""
    try:
        atomic_files.write_trial(out)
    except OSError as error:
        raise InputError(
            f"{option} {str(out)!r} cannot be written: {error.strerror}. Choose another {option}."
        ) from None
