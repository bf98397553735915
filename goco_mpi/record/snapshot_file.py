"""Store the snapshots of a rank beside the checkpoints, so that a run keeps its history after a crash.

The rows of the history are only evaluated after the rounds. Until they are recorded, each rank has a file
``DIR.checkpoints/rank00003.snapshots``. A checkpoint appends the new snapshots to it, and so does not grow with them.

After a line that names the format, each entry is a `Snapshot` in MessagePack, behind its length and its checksum. A
reader ignores a damaged end.
"""

import contextlib
import os
import re
import struct
import zlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import BinaryIO

import msgspec

from goco_mpi.record.atomic_files import atomic_file, is_plain_file, is_temporary

_NAMES = r"rank[0-9]{5,}\.snapshots"
_MARK = b"goco_mpi snapshots 1\n"
_PREFIX = struct.Struct("<QI")


class Snapshot(msgspec.Struct, frozen=True):
    """The state of a rank in one round of the history. See `goco_mpi.record.recorders.Snapshots`.

    Attributes
    ----------
    every : int
        Rounds until the next snapshot.
    loss : float
        F if the method knows it, and otherwise NaN.
    params : memoryview
        Their bytes as float64.
    """

    round: int
    every: int
    time_s: float
    bytes_sent: float
    shard_gradients: float
    attendance: tuple[int, int, int]
    error: float
    loss: float
    params: memoryview


class SnapshotFile:
    """The file of one rank. Its first entry names the ``run``, so that no other run takes these snapshots."""

    def __init__(self, directory: Path, rank: int, run: str | None) -> None:
        self._path, self._run = directory / f"rank{rank:05d}.snapshots", run
        self._rounds: list[int] = []
        self._is_given_up = False

    def read(self) -> list[Snapshot]:
        """Return the intact snapshots of the run, oldest first."""
        found: list[Snapshot] = []
        with contextlib.suppress(OSError, msgspec.DecodeError), self._path.open("rb") as file:
            entries = _entries(file)
            if file.read(len(_MARK)) == _MARK and msgspec.msgpack.decode(next(entries, b"")) == self._run:
                for entry in entries:
                    snapshot = msgspec.msgpack.decode(entry, type=Snapshot)
                    if found and snapshot.round <= found[-1].round:  # a rank of a killed job has appended it
                        break
                    found.append(snapshot)
        return found

    def write(self, snapshots: Sequence[Snapshot]) -> None:
        """Append the snapshots that are new. If some have been dropped, or after an error, replace the file."""
        rounds, n_written = [one.round for one in snapshots], len(self._rounds)
        if self._is_given_up or rounds == self._rounds:
            return
        can_append = 0 < n_written < len(rounds) and rounds[:n_written] == self._rounds
        self._rounds = []
        with contextlib.suppress(OSError):  # the checkpoint reports a failed disk
            is_own = _is_own(self._path)
            if can_append and is_own:
                with self._path.open("ab") as file:
                    _write_entries(file, snapshots[n_written:])
            elif is_own or not os.path.lexists(self._path):
                self._path.parent.mkdir(parents=True, exist_ok=True)
                with atomic_file(self._path, durable=False) as file:
                    file.write(_MARK)
                    _write_entries(file, [self._run, *snapshots])
            self._rounds = rounds

    def give_up(self) -> None:
        """Delete the file for good, to leave its space to the checkpoints and the result."""
        self._is_given_up = True
        _remove(self._path)


def remove_snapshots(directory: Path) -> None:
    """Delete the files of all ranks, and the temporary ones of killed ranks."""
    with contextlib.suppress(OSError):
        for path in directory.iterdir():
            if re.fullmatch(_NAMES, path.name):
                _remove(path)
            elif is_temporary(path, _NAMES):
                path.unlink(missing_ok=True)


def _remove(path: Path) -> None:
    with contextlib.suppress(OSError):
        if _is_own(path):
            path.unlink()


def _is_own(path: Path) -> bool:
    """Return whether a file begins as one of goco does. A crash may have left it empty."""
    if not is_plain_file(path):
        return False
    with path.open("rb") as file:
        return _MARK.startswith(file.read(len(_MARK)))


def _write_entries(file: BinaryIO, values: Sequence[object]) -> None:
    for value in values:
        entry = msgspec.msgpack.encode(value)
        file.write(_PREFIX.pack(len(entry), zlib.crc32(entry)))
        file.write(entry)
    file.flush()
    os.fsync(file.fileno())


def _entries(file: BinaryIO) -> Iterator[bytes]:
    size = os.fstat(file.fileno()).st_size
    while len(prefix := file.read(_PREFIX.size)) == _PREFIX.size:
        length, checksum = _PREFIX.unpack(prefix)
        if length > size or zlib.crc32(entry := file.read(length)) != checksum:
            return
        yield entry
