"""Write and read the directory of an estimator's ``fit``. Each file is replaced atomically.

===================  ===============================================================
``fit.json``         a `FitRecord`; written at the start, and after the other files
``checkpoint.npz``   the state of the solvers, see `goco_mpi.record.flatten`
``model.npz``        at the end: ``table``, with a row per feature and intercept
``preparation.npz``  at the end: classes and columns, as in a run directory
===================  ===============================================================

Several ranks may write, and any may freeze at any moment. So there is no lock. A rank completes its temporary file,
deletes those of the other ranks, checks that the directory has nothing newer, and renames its file. If another rank has
written since that check, the file is gone, and the rank begins again.
"""

import contextlib
import errno
import os
import re
import secrets
import time
import zipfile
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO

import msgspec
import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.errors import DISK_FAULTS, ArgumentError, InputError
from goco_mpi.linear.preparation import Preparation
from goco_mpi.record.atomic_files import atomic_file, cancel_files, is_plain_file, refresh, write_trial
from goco_mpi.record.flatten import portable_part, restore
from goco_mpi.record.own_files import check_kind, in_the_way, without_marker
from goco_mpi.record.run_listing import PREPARATION, PREPARATION_ARRAYS, has_only_arrays
from goco_mpi.upgrade.step_rules import writer_of_states
from goco_mpi.upgrade.tables import recorded_fit

FILE, CHECKPOINT, MODEL = "fit.json", "checkpoint.npz", "model.npz"
SCHEMA_VERSION = 1
ADDED_PARAMETERS = {"standardize": "False", "l1_ratio": "0.0", "alpha": "1.0", "multi_class": "'auto'"}
ADDED_PARAMETERS |= {"weights_are_counts": "None", "alphas": "10", "n_alphas": "100", "bins": "None", "pairs": "None"}
"""The values that a fit has had if its directory is older than the parameter."""
MAX_ATTEMPTS = 100
"""Attempts to replace a file while other ranks do the same."""
_DAMAGE = OSError, ValueError, KeyError, EOFError, zipfile.BadZipFile, msgspec.DecodeError


@dataclass
class RankWork:
    """The pieces that a rank has computed since the fit last started, and its seconds within the sums."""

    host: str
    threads: int
    own_pieces: int = 0
    standby_pieces: int = 0
    compute_s: float = 0.0
    wait_s: float = 0.0
    rank: int | None = None
    """None up to version 0.3.0, whose records have all ranks in their order."""
    slowness: float | None = None
    """As in `PieceHolders`; None if its node was not timed."""
    share: float = 0.0
    """The part of the pieces that it owns; 0 up to version 0.4.0."""


@dataclass(frozen=True)
class FitRecord:
    """A fit and its progress.

    Attributes
    ----------
    estimator, parameters, n_rows, n_features, checksum
        They must be the same for a fit to continue. The checksum covers features, targets and weights.
    kind, options, intercept
        The model, as in an experiment file.
    sketch : list of float
        Sums of the rows. A fit with another checksum may continue if they differ only by rounding errors.
    pattern : int or None
        A checksum of the places of sparse features, which the sketch does not cover.
    n_ranks, piece_sizes
        Those with which the three were computed. Version 0.3.0 and earlier ones have not stored the sizes.
    moments : list of float
        With ``distributed``, sums that do not depend on the order of the rows.
    history : list of tuple
        Target, iteration, seconds and loss of each iteration.
    ranks : list of RankWork
        Empty until the fit has ended. It may lack some ranks.
    absent : dict of int to str
        The ranks without which the fit has ended, and their hosts.
    token : str
        Drawn when the fit first began.
    stage : tuple of int
        Orders the records of a fit: the number of its start, whether it has ended, and numbers that grow within these.
    path : dict or None
        The scores of the penalties so far, if the fit chooses one; see `goco_mpi.linear.paths.plan`.
    reader_options : tuple of ReaderOption
        Those with which its table is read.
    """

    estimator: str
    parameters: dict[str, str]
    n_ranks: int
    n_rows: int
    n_features: int
    checksum: int
    kind: str
    options: dict[str, Any]
    intercept: bool
    sketch: list[float] = field(default_factory=list)
    pattern: int | None = None
    wall_s: float = 0.0
    history: list[tuple[int, int, float, float]] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    ranks: list[RankWork] = field(default_factory=list)
    path: dict[str, Any] | None = None
    reader_options: tuple[ReaderOption, ...] = ()
    piece_sizes: list[int] = field(default_factory=list)
    moments: list[float] = field(default_factory=list)
    absent: dict[int, str] = field(default_factory=dict)
    token: str = ""
    stage: tuple[int, ...] = ()
    schema_version: int = SCHEMA_VERSION


def is_fit(path: Path) -> bool:
    """Return whether a directory is that of a fit."""
    return (path / FILE).is_file()


def _has_progress(out: Path) -> bool:
    return is_fit(out) and ((out / CHECKPOINT).exists() or (out / MODEL).exists())


