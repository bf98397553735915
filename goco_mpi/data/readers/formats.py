"""The format of ``data.source``, and its files."""

import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from goco_mpi.config.data_keys import TABLE_KEYS, UNCHECKED, WITHOUT_LOOK, DataConfig
from goco_mpi.config.data_source import BUILT_IN, NO_PATHS, NO_TARGET, check_not_hidden, check_source, split_source
from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.config.store_manifest import MANIFEST, is_store
from goco_mpi.data.files.decoding import check_unpacked
from goco_mpi.data.files.listing import DataFile, check_current, list_files, suffix_of
from goco_mpi.data.files.text_files import TextFiles
from goco_mpi.errors import InputError
from goco_mpi.record.atomic_files import COMPANIONS

if TYPE_CHECKING:
    from goco_mpi.data.tables.encoding import Encoding
    from goco_mpi.data.tables.table_files import TableFiles

STORE = "store"

SUFFIXES = {
    ".svm": "svmlight",
    ".libsvm": "svmlight",
    ".svmlight": "svmlight",
    ".npz": "npz",
    ".npy": "npy",
    ".h5": "hdf5",
    ".hdf5": "hdf5",
    ".parquet": "parquet",
    ".parq": "parquet",
    ".pq": "parquet",
    ".csv": "csv",
    ".tsv": "csv",
}

MAGIC = {b"\x89HDF": "hdf5", b"\x93NUMPY": "npy", b"PAR1": "parquet"}
"""The first bytes of files in a format."""
_ZIP_OF_ARRAYS = rb"PK\x03\x04.{26}[^\0]+\.npy"
"""The beginning of a zip archive, up to the name of its first member."""
WITH_TARGET = ("npy", "hdf5", "parquet", "csv")
"""Formats for which ``data.target`` names the targets."""
TABLES = ("parquet", "csv")
PARSED = (*TABLES, "svmlight")
"""Formats of which a source may have many files."""
BLANK_BYTES = 1024
"""A compressed file without text is no larger."""
_UNKNOWN = "has no known suffix, and its content is in none of the formats svmlight, npz, npy, hdf5, parquet and csv"


def find_files(config: DataConfig) -> tuple[str, list[DataFile]]:
    """Return the format of a source, `STORE` or the name of a built-in one; and its files.

    Raises
    ------
    InputError
        If there is no such file, its format is unknown, or a key does not apply to it.
    """
    check_source(source := config.source)
    kind, files = (source, []) if source in NO_PATHS else (STORE, []) if is_store(source) else _listed(config)
    if ReaderOption.UNCHECKED_NAMES not in config.reader_options:
        check_not_hidden(source, Path())
        if kind == "parquet" and files[0].path != source and not config.all_versions:
            check_current(source, files)
    for key in (*TABLE_KEYS, *["target"] * (bool(files) and config.target != NO_TARGET)):
        formats = {"target": WITH_TARGET, "encoding": PARSED}.get(key, TABLES)
        if kind == STORE and key in ("groups", "time"):  # the store has fixed them
            continue
        if key == "max_categories" or (key in WITHOUT_LOOK and not getattr(config, key)):  # a record has them all
            continue
        if key == "quotes" and config.quotes == UNCHECKED:  # it only leaves out a check
            continue
        if kind not in formats and getattr(config, key) != getattr(DataConfig(), key):
            raise InputError(
                f"data.{key} is only for the formats {', '.join(formats)}. Got {getattr(config, key)!r} with "
                f"{source!r}, whose format is {kind}. Leave it out."
            )
    return kind, files


def _listed(config: DataConfig) -> tuple[str, list[DataFile]]:
    path, name = split_source(source := config.source)
    files = list_files(path)
    if os.path.isdir(path):  # noqa: PTH112 - Path raises an error if the name is too long
        files = _data_files(source, files)
    if not files:
        raise InputError(
            f"data.source must be one of {', '.join(BUILT_IN)}, or a file. "
            f"There is no file {source!r} seen from {Path.cwd()}."
        )
    while len(files) > 1 and files[0].size <= BLANK_BYTES and TextFiles(files[:1], config.encoding).is_blank(0):
        del files[0]  # the first file must show the format and the columns
    kind = SUFFIXES.get(suffix_of(files[0].path)) or _format_of_content(files[0], config.encoding)
    if name is not None and kind != "hdf5":
        raise InputError(f"data.source = 'FILE:NAME' is for HDF5 files. Got {source!r}, whose format is {kind}.")
    if kind not in PARSED and files[0].path != path:
        raise InputError(f"data.source must name one file if its format is {kind}. Got {source!r}.")
    return kind, files


def _data_files(source: str, files: list[DataFile]) -> list[DataFile]:
    """Return the files of a directory that hold its rows: those of one format, or else numbered parts."""
    # Runs may write their records into the directory of their data.
    runs = {Path(file.path).parent for file in files if Path(file.path).name == "run.json"} - {Path(source)}
    files = [
        file
        for file in files
        if not any(above in runs or above.suffix in COMPANIONS for above in Path(file.path).parents)
    ]
    for kind in PARSED:
        if found := [file for file in files if SUFFIXES.get(suffix_of(file.path)) == kind]:
            return found
    plain = [file for file in files if re.fullmatch(r"|\.(txt|dat|data|c?\d+)", suffix_of(file.path))]
    if found := [file for file in plain if not Path(file.path).name.upper().startswith(("README", "LICEN"))]:
        return found
    raise InputError(
        f"data.source {source!r} is a directory without Parquet, CSV or svmlight files, and not a shard store (it has "
        f"no {MANIFEST}). Name a file, a pattern, or a directory made by goco shard."
    )


def _format_of_content(file: DataFile, encoding: str | None) -> str:
    """Return the format of a file with an unknown suffix, by its first lines."""
    start = TextFiles([file]).beginning(0, 1 << 16)
    if re.match(_ZIP_OF_ARRAYS, start, re.DOTALL):
        return "npz"
    check_unpacked(file.path, start)
    for magic, kind in MAGIC.items():
        if start.startswith(magic):
            return kind
    content = TextFiles([file], encoding)
    try:
        start = content.beginning(0, 1 << 16)[content.first_row(0) :]
    except InputError as error:
        raise InputError(f"{error} If it is no text, it {_UNKNOWN}.") from None
    lines = [words for line in start.splitlines() if (words := line.split(b"#")[0].split())]
    pairs = [word for words in lines[:20] for word in words[1:20]]
    if pairs and all(re.fullmatch(rb"(\d+|qid):[^,;:]*", word) for word in pairs[: max(1, len(pairs) - 1)]):
        return "svmlight"
    if b"\0" not in start and (re.search(rb"[,;|\t]", start) or len(lines) > 1):
        return "csv"
    raise InputError(f"data.source {file.path!r} {_UNKNOWN}.")


def open_table(kind: str, config: DataConfig, files: Sequence[DataFile], trained: Encoding | None = None) -> TableFiles:
    """Open the files of a table in the format csv or parquet; those of new rows with the encoding of the model."""
    if kind == "parquet":
        from goco_mpi.data.tables.parquet_files import ParquetFiles

        return ParquetFiles(config, files, trained)
    from goco_mpi.data.tables.csv_files import CsvFiles

    return CsvFiles(config, files, trained)
