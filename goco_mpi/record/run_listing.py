"""List the files that a run has written in its directory.

``run.json`` names them under ``files``. For a record without that key, they follow from its other keys. Two optional
files do not: they count as goco's if they fit the run, and were written at the same time as its record.
"""

from __future__ import annotations

import contextlib
import json
import zipfile
from pathlib import Path
from typing import Any

import numpy as np

from goco_mpi.config.own_model_keys import has_own_model
from goco_mpi.record.checkpoint_files import OWN_FILES
from goco_mpi.record.own_files import DirectoryKind

FIRST_PARAMS = "first_params.npy"
PREPARATION = "preparation.npz"
MODEL_STATE = "state.npz"
START = "start"
WRITE_S, WRITE_BYTES_PER_S = 2.0, 1e6
"""The longest time between the files of one record, and the lowest speed at which their bytes were written."""
_ALWAYS = ("history.csv", "ranks.csv", "params.npy")
_OPTIONAL = ("events.npz", "timeline.npz", PREPARATION, MODEL_STATE, FIRST_PARAMS)
_HISTORY_HEADER = b"round,wall_s,loss,suboptimality,"


def _listed(record: Path, out: Path) -> list[str] | None:
    try:
        run = json.loads(record.read_bytes())
    except (ValueError, RecursionError):
        return _of_damaged_record(out)
    match run:
        case {"schema_version": int(), "config": dict(), "environment": {"goco_mpi": _}, "result": dict()}:
            if isinstance(files := run.get("files"), list):
                return list(map(str, files))
            with contextlib.suppress(LookupError, TypeError, AttributeError):
                return _inferred(run, record, out)
            return _of_damaged_record(out)
    return None


def _inferred(run: dict[str, Any], record: Path, out: Path) -> list[str]:
    names, result = list(_ALWAYS), run["result"]
    if result.get("events_sha256"):
        names.append("events.npz")
        if run["config"]["record"].get("timeline"):
            names.append("timeline.npz")
    if result.get("resumed_from"):
        names += _in_start(out)
    if not has_own_model(run["config"]):
        names.append(PREPARATION)
    elif zipfile.is_zipfile(out / MODEL_STATE) and _is_as_old(MODEL_STATE, record, out):
        names.append(MODEL_STATE)
    if _is_vector(out / FIRST_PARAMS) and _is_as_old(FIRST_PARAMS, record, out):
        names.append(FIRST_PARAMS)
    return names


def _of_damaged_record(out: Path) -> list[str] | None:
    """Return the files that were written with the history, if that is one of goco."""
    history = out / _ALWAYS[0]
    with contextlib.suppress(OSError), history.open("rb") as file:
        if file.read(len(_HISTORY_HEADER)) == _HISTORY_HEADER:
            archives = [name for name in _OPTIONAL if zipfile.is_zipfile(out / name) or _is_vector(out / name)]
            return [*_ALWAYS, *_in_start(out), *(name for name in archives if _is_as_old(name, history, out))]
    return None


def _in_start(out: Path) -> list[str]:
    return [f"{START}/{path.name}" for path in (out / START).glob("*")]


def _is_vector(file: Path) -> bool:
    try:
        return bool(np.lib.format.open_memmap(file, "r").ndim == 1)
    except (OSError, ValueError):
        return False


def _is_as_old(name: str, reference: Path, out: Path) -> bool:
    n_bytes = sum((out / one).stat().st_size for one in (*_ALWAYS, *_OPTIONAL) if (out / one).is_file())
    return abs((out / name).stat().st_mtime - reference.stat().st_mtime) <= WRITE_S + n_bytes / WRITE_BYTES_PER_S


RUN = DirectoryKind(
    name="run directory",
    option="--out",
    marker="run.json",
    pattern="|".join(("run.json", *_ALWAYS, *_OPTIONAL)).replace(".", r"\.") + f"|{START}/(?:{OWN_FILES})",
    listed=_listed,
    folders=(START,),
)
