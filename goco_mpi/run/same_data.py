"""Identify the data of a run, and refuse to continue it with other rows."""

import time
import zlib
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from goco_mpi.config.data_keys import DataConfig
from goco_mpi.config.data_source import NO_PATHS
from goco_mpi.config.layout import Layout
from goco_mpi.config.store_manifest import MANIFEST
from goco_mpi.data.load import HeldRows
from goco_mpi.data.readers.formats import STORE, find_files
from goco_mpi.data.split import parts_of_test
from goco_mpi.errors import InputError
from goco_mpi.linear import checksums
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.objectives.categorical import CategoricalRows
from goco_mpi.record.data_identity import DataIdentity
from goco_mpi.run.checkpoint.resume import ResumePoint, notify

COARSEST_TIME_S = 2.0
"""A file that has changed within this time may change again without getting another time."""


def stamp_of_files(config: DataConfig) -> str | None:
    """Return a text that changes when a file of the data is written, added or replaced; None if there is no such text.

    Raises
    ------
    InputError
        If the files are missing.
    """
    if config.source in NO_PATHS:
        return None
    kind, files = find_files(config)
    if kind == "hdf5":  # its datasets may be in other files
        return None
    paths = [Path(config.source, MANIFEST)] if kind == STORE else [Path(file.path) for file in files]
    try:
        found = [path.stat() for path in [*paths, *([Path(config.target)] if kind == "npy" and config.target else [])]]
    except OSError, ValueError:
        return None
    if time.time() - max(one.st_ctime for one in found) < COARSEST_TIME_S:
        return None
    return _digest(
        (
            config.source,
            config.target,
            *filter(None, [config.encoding]),  # it may change with --resume
            paths,
            [(one.st_ino, one.st_size, one.st_mtime_ns, one.st_ctime_ns) for one in found],
        )
    )


def checked(point: ResumePoint, layout: Layout, held: HeldRows) -> DataIdentity:
    """Return the identity of the data that the ranks have loaded. Collective over their readers.

    Raises
    ------
    InputError
        On every rank, if the run began with other rows.
    """
    source, before = layout.config.data.source, point.data
    if before is not None and before.files is not None and before.files == point.stamp:
        return before
    expands_tables = before is not None and before.expands_tables
    now = _identity(held, (before and before.n_ranks) or layout.n_workers, point.stamp, expands_tables)
    if before is None or before.checksum == now.checksum:
        return now
    if (before.n_rows, before.n_params) != (now.n_rows, now.n_params) or not _has_other_means(before, held):
        raise held.readers.agreed(
            InputError(
                f"data.source {source!r} must have the same data as when the run began: {_difference(before, now)}. "
                "Restore the data of that run, or start a new one: in another --out, where --warm-start can take over "
                "the parameters, or in the same one with --force instead of --resume."
            )
        )
    if held.readers.root:
        notify(
            f"the checksum of {source!r} cannot be repeated, as the goco that began the run rounded the means for "
            "missing values differently. Only the numbers of rows and parameters were compared, so make sure that no "
            "value has changed"
        )
    return now


def _has_other_means(before: DataIdentity, held: HeldRows) -> bool:
    """Return whether the gaps of a table had means with other last bits when the run began. Collective."""
    assert held.source is not None
    return any(held.readers.gather(held.source.resized_format in before.other_blocks))


def _difference(before: DataIdentity, now: DataIdentity) -> str:
    if before.n_params != now.n_params:
        return f"{before.n_rows} rows for {before.n_params} parameters. Got {now.n_params}"
    got = now.n_rows if now.n_rows != before.n_rows else "as many, with other values, order or names"
    return f"{before.n_rows} rows. Got {got}"


def _identity(held: HeldRows, n_parts: int, stamp: str | None, expands_tables: bool) -> DataIdentity:
    """Return the same identity, whichever ranks have read which rows."""
    assert held.source is not None and held.objective is not None
    ranks, source, prepared = held.readers, held.source, held.preparation
    n_rows, known = ranks.broadcast((source.n_samples, source.checksum) if ranks.root else (0, None))
    own: dict[tuple[str, int], int] = {}
    if known is None:
        rows = {("test", k): part for k, part in _test_parts(held, n_rows - sum(held.sizes), n_parts).items()}
        rows |= {("shard", shard): held.piece(shard) for shard in held.summed}
        own = {name: checksums.of_rows(one, expands_tables) for name, one in rows.items()}
    if ranks.root:
        names = [None if array is None else array.tolist() for array in (prepared.labels, prepared.feature_names)]
        scaling = [array for array in (prepared.shift, prepared.scale) if array is not None]
        own["names", 0] = checksums.of_arrays(scaling, (names, (source.categories, known)))
    of_all = sorted(item for one in ranks.gather(own) for item in one.items())
    return DataIdentity(_digest(of_all), n_rows, held.objective.n_params, stamp, n_parts, expands_tables)


def _test_parts(held: HeldRows, n_test: int, n_parts: int) -> dict[int, WeightedRows]:
    """Return some of the equal parts of the test rows, so that one rank has each of them. Collective.

    Rows are only sent if the run began on another number of ranks.
    """
    assert held.test is not None
    ranks, n_own = held.readers, held.test.n_rows
    n_workers = ranks.size + len(ranks.late)
    parts = parts_of_test(n_test, n_workers, ranks.rank, ranks.size)
    first = min(part.start for part in parts.values())
    if n_parts != n_workers:  # the parts that touch this rank's rows, so that an empty one has a rank too
        of_all = parts_of_test(n_test, n_parts, 0, 1).items() if n_own or ranks.root else ()
        parts = {k: part for k, part in of_all if first <= part.stop and part.start <= first + n_own}
    own = {
        k: held.test.part(slice(max(part.start - first, 0), min(part.stop - first, n_own))) for k, part in parts.items()
    }
    if n_parts == n_workers:
        return own
    sent: dict[int, dict[int, WeightedRows]] = {}
    for k, rows in own.items():
        sent.setdefault(k * ranks.size // n_parts, {})[k] = rows
    received = [one for _, one in sorted(ranks.exchange(sent).items())]
    return {k: _joined([one[k] for one in received if k in one]) for k in set[int]().union(*received)}


def _joined(parts: list[Any]) -> Any:
    """Return successive rows, or successive parts of one of their attributes, as one object."""
    first = parts[0]

    def of(name: str) -> Any:
        return _joined([getattr(part, name) for part in parts])

    if first is None or len(parts) == 1:
        return first
    if isinstance(first, WeightedRows):
        return replace(first, **{name: of(name) for name in ("features", "targets", "weights", "offsets", "fold_keys")})
    if isinstance(first, CategoricalRows):
        return CategoricalRows(first.layout, of("numbers"), np.concatenate([part.positions[:] for part in parts]))
    if isinstance(first, np.ndarray):
        return np.concatenate(parts)
    import scipy.sparse as sp

    return sp.vstack(parts, format="csr")


def _digest(value: object) -> str:
    text = repr(value).encode(errors="backslashreplace")
    return f"{zlib.crc32(text):08x}{zlib.adler32(text):08x}"
