"""The files that ``data.source`` names: one file, those below a directory, or those that match a pattern."""

import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote

from goco_mpi.config.data_source import matches
from goco_mpi.data.input_file import as_input_error

COMPRESSED = (".gz", ".bz2", ".xz", ".zst", ".zstd")
PACKING = 8
"""Assumed ratio of text to its compressed size."""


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
