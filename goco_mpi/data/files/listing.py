"""The files that ``data.source`` names: one file, those below a directory, or those that match a pattern."""

import os
import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote

from msgspec import json

from goco_mpi.config.data_source import matches
from goco_mpi.data.input_file import as_input_error
from goco_mpi.errors import InputError

COMPRESSED = (".gz", ".bz2", ".xz", ".zst", ".zstd")
PACKING = 8
"""Assumed ratio of text to its compressed size."""

_ICEBERG_NAME = re.compile(r"(v\d+|\d{5,}-[-0-9a-f]{36})(\.gz)?\.metadata\.json(\.gz)?")


class DataFile(NamedTuple):
    """A file of a source."""

    path: str
    size: int
    constants: tuple[tuple[str, str], ...] = ()
    """Columns and their values from the names of directories, such as ``year=2024``."""


def suffix_of(path: str) -> str:
    """Return the suffix that names the format of a file.

    Examples
    --------
    >>> suffix_of("a.CSV.gz"), suffix_of("part-0.snappy.parquet"), suffix_of("day_0.gz")
    ('.csv', '.parquet', '')
    """
    name = Path(path.lower())
    return (name.with_suffix("") if name.suffix in COMPRESSED else name).suffix


def unpacked_bytes(files: Iterable[DataFile]) -> int:
    """Return about the size of files without their compression."""
    return sum(file.size * (PACKING if file.path.lower().endswith(COMPRESSED) else 1) for file in files)


def list_files(source: str) -> list[DataFile]:
    """Return the files in the order of their writer: ``part.2`` comes before ``part.10``.

    Names that begin with ``_`` or ``.`` are left out, as are empty files beside others.
    """
    with as_input_error(f"data.source {source!r} cannot be read"):
        if os.path.isfile(source):  # noqa: PTH113 - Path raises an error if the name is too long
            return [DataFile(source, Path(source).stat().st_size)]
        if os.path.isdir(source):  # noqa: PTH112
            base, paths = Path(source), _below(source)
        else:
            base = Path(re.split(r"[*?[]", source)[0] + "x").parent
            paths = [path for one in matches(source) for path in (_below(one) if Path(one).is_dir() else [one])]
        files = []
        for path in sorted(set(paths), key=_natural):
            inner = Path(os.path.relpath(path, base))
            if not any(name.startswith(("_", ".")) for name in inner.parts) and (size := Path(path).stat().st_size):
                files.append(DataFile(path, size, _constants(inner)))
        return files


def _below(directory: str) -> list[str]:
    import pyarrow as pa
    import pyarrow.dataset

    whole = Path(directory).absolute()
    found = pyarrow.dataset.dataset(whole, schema=pa.schema([])).files  # with a schema, no file is opened
    return [str(Path(directory) / os.path.relpath(path, whole)) for path in found]


def _constants(path: Path) -> tuple[tuple[str, str], ...]:
    pairs = (name.split("=", 1) for name in path.parent.parts if "=" in name)
    return tuple((unquote(key), unquote(value.replace("__HIVE_DEFAULT_PARTITION__", ""))) for key, value in pairs)


def _natural(path: str) -> tuple[list[str | int], str]:
    return [int(part) if place % 2 else part for place, part in enumerate(re.split(r"([0-9]+)", path))], path


# --- Delta, Iceberg and Hudi tables, whose directories keep the files of earlier versions ---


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
