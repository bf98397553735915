"""Find the checkpoints from which a run can continue, also if some of their files are damaged or missing.

The file of each rank repeats the content of ``complete.json``, which can thus be rebuilt.
"""

import contextlib
import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.errors import InputError
from goco_mpi.protocol import attendance
from goco_mpi.record import checkpoint_files
from goco_mpi.record.checkpoint_files import MAY_LACK_RANKS, READABLE_VERSIONS, CompleteCheckpoint, DamagedError

_Part = tuple[int, NDArray[np.float64], attendance.Attendance]


def resumable_checkpoints(directory: Path) -> list[CompleteCheckpoint]:
    """Return the complete checkpoints, newest first, with those that only lack a readable ``complete.json``.

    Checkpoints that also lack ranks come last, as a job may have been killed while it wrote them.

    Raises
    ------
    InputError
        If one was written with another schema version.
    """
    marked = [one for one in checkpoint_files.complete_checkpoints(directory) if one.is_described]
    others = set(checkpoint_files.checkpoint_paths(directory)) - {one.path for one in marked}
    rebuilt = list(filter(None, map(_rebuilt, others)))
    partial = [one for one in rebuilt if MAY_LACK_RANKS in one.document and not _has_solver(one)]
    whole = [*marked, *(one for one in rebuilt if one not in partial)]
    return [*checkpoint_files.newest_first(whole), *checkpoint_files.newest_first(partial)]


def last_checkpoint(directory: Path) -> CompleteCheckpoint | None:
    """Return the newest checkpoint; None if none can be read, or if a later job has left a part of one."""
    with contextlib.suppress(InputError):
        if found := resumable_checkpoints(directory):
            last_job = max(found, key=lambda one: one.number).document.get("job")
            return found[0] if found[0].document.get("job") == last_job else None
    return None


def is_recorded(directory: Path) -> bool:
    """Return whether the checkpoints are of a finished run whose result was recorded. A new run may replace them."""
    found = last_checkpoint(directory)
    return found is not None and found.document.get(checkpoint_files.IS_RECORDED) is True


def _has_solver(found: CompleteCheckpoint) -> bool:
    return bool(found.document["config"]["method"]["kind"] == "lbfgs")


def _rebuilt(path: Path) -> CompleteCheckpoint | None:
    """Return a checkpoint as the files of its ranks describe it; None if none of them has a state."""
    headers: list[dict[str, Any]] = []
    with contextlib.suppress(OSError):
        for rank in checkpoint_files.ranks_in(path):
            with contextlib.suppress(DamagedError):
                headers.append(checkpoint_files.read_header(path, rank))
    with_state = [one for one in headers if one.get("schema_version") in READABLE_VERSIONS and one["round"] is not None]
    if not with_state:
        return None
    newest = max(with_state, key=lambda one: one["round"])
    rounds = [one["round"] for one in with_state if one.get("job") == newest.get("job")]
    document = {key: value for key, value in newest.items() if key not in ("rank", "round")} | {"rounds": rounds}
    if len(rounds) != newest["n_ranks"]:
        document |= {"rounds": [max(rounds)] * newest["n_ranks"], MAY_LACK_RANKS: True}
    return CompleteCheckpoint(path, checkpoint_files.number_of(path), document)


def _parts(found: CompleteCheckpoint) -> Iterator[_Part]:
    """Yield the round, the parameters and their age from each intact file that has a state."""
    for rank in range(found.document["n_ranks"]):
        try:
            header = checkpoint_files.read_header(found.path, rank)
            if header["round"] is not None and header.get("job") == found.document.get("job"):
                yield header["round"], *checkpoint_files.read_params(found.path, rank)
        except DamagedError as error:
            if error.is_of_access:
                raise InputError(f"{error}. Check that file and its mount.") from error.__context__


def has_state(found: CompleteCheckpoint) -> bool:
    """Return whether any file of a checkpoint is intact and has parameters.

    Raises
    ------
    InputError
        If a file cannot be read now, though it may be intact.
    """
    return next(_parts(found), None) is not None


def mean_params(directory: Path) -> NDArray[np.float64] | None:
    """Return the mean parameters in the newest checkpoint that has any, without ranks far behind; or else None.

    Raises
    ------
    InputError
        As `has_state`.
    """
    for found in resumable_checkpoints(directory):
        if facts := [(round_, age) for round_, _, age in _parts(found)]:  # only one vector is in memory at a time
            rounds, ages = zip(*facts, strict=True)
            is_whole = len(facts) == found.document["n_ranks"] and MAY_LACK_RANKS not in found.document
            counts = attendance.counted(ages) if is_whole else checkpoint_files.in_mean(rounds, ages)
            return np.asarray(sum(part[1] for part in itertools.compress(_parts(found), counts)) / counts.sum())
    return None
