"""Write and read the checkpoints of a run.

A checkpoint is a directory with one file per rank. All checkpoints are beside the run directory ``DIR``:

=====================================================  ==============================================================
``DIR.checkpoints/checkpoint-00000042/rank00003.npz``  state of rank 3 (`goco_mpi.record.flatten`)
``DIR.checkpoints/checkpoint-00000042/complete.json``  metadata; written when a run can resume from the files
``DIR.checkpoints/rank00003.snapshots``                its history so far (`goco_mpi.record.snapshot_file`)
=====================================================  ==============================================================

A state has a *portable* part, whose keys and plain values every version reads, and a *private* one with objects. Only
the version that wrote it reads that. Others begin the method again (`goco_mpi.record.missing_parts.of_portable`).

With exact sums only one of the files has the parameters and the state of the solver, which are the same on all ranks.

Each rank writes its own file without waiting for the others. The last one also writes ``complete.json``. A rank may
*accept* a checkpoint before that, so that it is complete without some ranks. With exact sums, the rank that has written
the solver always does. `goco_mpi.record.resumable` finds those that a run can use.

Every file is written atomically (`goco_mpi.record.atomic_files`), and names its job: the ranks of a killed job may
still write while the next one begins.
"""

import contextlib
import errno
import itertools
import math
import os
import re
import reprlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from msgspec import json
from numpy.typing import NDArray

from goco_mpi.config.data_source import NO_PATHS
from goco_mpi.config.families import family_of
from goco_mpi.config.schema import CheckpointConfig, RunConfig, to_dict
from goco_mpi.errors import DISK_FAULTS, InputError
from goco_mpi.protocol import attendance
from goco_mpi.record import data_identity
from goco_mpi.record.atomic_files import atomic_file, companion, is_plain_file, is_temporary, write_trial
from goco_mpi.record.claim import Claim
from goco_mpi.record.data_identity import DataIdentity
from goco_mpi.record.snapshot_file import SnapshotFile, remove_snapshots
from goco_mpi.upgrade.step_rules import writer_of_states

SCHEMA_VERSION = 3
READABLE_VERSIONS = (2, SCHEMA_VERSION)
VERSION = "version"
"""A key of ``complete.json``: the version of goco that has written the checkpoint."""
BY_DEVIATION = "by_deviation"
"""A key of ``complete.json``. A run without it has divided all sparse features by their root mean square."""
KNOWS_TEST_ROWS = "knows_test_rows"
"""A key of ``complete.json`` and of a result: the warm start may have been fitted to the test rows."""
MAY_LACK_RANKS = "may_lack_ranks"
"""A key of ``complete.json`` in an accepted checkpoint. Its ``rounds`` are those of the rank that has accepted it."""
IS_RECORDED = "is_recorded"
"""A key of ``complete.json`` in the newest checkpoint of a finished run, whose result has been recorded."""
FIRST_JOB = "first_job"
"""The key for the token of a resumed run's first job, in a checkpoint's ``metadata`` and a record's ``environment``."""
LOOSE = "is_loose"
"""A key in the state of a rank that may not fit those of the others. A resumed run then starts at their mean."""
SIMULATION = "simulation"
"""A key of ``metadata`` in the checkpoints of a simulation, with its number of ranks and whether it has time."""
MAY_CHANGE = ("rounds", "stop", "checkpoint", "record")
"""Keys and tables of the experiment file that may change when a run is resumed."""
OWN_FILES = r"complete\.json|rank[0-9]{5,}\.npz"
"""The names in a checkpoint. No other file is deleted or copied, and nothing behind a symbolic link is deleted."""
UNUSED_RANKS = "unused_ranks"
"""A key that a resumed run adds to the document in memory: the ranks whose files it could not read."""
_DELETED = (errno.ENOENT, errno.ESTALE, errno.EEXIST)
_PREFIX = "checkpoint-"
_COMPLETE = "complete.json"
_STATE = "state"
_HEADER = "header"

DEFAULT_PERIOD_S = 300.0


class DamagedError(Exception):
    """A checkpoint cannot be read. An older one may still be readable."""

    @property
    def is_of_access(self) -> bool:
        """Whether the file may be intact, as its mount or its permissions have failed."""
        cause = self.__context__
        return isinstance(cause, OSError) and cause.errno in (errno.EACCES, errno.EPERM, *DISK_FAULTS)


class OtherRanksError(InputError):
    """A run cannot be resumed on this number of ranks. The caller adds the way to a new run."""


