"""The check of the data at the start of a run, against loading them.

Files in the system's cache are the worst case for this ratio. Times are then the processor time of all ranks.
The experiment has the default keys: a fifth of the rows are test rows, and the shards are drawn at random.
"""

from __future__ import annotations

import contextlib
import os
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np

from benchmarks import load
from benchmarks.measuring import Row, Setup, figure
from goco_mpi.config.compatibility import with_ranks
from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

N_ROWS, N_FEATURES = 500_000, 100


def measure(setup: Setup) -> Iterator[Row]:
    """Yield a row for each format."""
    for kind in ("csv", "parquet", "svmlight", "store", "npy"):
        with tempfile.TemporaryDirectory(prefix="goco-bench-") as directory:
            data = _write(kind, Path(directory))
            yield figure(f"{kind}: check / loading", setup.call(percents, data=data, repeats=setup.repeats), "%", 5.0)
            if kind == "npy":
                found = setup.call(percents, data=data, repeats=setup.repeats, from_disk=True)
                yield figure("npy from the disk, by the clock", found, "%", 5.0)


def _write(kind: str, directory: Path) -> dict[str, str]:
    if kind in load.WRITERS:
        source, targets = load.WRITERS[kind](directory, N_ROWS, N_FEATURES)
        return {"source": str(source)} | ({} if targets is None else {"target": str(targets)})
    import pyarrow as pa
    import pyarrow.csv
    import pyarrow.parquet

    columns = np.random.default_rng(0).standard_normal((N_FEATURES + 1, N_ROWS)).round(5)
    table, source = pa.table({f"x{k}": column for k, column in enumerate(columns)}), directory / f"rows.{kind}"
    if kind == "csv":
        pyarrow.csv.write_csv(table, source)
    else:
        pyarrow.parquet.write_table(table, source, row_group_size=N_ROWS // 10)
    return {"source": str(source), "target": "x0"}


def percents(session: Session, data: dict[str, str], repeats: int, from_disk: bool = False) -> list[float]:
    """Return the time of the check in percent of that of loading, after a warm-up. Collective."""
    from goco_mpi.mpi.run import loading, same_data
    from goco_mpi.mpi.run.checkpoint.resume import ResumePoint

    config = parse_config({"data": data, "model": {"kind": "least_squares"}})
    layout, found = lay_out(with_ranks(config, session.size), session.size), []
    clock = time.perf_counter if from_disk else time.process_time
    for _ in range(repeats + 1):
        if from_disk:
            session.from_root(lambda: _leave_cache(data["source"]))
        with contextlib.ExitStack() as stack:
            began_s = clock()
            rows = loading.load(session, layout, stack)[2].rows
            assert rows is not None
            loaded_s = clock()
            stamp = same_data.stamp_of_files(config.data) if session.root else None
            same_data.checked(ResumePoint(Path(), stamp=stamp), layout, rows)
            load_s, check_s = session.comm.allreduce(np.diff([began_s, loaded_s, clock()]))
            found.append(100.0 * check_s / load_s)
    return found[1:]


def _leave_cache(path: str) -> None:
    with Path(path).open("rb") as file:
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