def reader_options(out: Path) -> tuple[ReaderOption, ...]:
    """Return the options that give the columns with which the fit in a directory has begun, if there is one."""
    with contextlib.suppress(InputError, OSError):  # `begin` reports that
        if _has_progress(out):
            return read(out).reader_options
    return ()


def earlier_fit(out: Path, record: FitRecord) -> FitRecord | None:
    """Return the record in a directory, if its fit has made progress. The caller compares the values of the rows.

    Raises
    ------
    InputError
        If ``out`` cannot be used, is damaged, is of another kind, or has another fit.
    """
    try:
        earlier = _own_record(out)  # a fit without any progress is replaced, but no other file
        _check_own_files(out)
        if not _has_progress(out):
            earlier = None
        if earlier is not None:
            _check_same(out, earlier, record)
        if earlier is None or not earlier.ranks:  # a finished fit is also loaded from a full disk
            write_trial(out)
    except OSError as error:
        raise _unusable(out, error) from None
    return earlier


def _own_record(out: Path) -> FitRecord | None:
    """Return the record in a directory; None if it has no file of a fit. Raise an InputError for other files."""
    names = [name for name in (CHECKPOINT, MODEL, PREPARATION, FILE) if os.path.lexists(out / name)]
    if is_fit(out):
        with contextlib.suppress(ValueError, msgspec.DecodeError):
            return _checked(out, _decode(out))
    else:
        check_kind(out, FILE, "out =")
    if names:
        raise without_marker(out, names, FILE, "directory")
    return None


def _check_own_files(out: Path) -> None:
    """Raise an InputError if a file has the name of one of a fit, but was not written by a fit."""
    known = {MODEL: "table", PREPARATION: PREPARATION_ARRAYS}
    for name in (FILE, CHECKPOINT, MODEL, PREPARATION):
        if not os.path.lexists(path := out / name):
            continue
        if not is_plain_file(path):
            raise in_the_way(path, "directory")
        if name in known and not has_only_arrays(path, known[name]):
            is_damaged = not zipfile.is_zipfile(path) and is_fit(out) and read(out).ranks  # an ended fit has written it
            if not is_damaged:
                raise in_the_way(path, "directory")


def begin(
    out: Path,
    record: FitRecord,
    earlier: FitRecord | None,
    token: str | None = None,
    check: Callable[[], None] = lambda: None,
) -> tuple[FitRecord, Any, int]:
    """Return the record with the token and the stage of this start, the stored state, and the checksum of its rows.

    Without a checkpoint, it creates the directory, and the state is None. Ranks that may do so in turn pass the same
    ``token``, and the ``check`` of `write`.

    Raises
    ------
    InputError
        If ``out`` cannot be written, or is damaged.
    """

    def is_first() -> bool:
        check()
        return not (is_fit(out) and read(out).token == record.token)

    try:
        if earlier is None or not (out / CHECKPOINT).exists():
            record = replace(record, token=token or secrets.token_hex(6), stage=(1,))
            out.mkdir(parents=True, exist_ok=True)
            _replace(out / FILE, partial(_write_record, record), is_first)
            return record, None, record.checksum
    except OSError as error:
        raise _unusable(out, error) from None
    try:
        arrays = _read_arrays(out / CHECKPOINT)
        state = _state_of(arrays)
    except Exception as error:  # numpy raises many types of errors for a damaged archive
        if isinstance(error, OSError) and error.errno in (errno.EACCES, *DISK_FAULTS):
            raise ArgumentError(f"{str(out / CHECKPOINT)!r} cannot be read: {error.strerror}.") from None
        model = f" The fit has ended, and load_model({str(out)!r}) does not need that file." if earlier.ranks else ""
        raise ArgumentError(f"{str(out / CHECKPOINT)!r} is damaged. Delete it to fit from the start.{model}") from None
    start = 1 + int(max((0,), earlier.stage, tuple(arrays.get("stage", ())))[0])
    return replace(record, token=earlier.token, stage=(start,)), state, int(arrays.get("checksum", earlier.checksum))


def _state_of(arrays: dict[str, NDArray[Any]]) -> Any:
    """Return the state in a checkpoint, or its portable part if another version of goco has written it."""
    text = arrays["state"].tobytes().decode()
    if "version" not in arrays:
        from goco_mpi.upgrade import checkpoints

        return checkpoints.of_fit(text, arrays)
    if arrays["version"] == writer_of_states():
        return restore(text, arrays)
    return portable_part(text, arrays) | {"states": None}  # these are private even if they have no objects


def _unusable(out: Path, error: OSError) -> ArgumentError:
    return ArgumentError(f"out = {str(out)!r} cannot be written: {error.strerror}. Choose another one.")


def other_fit(out: Path, old: str, new: str) -> ArgumentError:
    """Return the error for a directory whose fit has something else than the present one."""
    return ArgumentError(
        f"out = {str(out)!r} has another fit, with {old} instead of {new}. Give each fit its own directory, or delete "
        "this one."
    )