@dataclass(frozen=True)
class CompleteCheckpoint:
    """A checkpoint from which a run can resume.

    Attributes
    ----------
    path : Path
    number : int
        Checkpoints of one directory are numbered in the order in which they were begun.
    document : dict
        Content of ``complete.json``: schema version, number of ranks, metadata, config, data, job and the round of
        each rank. Empty if the file is damaged.
    """

    path: Path
    number: int
    document: dict[str, Any]

    @property
    def rounds(self) -> list[int]:
        """Round in which each rank resumes."""
        return list(self.document["rounds"])

    @property
    def newest_round(self) -> int:
        """The highest of the `rounds`; -1 if the checkpoint is damaged."""
        return int(max(self.document.get("rounds") or [-1]))

    @property
    def is_described(self) -> bool:
        """Whether the document has all that a resumed run needs."""
        return {"n_ranks", "rounds", "metadata", "config"} <= self.document.keys()

    def has(self, rank: int) -> bool:
        """Return whether the file of a rank belongs to the checkpoint."""
        return rank < self.document["n_ranks"] and (
            MAY_LACK_RANKS not in self.document or (self.path / _file(rank)).exists()
        )

    def files(self) -> list[Path]:
        """Return the files from which a run has resumed."""
        unused = {_file(rank) for rank in self.document.get(UNUSED_RANKS, ())}
        return [file for file in self.path.iterdir() if re.fullmatch(OWN_FILES, file.name) and file.name not in unused]


def first_job(document: Mapping[str, Any]) -> str | None:
    """Return the token of the job that began the run of a checkpoint; None if its release had no tokens."""
    token: str | None = document["metadata"].get(FIRST_JOB, document.get("job"))
    return token


def has_one_solver(config: RunConfig) -> bool:
    """Return whether the state of one rank serves all ranks of an experiment, however many they are."""
    return family_of(config.method.kind).has_one_solver


def directory_of(out: Path) -> Path:
    """Return the directory with the checkpoints of a run directory.

    Examples
    --------
    >>> directory_of(Path("runs/a")).as_posix()
    'runs/a.checkpoints'
    """
    return companion(out, ".checkpoints")


