"""List the files that ``goco shard`` has written in a store."""

import contextlib
import json
import re
from pathlib import Path

import numpy as np

from goco_mpi.config.store_manifest import MANIFEST
from goco_mpi.data import store_format as names
from goco_mpi.record.own_files import DirectoryKind

_ALWAYS = (names.TARGETS, names.SCALING, names.CHUNKS)
_CSR = (names.DATA, names.INDICES, names.INDPTR)
_OPTIONAL = (names.ENCODING, names.WEIGHTS, names.OFFSETS, names.FOLD_KEYS)


def _listed(manifest: Path, out: Path) -> list[str] | None:
    try:
        content = json.loads(manifest.read_bytes())
    except ValueError, RecursionError:
        return _of_damaged_manifest(out)
    match content:
        case {"schema_version": int(), "files": {names.CHUNKS: _}}:
            return list(content["files"])
    return None


def _of_damaged_manifest(out: Path) -> list[str] | None:
    """Return the files that every store has, if the chunks show that the directory is one."""
    with contextlib.suppress(OSError, ValueError):
        if np.lib.format.open_memmap(out / names.CHUNKS, "r").dtype == names.CHUNK:
            return [*_ALWAYS, *(_CSR if (out / names.INDPTR).exists() else [names.FEATURES])]
    return None


STORE = DirectoryKind(
    name="shard store",
    option="OUT",
    marker=MANIFEST,
    pattern="|".join(map(re.escape, (MANIFEST, names.FEATURES, *_ALWAYS, *_CSR, *_OPTIONAL))),
    listed=_listed,
)
