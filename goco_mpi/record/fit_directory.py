"""Write and read the directory of an estimator's ``fit``. Each file is replaced atomically.

===================  ===============================================================
``fit.json``         a `FitRecord`; written at the start, and after the other files
``checkpoint.npz``   the state of the solvers, see `goco_mpi.record.flatten`
``model.npz``        at the end: ``table``, with a row per feature and intercept
``preparation.npz``  at the end: classes and columns, as in a run directory
===================  ===============================================================
"""

from __future__ import annotations

import contextlib
import zipfile
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.data_keys import BY_ALL_ROWS, BY_FIRST_ROWS, TABLE_RULES
from goco_mpi.errors import ArgumentError, InputError
from goco_mpi.linear.preparation import Preparation
from goco_mpi.record.atomic_files import atomic_file
from goco_mpi.record.flatten import restore
from goco_mpi.record.run_directory import PREPARATION

FILE, CHECKPOINT, MODEL = "fit.json", "checkpoint.npz", "model.npz"
SCHEMA_VERSION = 1
ADDED_PARAMETERS = {"standardize": "False", "l1_ratio": "0.0", "alpha": "1.0", "multi_class": "'auto'"}
ADDED_PARAMETERS |= {"weights_are_counts": "None", "alphas": "10", "n_alphas": "100"}
"""The values that a fit has had if its directory is older than the parameter."""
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


@dataclass(frozen=True)
class FitRecord:
    """A fit and its progress.

    Attributes
    ----------
    estimator, parameters, n_ranks, n_rows, n_features, checksum
        They must be the same for a fit to continue. The checksum covers features, targets and weights.
    kind, options, intercept
        The model, as in an experiment file.
    sketch : list of float
        Sums of the rows. A fit with another checksum may continue if they differ only by rounding errors.
    pattern : int or None
        A checksum of the places of sparse features, which the sketch does not cover.
    history : list of tuple
        Target, iteration, seconds and loss of each iteration.
    ranks : list of RankWork
        Empty until the fit has ended.
    path : dict or None
        The scores of the penalties so far, if the fit chooses one; see `goco_mpi.linear.paths.plan`.
    table_rules : int or None
        As ``data.table_rules``. Version 0.2.0 and earlier ones have not stored them.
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
    table_rules: int | None = None
    schema_version: int = SCHEMA_VERSION


def is_fit(path: Path) -> bool:
    """Return whether a directory is that of a fit."""
    return (path / FILE).is_file()


def _has_progress(out: Path) -> bool:
    return is_fit(out) and ((out / CHECKPOINT).exists() or (out / MODEL).exists())


def table_rules(out: Path) -> int:
    """Return the rules for tables with which the fit in a directory has begun, or else the present ones."""
    with contextlib.suppress(InputError, OSError):  # `begin` reports that
        if _has_progress(out):
            record = read(out)
            of_release = BY_ALL_ROWS if record.sketch else BY_FIRST_ROWS
            return of_release if record.table_rules is None else record.table_rules
    return TABLE_RULES


def path_rules(out: Path) -> int | None:
    """Return the rules with which the path of the fit in a directory has begun, if there is one."""
    with contextlib.suppress(InputError, OSError):  # `begin` reports that
        if _has_progress(out):
            record = read(out)
            return (record.path or {}).get("rules", None if "weights_are_counts" in record.parameters else 1)
    return None


def begin(out: Path, record: FitRecord, rounding: NDArray[np.float64]) -> Any:
    """Return the state in the directory of this fit. If there is none, create the directory and return None.

    ``rounding`` is the most by which rounding errors change each number of the sketch.

    Raises
    ------
    InputError
        If ``out`` cannot be written, is damaged, or has anything but this fit.
    """
    try:
        if _has_progress(out):
            _check_same(out, read(out), record, rounding)
        elif out.is_dir() and not is_fit(out) and {path.name for path in out.glob("[!.]*")} - {"lost+found"}:
            raise ArgumentError(f"out = {str(out)!r} has other files than those of a fit. Choose another directory.")
        elif is_fit(out):
            read(out)  # a fit without any progress is replaced, but no other file of that name
        if not (out / CHECKPOINT).exists():
            out.mkdir(parents=True, exist_ok=True)
            _write_record(out, record)
            return None
    except OSError as error:
        raise ArgumentError(f"out = {str(out)!r} cannot be written: {error.strerror}. Choose another one.") from None
    try:
        arrays = _read_arrays(out / CHECKPOINT)
        return restore(arrays["state"].tobytes().decode(), arrays)
    except _DAMAGE:
        raise ArgumentError(f"{str(out / CHECKPOINT)!r} is damaged. Delete it to fit from the start.") from None


def _check_same(out: Path, earlier: FitRecord, now: FitRecord, rounding: NDArray[np.float64]) -> None:
    is_alike = len(earlier.sketch) == len(now.sketch) and earlier.pattern in (None, now.pattern)
    if is_alike and (np.abs(np.subtract(earlier.sketch, now.sketch)) <= rounding).all():
        now = replace(now, checksum=earlier.checksum)

    added = {name: text for name, text in ADDED_PARAMETERS.items() if name in now.parameters}
    earlier = replace(earlier, parameters=added | earlier.parameters)

    def facts(record: FitRecord) -> list[str]:
        return [
            record.estimator,
            *(f"{name} = {record.parameters.get(name)}" for name in earlier.parameters),
            f"{record.n_ranks} ranks",
            f"{record.n_rows} rows of {record.n_features} features",
            f"data of checksum {record.checksum:x}",
        ]

    for old, new in zip(facts(earlier), facts(now), strict=True):
        if old != new:
            raise ArgumentError(
                f"out = {str(out)!r} has another fit, with {old} instead of {new}. Give each fit its own directory, "
                "or delete this one."
            )


def write(
    out: Path,
    record: FitRecord,
    state: tuple[str, dict[str, NDArray[Any]]],
    model: tuple[NDArray[np.float64], Preparation] | None,
    check: Callable[[], None] = lambda: None,
) -> None:
    """Write a flattened state, the model if the fit has ended, and the record. It may raise an OSError.

    ``check`` is called right before each file is replaced, and may prevent that by an error.
    """
    files: dict[str, dict[str, Any]] = {CHECKPOINT: {"state": np.frombuffer(state[0].encode(), np.uint8), **state[1]}}
    if model is not None:
        files[MODEL] = {"table": model[0]}
        files[PREPARATION] = {name: value for name, value in vars(model[1]).items() if value is not None}
    for name, arrays in files.items():
        with atomic_file(out / name) as file:
            np.savez(file, **arrays)
            check()
    _write_record(out, record, check)


def _write_record(out: Path, record: FitRecord, check: Callable[[], None] = lambda: None) -> None:
    with atomic_file(out / FILE) as file:
        file.write(msgspec.json.encode(record) + b"\n")
        check()


def _read_arrays(path: Path) -> dict[str, NDArray[Any]]:
    with path.open("rb") as file, np.load(file, allow_pickle=False) as arrays:
        return dict(arrays)


def read(out: Path) -> FitRecord:
    """Read the record of a fit, or raise an InputError if it is damaged or of another version."""
    try:
        record = msgspec.json.decode((out / FILE).read_bytes(), type=FitRecord)
    except _DAMAGE as error:
        raise InputError(f"{str(out / FILE)!r} is damaged: {error}.") from None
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