class CheckpointFiles:
    """Writes one rank's files of the checkpoints of a run, and deletes old checkpoints.

    Parameters
    ----------
    directory : Path
    config : RunConfig
    n_ranks : int
    metadata : dict
        Numbers and texts that were computed before the first round and are needed to resume, such as the step size.
    keep : int
        Number of complete checkpoints to keep.
    data : DataIdentity, optional
    claim : Claim, optional
        When it is lost, nothing more is written or deleted.
    """

    def __init__(
        self,
        directory: Path,
        config: RunConfig,
        n_ranks: int,
        metadata: Mapping[str, Any],
        keep: int = 2,
        data: DataIdentity | None = None,
        claim: Claim | None = None,
        keeps_first_scaling: bool = False,
        knows_test_rows: bool = False,
    ) -> None:
        self.directory = directory
        self._document = {
            "schema_version": SCHEMA_VERSION,
            VERSION: writer_of_states(),
            "n_ranks": n_ranks,
            "metadata": dict(metadata),
            "config": to_dict(config),
            **data_identity.entry(data),
        }
        if config.data.standardize and not keeps_first_scaling:
            self._document[BY_DEVIATION] = True
        if knows_test_rows:
            self._document[KNOWS_TEST_ROWS] = True
        if claim is not None:
            self._document["job"] = claim.token
        self._claim = claim
        self._n_ranks = n_ranks
        self._has_one_solver = has_one_solver(config)
        self._keep = keep
        self._protected: set[str] = set()

    def protect(self, *checkpoints: CompleteCheckpoint) -> None:
        """Protect exactly these checkpoints from deletion."""
        self._protected = {checkpoint.path.name for checkpoint in checkpoints}

    def snapshot_file(self, rank: int) -> SnapshotFile:
        """Return the file with the snapshots of a rank."""
        return SnapshotFile(self.directory, rank, first_job(self._document))

    def remove_snapshots(self) -> None:
        """Delete the snapshots of all ranks, when their rows are recorded."""
        if not self.is_displaced():
            remove_snapshots(self.directory)

    def check_writable(self) -> None:
        """Check before the first round that this rank can write checkpoints. No directory is created.

        Raises
        ------
        InputError
            If a file cannot be written.
        """
        try:
            if self.directory.is_symlink():
                self.directory.stat()  # its target would not be created
            write_trial(self.directory)
        except OSError as error:
            raise InputError(
                f"Checkpoints cannot be written to {str(self.directory)!r}: {error.strerror or error}. Choose another "
                "--out."
            ) from None

    def write(self, number: int, rank: int, round_: int | None, text: str, arrays: Mapping[str, NDArray[Any]]) -> None:
        """Write the file of one rank. If it has a state, mark complete checkpoints and delete old ones.

        Parameters
        ----------
        number : int
            Number of the checkpoint.
        rank : int
        round_ : int or None
            Round in which the rank resumes; None if it takes the state and the round of another rank.
        text, arrays
            State of the rank, from `goco_mpi.record.flatten.flatten`.

        Raises
        ------
        OSError
            If the file cannot be written. Nothing is left behind then.
        """
        if self.is_displaced():
            return
        header = json.encode({"rank": rank, "round": round_, **self._document})
        content: dict[str, Any] = {
            _HEADER: np.frombuffer(header, dtype=np.uint8),
            _STATE: np.frombuffer(text.encode(), dtype=np.uint8),
            **{f"array{name}": array for name, array in arrays.items()},
        }
        path = self.directory / _name(number)
        try:
            path.mkdir(parents=True, exist_ok=True)
            with atomic_file(path / _file(rank)) as file:
                np.savez(file, **content)
            if not self._has_one_solver:
                self._mark_if_whole(path, again=True)
                self.tidy()
            elif round_ is not None:
                self.accept(number, round_, n_parts=1)
        except OSError as error:
            # Another rank deletes a checkpoint as soon as newer ones are complete.
            if error.errno not in _DELETED or not any(found.number > number for found in self._of_this_job()):
                raise

    def accept(self, number: int, round_: int, n_parts: int) -> bool:
        """Make a checkpoint complete if so many ranks have written their files; return whether it is complete.

        Raises
        ------
        OSError
            If the checkpoint has been deleted, or cannot be marked.
        """
        path = self.directory / _name(number)
        if (found := _marked(path)) and (MAY_LACK_RANKS not in found.document or found.newest_round >= round_):
            return True
        if len(ranks_in(path)) < n_parts or self.is_displaced():
            return False
        self._mark(path, {"rounds": [round_] * self._n_ranks, MAY_LACK_RANKS: True})
        self.tidy()
        return True

    def newest_round(self) -> int:
        """Return the newest round in the complete checkpoints of this job; -1 if there are none."""
        return max((found.newest_round for found in self._of_this_job()), default=-1)

    def tidy(self) -> None:
        """Mark the checkpoints that have all files as complete, and delete old ones. The next call repeats what fails.

        All checkpoints are examined, not only the newest: on a network file system a rank may see the files of the
        others late, so that none of them was the last when it wrote its own.
        """
        if self.is_displaced():
            return
        with contextlib.suppress(OSError):
            paths = checkpoint_paths(self.directory)
            for path in () if self._has_one_solver else paths:
                self._mark_if_whole(path)
            complete = _newest_first(paths)
            kept = {found.path.name for found in complete[: self._keep]} | self._protected
            for path in paths:
                if complete and path < complete[0].path and path.name not in kept:
                    remove_checkpoint(path)

    def remove_after(self, number: int) -> None:
        """Delete the checkpoints with higher numbers."""
        with contextlib.suppress(OSError):
            if newest_number(self.directory) > number and not self.is_displaced():
                remove_all(self.directory, after=number)

    def _of_this_job(self) -> list[CompleteCheckpoint]:
        paths = [path for path in checkpoint_paths(self.directory) if path.name not in self._protected]
        return [found for found in _newest_first(paths) if found.document.get("job") == self._document.get("job")]

    def _mark_if_whole(self, path: Path, again: bool = False) -> None:
        try:
            if (not again and (path / _COMPLETE).exists()) or len(ranks_in(path)) < self._n_ranks:
                return
            headers = [read_header(path, rank) for rank in range(self._n_ranks)]
        except DamagedError, OSError:  # another rank may have deleted it
            return
        if all(header.get("job") == self._document.get("job") for header in headers):
            self._mark(path, {"rounds": [header["round"] for header in headers]})

    def _mark(self, path: Path, facts: dict[str, Any]) -> None:
        _write_document(path, self._document | facts)

    def is_displaced(self) -> bool:
        """Return whether another job has taken the directory."""
        return self._claim is not None and self._claim.is_lost()


