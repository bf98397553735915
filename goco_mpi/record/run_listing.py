"""List the files that a run has written in its directory.

``run.json`` names them under ``files``. For a record without that key, they follow from its other keys. Two optional
files do not: they count as goco's if their content fits ``params.npy``. Times show nothing, as a copy changes them.
"""

import contextlib
import json
import re
import zipfile
from collections.abc import Collection
from dataclasses import fields
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.own_model_keys import has_own_model
from goco_mpi.linear.preparation import Preparation
from goco_mpi.record.checkpoint_files import OWN_FILES
from goco_mpi.record.own_files import DirectoryKind

FIRST_PARAMS = "first_params.npy"
PREPARATION = "preparation.npz"
MODEL_STATE = "state.npz"
START = "start"
PREPARATION_ARRAYS = "|".join(one.name for one in fields(Preparation))
"""A regular expression for the names in ``preparation.npz``."""
_ALWAYS = ("history.csv", "ranks.csv", "params.npy")
_OPTIONAL = ("events.npz", "timeline.npz", PREPARATION, MODEL_STATE, FIRST_PARAMS)
_UNREADABLE = OSError, ValueError, EOFError, NotImplementedError, zipfile.BadZipFile
_HISTORY_HEADER = b"round,wall_s,loss,suboptimality,"


def _listed(record: Path, out: Path) -> list[str] | None:
    try:
        run = json.loads(record.read_bytes())
    except ValueError, RecursionError:
        return _of_damaged_record(record, out)
    match run:
        case {"schema_version": int(), "config": dict(), "environment": {"goco_mpi": _}, "result": dict()}:
            if isinstance(files := run.get("files"), list):
                return list(map(str, files))
            with contextlib.suppress(LookupError, TypeError, AttributeError):
                return _inferred(run, record, out)
            return _of_damaged_record(record, out)
    return None


def _inferred(run: dict[str, Any], record: Path, out: Path) -> list[str]:
    names, result = list(_ALWAYS), run["result"]
    if result.get("events_sha256"):
        names.append("events.npz")
        if run["config"]["record"].get("timeline"):
            names.append("timeline.npz")
    if result.get("resumed_from"):
        names += _in_start(out)
    fitting = _fitting_params(record, out, result.get("left_out", ()))
    if has_own_model(run["config"]):
        return [*names, *fitting]
    return [*names, PREPARATION, *(name for name in fitting if name != MODEL_STATE)]


def _of_damaged_record(record: Path, out: Path) -> list[str] | None:
    """Return the files that have the content of a run, if the history is one of goco."""
    with contextlib.suppress(OSError), (out / _ALWAYS[0]).open("rb") as file:
        if file.read(len(_HISTORY_HEADER)) == _HISTORY_HEADER:
            arrays = dict.fromkeys(("events.npz", "timeline.npz"), r"rank\d+") | {PREPARATION: PREPARATION_ARRAYS}
            archives = [name for name, pattern in arrays.items() if has_only_arrays(out / name, pattern)]
            return [*_ALWAYS, *_in_start(out), *archives, *_fitting_params(record, out)]
    return None


def _in_start(out: Path) -> list[str]:
    return [f"{START}/{path.name}" for path in (out / START).glob("*")]


def has_only_arrays(file: Path, pattern: str) -> bool:
    """Return whether a file is an archive of arrays whose names all match a regular expression."""
    with contextlib.suppress(*_UNREADABLE), zipfile.ZipFile(file) as archive:
        return all(re.fullmatch(rf"(?:{pattern})\.npy", name) for name in archive.namelist())
    return False


def _fitting_params(record: Path, out: Path, left_out: Collection[int] = ()) -> list[str]:
    """Return the first parameters if they have the size of the result, and the state if it has its values."""
    moved, names = record.with_name("params.npy"), []  # an interrupted write may have moved it with the record
    with contextlib.suppress(*_UNREADABLE):
        stacked = np.lib.format.open_memmap(moved if moved.exists() else out / moved.name, "r")
        with contextlib.suppress(*_UNREADABLE):
            first = np.lib.format.open_memmap(out / FIRST_PARAMS, "r")
            if (first.shape, first.dtype) == (stacked.shape[1:], stacked.dtype):
                names.append(FIRST_PARAMS)
        if zipfile.is_zipfile(out / MODEL_STATE):
            rows = [row for rank, row in enumerate(stacked) if rank not in left_out] or list(stacked)
            if _has_part_of(out / MODEL_STATE, np.asarray(sum(rows) / len(rows))):
                names.append(MODEL_STATE)
    return names


def _has_part_of(file: Path, params: NDArray[np.float64]) -> bool:
    """Return whether an array of an archive consists of these parameters, in its precision or that of float32."""
    with file.open("rb") as stream, np.load(stream, allow_pickle=False) as archive, np.errstate(over="ignore"):
        for array in map(np.asarray, archive.values()):
            if array.dtype.kind == "f" and array.any():
                dtype = min(array.dtype, np.dtype(np.float32), key=lambda one: one.itemsize)
                if np.isin(array.astype(dtype), params.astype(dtype)).all():
                    return True
    return False


RUN = DirectoryKind(
    name="run directory",
    option="--out",
    marker="run.json",
    pattern="|".join(("run.json", *_ALWAYS, *_OPTIONAL)).replace(".", r"\.") + f"|{START}/(?:{OWN_FILES})",
    listed=_listed,
    folders=(START,),
)
