"""Delta, Iceberg and Hudi tables, whose directories keep the files of earlier versions."""

import json
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import unquote

from goco_mpi.data.files.listing import DataFile
from goco_mpi.errors import InputError

_SIGNS = {"Delta": "_delta_log", "Iceberg": "metadata/*.metadata.json*", "Hudi": ".hoodie"}


def check_current(source: str, files: Sequence[DataFile]) -> None:
    """Raise an `InputError` if some Parquet files belong to such a table, unless its log shows that all are current."""
    paths = {Path(file.path).absolute() for file in files}
    for root in sorted({above for path in paths for above in path.parents}):
        for kind, sign in _SIGNS.items():
            if not any(root.glob(sign)):
                continue
            own = {path for path in paths if path.is_relative_to(root)}
            if kind != "Delta" or not own <= _current_files(root):
                raise InputError(
                    f"data.source {source!r} has files of the {kind} table {str(root)!r}, which may hold deleted rows "
                    "and earlier versions of rows. Export the table to plain Parquet files. To read all files as they "
                    "are, set data.all_versions = true."
                )


def _current_files(root: Path) -> set[Path]:
    """Return the files of which the commits of a Delta table show that all their rows are current."""
    found = set[Path]()
    try:
        for commit in sorted(root.glob(f"_delta_log/{'[0-9]' * 20}.json")):
            actions = [json.loads(line) for line in commit.read_bytes().splitlines() if line.strip()]
            found -= {root / unquote(one["remove"]["path"]) for one in actions if "remove" in one}
            added = (one["add"] for one in actions if "add" in one)
            found |= {root / unquote(one["path"]) for one in added if not one.get("deletionVector")}
    except OSError, ValueError, LookupError, TypeError, AttributeError:
        return set()
    return found