def _write_document(path: Path, document: dict[str, Any]) -> None:
    content = json.format(json.encode(document)) + b"\n"
    if (found := _marked(path)) is None or found.document != json.decode(content):
        with atomic_file(path / _COMPLETE) as file:
            file.write(content)


def mark_recorded(directory: Path) -> None:
    """Note in the newest checkpoint that the result of its finished run is recorded, or raise an OSError."""
    for found in _newest_first(checkpoint_paths(directory))[:1]:
        if found.is_described and not found.path.is_symlink() and is_plain_file(found.path / _COMPLETE):
            _write_document(found.path, found.document | {IS_RECORDED: True})


def remove_all(directory: Path, after: int = -1, up_to: float = math.inf) -> None:
    """Delete the checkpoints of a directory in a range of numbers, and the directory if it is empty then."""
    for path in checkpoint_paths(directory):
        if after < number_of(path) <= up_to:
            remove_checkpoint(path)
    if not has_files(directory):
        remove_snapshots(directory)
    with contextlib.suppress(OSError):
        directory.rmdir()


def remove_checkpoint(path: Path) -> None:
    """Delete a checkpoint. Its ``complete.json`` goes first, so that it does not count as complete meanwhile."""
    if path.is_symlink():
        return
    for file in _own_files(path):
        with contextlib.suppress(OSError):
            if is_plain_file(file):
                file.unlink()
    with contextlib.suppress(OSError):  # it has foreign files
        path.rmdir()


def _own_files(path: Path) -> list[Path]:
    """Return the files of a checkpoint, and the temporary ones of killed ranks; ``complete.json`` before the ranks."""
    try:
        return sorted(
            one for one in path.iterdir() if re.fullmatch(OWN_FILES, one.name) or is_temporary(one, OWN_FILES)
        )
    except OSError:
        return []


def has_files(directory: Path) -> bool:
    """Return whether a directory has any file of a checkpoint."""
    return any(map(_own_files, checkpoint_paths(directory)))


def linked_file(directory: Path) -> Path | None:
    """Return a symbolic link that would keep a part of the checkpoints resumable after their deletion."""
    paths = (one for path in checkpoint_paths(directory) for file in _own_files(path) for one in (path, file))
    return next((path for path in paths if path.is_symlink()), None)


def newest_number(directory: Path) -> int:
    """Return the highest number of a checkpoint in a directory, complete or not; 0 if there are none."""
    return max((number_of(path) for path in checkpoint_paths(directory)), default=0)


def complete_checkpoints(directory: Path) -> list[CompleteCheckpoint]:
    """Return the complete checkpoints of a directory, newest first.

    Raises
    ------
    InputError
        If one was written with another schema version.
    """
    found = _newest_first(checkpoint_paths(directory))
    for one in found:
        if (version := one.document.get("schema_version")) not in (None, *READABLE_VERSIONS):
            raise InputError(
                f"{str(one.path)!r} has schema version {version}, but this version of goco reads {SCHEMA_VERSION}. "
                "Resume with the version of goco that wrote it, or start a new run from its parameters with "
                "--warm-start."
            )
    return found


def _newest_first(paths: Sequence[Path]) -> list[CompleteCheckpoint]:
    return newest_first(filter(None, map(_marked, paths)))


def newest_first(checkpoints: Iterable[CompleteCheckpoint]) -> list[CompleteCheckpoint]:
    """Order checkpoints by job, and then by round: a woken rank may give an old state a new number."""
    found = sorted(checkpoints, key=lambda one: one.number)
    of_jobs = itertools.groupby(found, key=lambda one: (bool(one.document), one.document.get("job")))
    return [one for _, of_job in of_jobs for one in sorted(of_job, key=lambda one: one.newest_round)][::-1]


def _marked(path: Path) -> CompleteCheckpoint | None:
    """Return a checkpoint if it is complete."""
    try:
        content = json.decode((path / _COMPLETE).read_bytes())
    except OSError:
        return None  # incomplete, or just deleted
    except ValueError:
        content = None
    match content:
        case {"config": dict(), "rounds": [*rounds]} if all(isinstance(round_, int) for round_ in rounds):
            document = content
        case {"schema_version": version} if version not in READABLE_VERSIONS:
            document = {"schema_version": version}
        case _:
            document = {}  # it counts as damaged
    return CompleteCheckpoint(path, number_of(path), document)


