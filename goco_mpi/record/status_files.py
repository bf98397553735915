"""Write and read the status of a running job, for `goco watch`.

The status is in small files beside the run directory ``DIR``, which exist while the job runs:

=====================  ==========================================================================================
``DIR.status/job``     method, data, number of ranks and rounds; written once
``DIR.status/claim``   the job that uses ``DIR`` (`goco_mpi.record.claim`)
``DIR.status/rank3``   progress of rank 3 as one line of JSON; replaced about once per second
=====================  ==========================================================================================

A run never waits for these files. A reader ignores files that are missing or damaged.

Each rank always writes its own: ports are rarely open, rank 0 may be frozen, and a shared file would need locks.
"""

import contextlib
import os
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from msgspec import json

from goco_mpi.record.atomic_files import atomic_file, cancel_files, companion, is_plain_file

PERIOD_S = 1.0
"""Seconds between two writes of a rank, in a small job."""
WRITES_PER_S = 100.0
"""Limit for all ranks together, as other users share the file system."""
SCHEMA_VERSION = 2
_JOB = "job"
_NAMES = rf"{_JOB}|rank[0-9]+"
_BEGINNINGS = (b'{"schema_version":', b'{"host":', b'{"token":')
"""Of the files of a job, a rank and a claim."""


@dataclass(frozen=True)
class RankStatus:
    """The latest status of one rank.

    Attributes
    ----------
    rank : int
    values : dict
        Host, round, gradients, seconds and so on: see `goco_mpi.run.status_writer`.
    time_s : float
        Time at which the file was written, by the clock of the file system.
    """

    rank: int
    values: dict[str, Any]
    time_s: float


@dataclass(frozen=True)
class JobStatus:
    """The status of a running job.

    Attributes
    ----------
    job : dict
        ``n_ranks``, ``rounds``, ``first_rounds`` (first round of each rank, above 0 after ``--resume``), ``method``,
        ``source`` and ``period_s``.
    ranks : dict of int to RankStatus
        Ranks that have written their status.
    begun_s : float
        Time at which the job began, by the clock of the file system.
    """

    job: dict[str, Any]
    ranks: dict[int, RankStatus]
    begun_s: float


def directory_of(out: Path) -> Path:
    """Return the directory with the status of the job that writes a run directory.

    Examples
    --------
    >>> directory_of(Path("/runs/mine"))
    PosixPath('/runs/mine.status')
    """
    return companion(out.absolute(), ".status")


def period_s(n_ranks: int) -> float:
    """Return the seconds between two writes of a rank.

    Examples
    --------
    >>> period_s(8), period_s(2000)
    (1.0, 20.0)
    """
    return max(PERIOD_S, n_ranks / WRITES_PER_S)


def begin(directory: Path, job: dict[str, Any]) -> None:
    """Create the status directory of a job and delete the status of an earlier one. Errors are ignored."""
    with contextlib.suppress(OSError):
        end(directory)
        directory.mkdir(parents=True, exist_ok=True)
        _write(directory / _JOB, {"schema_version": SCHEMA_VERSION, **job})


def end(directory: Path) -> None:
    """Delete the status of a job, and its directory if that is empty then."""
    with contextlib.suppress(OSError):
        files = [path for path in directory.iterdir() if re.fullmatch(_NAMES, path.name)]
        for file in sorted(files):  # the job first, so that readers ignore the rest
            if not _is_foreign(file):
                file.unlink(missing_ok=True)
        cancel_files(directory, _NAMES)  # of killed ranks
        directory.rmdir()


def foreign_file(directory: Path) -> Path | None:
    """Return an entry that has the name of a status or a claim, but that no job has written."""
    with contextlib.suppress(FileNotFoundError, NotADirectoryError):
        files = (path for path in directory.iterdir() if re.fullmatch(f"{_NAMES}|claim", path.name))
        return next(filter(_is_foreign, files), None)
    return None


def _is_foreign(path: Path) -> bool:
    """Return whether a path is something else than a file of a job, which a crash may have cut short or erased."""
    with contextlib.suppress(OSError):  # its job may have ended since
        if not is_plain_file(path):
            return os.path.lexists(path)
        with path.open("rb") as file:
            head = file.read(32).rstrip(b"\0\xff")
        return not any(head.startswith(one) or one.startswith(head) for one in _BEGINNINGS)
    return False


def write(directory: Path, rank: int, values: dict[str, Any]) -> None:
    """Write the status of one rank.

    Raises
    ------
    OSError
        If the file cannot be written, for example because this node does not see the directory.
    """
    _write(directory / f"rank{rank}", values)


def _write(path: Path, document: dict[str, Any]) -> None:
    with atomic_file(path, durable=False) as file:
        file.write(json.encode(document) + b"\n")


def read(directory: Path) -> JobStatus | None:
    """Read the status of a job; None if no job is running."""
    try:
        with (directory / _JOB).open("rb") as file:
            job, begun_s = json.decode(file.read()), os.fstat(file.fileno()).st_mtime
        if job.get("schema_version") != SCHEMA_VERSION:
            return None
        ranks = {}
        for rank in range(int(job["n_ranks"])):
            with contextlib.suppress(OSError, ValueError), (directory / f"rank{rank}").open("rb") as file:
                values = json.decode(file.read())
                ranks[rank] = RankStatus(rank, values, os.fstat(file.fileno()).st_mtime)
    except OSError, ValueError, KeyError, AttributeError:
        return None
    return JobStatus(job, ranks, begun_s)