def _check_same(out: Path, earlier: FitRecord, now: FitRecord) -> None:
    added = {name: text for name, text in ADDED_PARAMETERS.items() if name in now.parameters}
    earlier = replace(earlier, parameters=added | earlier.parameters)

    def facts(record: FitRecord) -> list[str]:
        return [
            record.estimator,
            *(f"{name} = {record.parameters.get(name)}" for name in earlier.parameters),
            f"{record.n_rows} rows of {record.n_features} features",
        ]

    for old, new in zip(facts(earlier), facts(now), strict=True):
        if old != new:
            raise other_fit(out, old, new)


def write(
    out: Path,
    record: FitRecord,
    state: tuple[str, dict[str, NDArray[Any]]],
    model: tuple[NDArray[np.float64], Preparation] | None,
    check: Callable[[], None] = lambda: None,
) -> None:
    """Write a flattened state, the model if the fit has ended, and the record, unless these are there at a later stage.

    ``check`` is called right before each file is replaced, and may prevent that by an error.

    Raises
    ------
    OSError
        If a file cannot be written.
    InputError
        If the directory has another fit by now, or a foreign file in the place of the model.
    """

    def is_newer(name: str) -> bool:
        check()
        refresh(out)
        stage = record.stage if model is None or name == FILE else record.stage[:2]  # all ranks have the same model
        with contextlib.suppress(FileNotFoundError, msgspec.DecodeError):
            stored = _decode(out)
            if stored.token != record.token:
                raise ArgumentError(f"out = {str(out)!r} has another fit.")
            if stored.stage >= stage:
                return False
        return name != CHECKPOINT or _stage_of(out / name) < stage

    files: dict[str, dict[str, Any]] = {CHECKPOINT: {"state": np.frombuffer(state[0].encode(), np.uint8), **state[1]}}
    files[CHECKPOINT] |= {"stage": record.stage, "checksum": record.checksum}  # the record may not follow
    files[CHECKPOINT]["version"] = writer_of_states()
    if model is not None:
        _check_own_files(out)
        files[MODEL] = {"table": model[0]}
        files[PREPARATION] = model[1].stored()
    for name, arrays in files.items():
        _replace(out / name, partial(np.savez, **arrays), partial(is_newer, name))
    _replace(out / FILE, partial(_write_record, record), partial(is_newer, FILE))


def _replace(path: Path, fill: Callable[[BinaryIO], None], is_newer: Callable[[], bool]) -> None:
    """Replace a file only if the new one ``is_newer`` at that very moment."""
    for attempt in range(1, MAX_ATTEMPTS + 1):
        try:
            if is_newer():
                with atomic_file(path) as file:
                    fill(file)
                    file.flush()
                    os.fsync(file.fileno())  # now, so that two ranks rarely delete each other's files
                    cancel_files(path.parent, re.escape(path.name), but=Path(file.name))
                    if not is_newer():
                        raise FileExistsError
            return
        except FileExistsError:
            return
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ESTALE) or attempt == MAX_ATTEMPTS or not path.parent.is_dir():
                raise
            time.sleep(1e-3 * secrets.randbelow(attempt))  # the program's own random numbers stay as they are


def _stage_of(checkpoint: Path) -> tuple[int, ...]:
    """Return the stage of a checkpoint; an empty one if it is missing, damaged, or of an earlier version."""
    with (
        contextlib.suppress(FileNotFoundError, ValueError, KeyError, EOFError, zipfile.BadZipFile),
        checkpoint.open("rb") as file,
        np.load(file, allow_pickle=False) as arrays,
    ):
        return tuple(arrays["stage"].tolist())
    return ()


def _write_record(record: FitRecord, file: BinaryIO) -> None:
    file.write(msgspec.json.encode(record) + b"\n")


def _read_arrays(path: Path) -> dict[str, NDArray[Any]]:
    with path.open("rb") as file, np.load(file, allow_pickle=False) as arrays:
        return dict(arrays)


def read(out: Path) -> FitRecord:
    """Read the record of a fit, or raise an InputError if it is damaged or of another version."""
    try:
        return _checked(out, _decode(out))
    except _DAMAGE as error:
        raise InputError(f"{str(out / FILE)!r} is damaged: {error}.") from None


def _decode(out: Path) -> FitRecord:
    return msgspec.convert(recorded_fit(msgspec.json.decode((out / FILE).read_bytes())), FitRecord, str_keys=True)


def _checked(out: Path, record: FitRecord) -> FitRecord:
    if record.schema_version != SCHEMA_VERSION:
        raise InputError(f"{str(out / FILE)!r} has schema version {record.schema_version}. Use a newer goco_mpi.")
    return record


def read_table(out: Path) -> NDArray[np.float64]:
    """Read the parameters of a fit, or raise an InputError if it has not ended."""
    if not read(out).ranks:
        raise InputError(f"The fit in {str(out)!r} has not ended. If it was stopped, run its program again.")
    try:
        return _read_arrays(out / MODEL)["table"]
    except _DAMAGE:
        raise InputError(f"{str(out / MODEL)!r} is damaged. Run the program of the fit again.") from None