def ranks_in(path: Path) -> list[int]:
    """Return the ranks that have a file in a checkpoint, or in a copy of one."""
    names = (re.fullmatch(r"rank([0-9]{5,})\.npz", file.name) for file in path.iterdir())
    return sorted(int(name[1]) for name in names if name)  # NFS may remember that a single name did not exist


def check_same_run(found: CompleteCheckpoint, config: RunConfig, n_ranks: int) -> None:
    """Check that a checkpoint was written by a run of this experiment.

    Raises
    ------
    InputError
        If it is of a simulation, and as `check_same_experiment`.
    """
    name = f"The checkpoint {str(found.path)!r}"
    if SIMULATION in found.document["metadata"]:
        raise InputError(
            f"{name} is of a simulation, which only goco simulate resumes. Choose another --out, or replace it with "
            "--force instead of --resume."
        )
    check_same_experiment(name, found.document, found.document["n_ranks"], config, n_ranks)


def check_same_experiment(
    name: str, recorded: dict[str, Any], recorded_ranks: int, config: RunConfig, n_ranks: int
) -> None:
    """Check that a run is resumed with the same experiment, and unless it `has_one_solver` on as many ranks.

    Parameters
    ----------
    name : str
        The checkpoint or run directory, as the beginning of the error message.
    recorded : dict
        Its JSON file, with the experiment under ``config``.
    recorded_ranks : int
    config : RunConfig
        The experiment to resume it with.
    n_ranks : int

    Raises
    ------
    InputError
        Naming the number of ranks, or a key that differs and is not in ``MAY_CHANGE``: the method first, as the
        defaults of other keys depend on it.
    """
    new_run = (
        "or start a new run: in another --out, where --warm-start can take over the parameters, or in the same one "
        "with --force instead of --resume."
    )
    if recorded_ranks != n_ranks and not has_one_solver(config):
        ranks = f"{recorded_ranks} rank{'s' * (recorded_ranks != 1)}"
        raise OtherRanksError(f"{name} was written by {ranks}. Got {n_ranks}. Start {ranks}")
    from goco_mpi.config.compatibility import with_rates
    from goco_mpi.config.readable_config import readable_config
    from goco_mpi.config.reading import flat, recorded_config  # only the rank that resumes a run needs them
    from goco_mpi.upgrade.experiments import keys_of_other_meaning

    kind = recorded["config"]["method"]["kind"]
    read = recorded_config if kind == config.method.kind else readable_config
    before = flat(to_dict(read(recorded["config"]))) | {"method.kind": kind}
    now = flat(to_dict(with_rates(config)))
    free = {"decided", "data.encoding", "method.progress_thread", *keys_of_other_meaning(recorded["config"])}
    free.update(family_of(config.method.kind).keys_free_on_resume)
    if data_identity.identity_in(recorded) and config.data.source not in NO_PATHS:  # the rows will be compared instead
        free |= {"data.source", *["data.target"] * os.path.isfile(config.data.target or "")}  # noqa: PTH113
    free |= {"model.kind"} if config.model.guessed and before["model.guessed"] else set()  # a record has the one in use
    if before["model.checksum"] and now["model.checksum"]:  # the file of the model may have moved
        free.add("model.kind")
        if before["model.checksum"] != now["model.checksum"]:
            raise InputError(
                f"{name} belongs to another model than {config.model.kind!r}. Its file, or a file that it imports, has "
                f"changed. A run keeps no copy of them. Undo the change yourself, {new_run}"
            )
    for key in sorted(before.keys() | now.keys(), key=lambda key: (key != "method.kind", key)):
        if key.split(".")[0] in MAY_CHANGE or ".".join(key.split(".")[:2]) in free:
            continue
        if before.get(key) != now.get(key):
            text = reprlib.repr if key.startswith("topology.") else repr  # a matrix may fill pages
            old, new = ("nothing" if table.get(key) is None else text(table[key]) for table in (before, now))
            raise InputError(
                f"{name} belongs to another experiment: {key} was {old}. Got {new}. Only "
                f"{', '.join(MAY_CHANGE)} may change with --resume. Repeat the --set options of that run, or change "
                f"{key} back, {new_run}"
            )


