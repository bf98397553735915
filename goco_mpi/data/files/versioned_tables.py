"""Delta, Iceberg and Hudi tables, whose directories keep the files of earlier versions."""

import re
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import unquote

from msgspec import json

from goco_mpi.data.files.listing import DataFile
from goco_mpi.errors import InputError

_ICEBERG_NAME = re.compile(r"(v\d+|\d{5,}-[-0-9a-f]{36})(\.gz)?\.metadata\.json(\.gz)?")


def check_current(source: str, files: Sequence[DataFile]) -> None:
    """Raise an `InputError` if some Parquet files belong to such a table, unless its log shows that all are current."""
    paths = {Path(file.path).absolute() for file in files}
    for root in sorted({above for path in paths for above in path.parents}):
        if (kind := _kind(root)) is None:
            continue
        own = {path for path in paths if path.is_relative_to(root)}
        if kind != "Delta" or not own <= _current_files(root):
            raise InputError(
                f"data.source {source!r} has files of the {kind} table {str(root)!r}, which may hold deleted rows "
                "and earlier versions of rows. Export the table to plain Parquet files. To read all files as they "
                "are, set data.all_versions = true."
            )


def _kind(root: Path) -> str | None:
    """Return the kind of the table that has this directory, if any."""
    if any(root.glob("_delta_log")):
        return "Delta"
    if any(map(_is_of_iceberg, root.glob("metadata/*.metadata.json*"))):
        return "Iceberg"
    return "Hudi" if any(root.glob(".hoodie")) else None


def _is_of_iceberg(path: Path) -> bool:
    if _ICEBERG_NAME.fullmatch(path.name):
        return True
    try:
        with path.open("rb") as file:
            return b'"format-version"' in file.read(1 << 16)
    except OSError:
        return False


def _current_files(root: Path) -> set[Path]:
    """Return the files of which the commits of a Delta table show that all their rows are current."""
    found = set[Path]()
    try:
        for commit in sorted(root.glob(f"_delta_log/{'[0-9]' * 20}.json")):
            actions = [json.decode(line) for line in commit.read_bytes().splitlines() if line.strip()]
            found -= {root / unquote(one["remove"]["path"]) for one in actions if "remove" in one}
            added = (one["add"] for one in actions if "add" in one)
            found |= {root / unquote(one["path"]) for one in added if not one.get("deletionVector")}
    except OSError, ValueError, LookupError, TypeError, AttributeError:
        return set()
    return found