def read_rank(path: Path, rank: int, like: object = None, job: str | None = None) -> dict[str, Any]:
    """Read the state of one rank from a checkpoint, or from a copy of one. Of another version, only the portable part.

    Parameters
    ----------
    path : Path
        Directory of the checkpoint.
    rank : int
    like : object
        A new state of the same method; see `goco_mpi.record.flatten.restore`.
    job : str, optional
        The job that must have written the file.

    Raises
    ------
    DamagedError
        If the file is missing or damaged.
    """
    from goco_mpi.record import flatten  # only when a run is resumed

    with _opened(path / _file(rank)) as (header, text, arrays):
        if job is not None and header.get("job") != job:
            raise ValueError("another job has written it")
        if not is_of_this_version(header):
            return _portable_part(header, text, arrays)
        if not isinstance(state := flatten.restore(text, arrays, like), dict):
            raise ValueError("it contains no state")
        return state


def is_of_this_version(document: Mapping[str, Any]) -> bool:
    """Return whether the running version of goco has written a checkpoint, so that it can read the private part."""
    return bool(document.get(VERSION) == writer_of_states())


@contextlib.contextmanager
def _opened(file: Path) -> Iterator[tuple[dict[str, Any], str, dict[str, NDArray[Any]]]]:
    """Yield the header of a rank's file, and its flattened state. An error in their use counts as damage."""
    content = _read(file)
    try:
        header, text = json.decode(content.pop(_HEADER).tobytes()), content.pop(_STATE).tobytes().decode()
        yield header, text, {name.removeprefix("array"): array for name, array in content.items()}
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        raise DamagedError(f"{str(file)!r} is damaged: {error}") from None


def _portable_part(header: Mapping[str, Any], text: str, arrays: Mapping[str, NDArray[Any]]) -> dict[str, Any]:
    from goco_mpi.record.flatten import portable_part
    from goco_mpi.upgrade import checkpoints

    return portable_part(text, arrays) if VERSION in header else checkpoints.of_rank(text, arrays)


def in_mean(rounds: Sequence[int], ages: Sequence[attendance.Attendance]) -> NDArray[np.bool_]:
    """Return which files count in the mean. Of a method that does not average, only those of the newest round do."""
    return attendance.counted(ages) if any(age.reached for age in ages) else np.equal(rounds, max(rounds))


def solver_round(stored: Mapping[str, Any]) -> int:
    """Return the round in which exact sums resume with the result of `read_rank`; -1 if it has no solver."""
    return int(stored["round"] - getattr(stored["state"], "n_repeated", 0)) if "state" in stored else -1


def read_params(path: Path, rank: int) -> tuple[NDArray[np.float64], attendance.Attendance]:
    """Read the parameters and their age from a rank's file. This works also for a method that is not installed."""
    with _opened(path / _file(rank)) as content:
        part = _portable_part(*content)
        return np.asarray(part["params"], dtype=np.float64), attendance.Attendance.stored(part.get("attendance", ()))


def _read(file: Path, names: Sequence[str] = ()) -> dict[str, NDArray[Any]]:
    """Read some arrays of a file, or all. The archive has a checksum for each, which is verified."""
    try:
        with file.open("rb") as stream, np.load(stream, allow_pickle=False) as archive:
            return {name: archive[name] for name in names or archive.files}
    except OSError as error:
        raise DamagedError(f"{str(file)!r} cannot be read: {error.strerror or error}") from None
    except Exception as error:  # numpy raises many types of errors for a damaged archive
        raise DamagedError(f"{str(file)!r} is damaged: {error}") from None


def read_header(path: Path, rank: int) -> dict[str, Any]:
    """Read only the header of a rank's file, or raise a DamagedError."""
    header: dict[str, Any] = json.decode(_read(path / _file(rank), [_HEADER])[_HEADER].tobytes())
    return header


def _name(number: int) -> str:
    return f"{_PREFIX}{number:08d}"


def _file(rank: int) -> str:
    return f"rank{rank:05d}.npz"


def number_of(path: Path) -> int:
    """Return the number of a checkpoint."""
    return int(path.name.removeprefix(_PREFIX))


def checkpoint_paths(directory: Path) -> list[Path]:
    """Return the checkpoints of a directory, complete or not, oldest first."""
    return sorted(path for path in directory.glob(f"{_PREFIX}*") if re.fullmatch(f"{_PREFIX}[0-9]{{8,}}", path.name))


def periods_of(config: RunConfig) -> CheckpointConfig:
    """Return when a run with a directory writes its checkpoints."""
    return CheckpointConfig(every_s=DEFAULT_PERIOD_S) if config.checkpoint == CheckpointConfig() else config.checkpoint
