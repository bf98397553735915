"""A whole job on the workload ``dense``, with one of two ranks stopped nine tenths of the time from launch to exit."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benchmarks.measuring import Row, Setup
from benchmarks.workload_data import FOLDER, load

RUNNING_S, STOPPED_S = 0.01, 0.09


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the seconds without a slow rank, with one, and with one for which the other must wait."""
    load("dense")
    for case, copies, slowed in (("undisturbed", 2, False), ("slowed", 2, True), ("slowed, no copies", 1, True)):
        with tempfile.TemporaryDirectory() as folder:
            whole_s = _run(setup, Path(folder), copies, slowed)
            rounds_s = json.loads(Path(folder, "run", "run.json").read_text())["result"]["wall_s"]
        yield {"case": case, "launch to exit": f"{whole_s:.1f} s", "rounds": f"{rounds_s:.1f} s"}


def _run(setup: Setup, folder: Path, copies: int, slowed: bool) -> float:
    source, target = (json.dumps(str(FOLDER / f"dense.{part}.npy")) for part in "Xy")
    experiment, pid_file = folder / "experiment.toml", folder / "pid"
    experiment.write_text(
        f'data = {{source = {source}, target = {target}}}\nmodel.kind = "logistic"\nplacement.replication = {copies}\n'
    )
    rank = [sys.executable, "-m", "goco_mpi", "run", str(experiment), "--out", str(folder / "run")]
    second = ["sh", "-c", 'echo $$ > "$0.new" && mv "$0.new" "$0" && exec "$@"', str(pid_file), *rank]
    began = time.perf_counter()
    with ThreadPoolExecutor(1) as pool:
        job = pool.submit(setup.output, [*setup.mpiexec, "-n", "1", *rank, ":", "-n", "1", *second])
        with contextlib.suppress(ProcessLookupError):
            while slowed and not job.done():
                time.sleep(RUNNING_S)
                if pid_file.exists():
                    _pause(int(pid_file.read_text()))
        job.result()
    return time.perf_counter() - began


def _pause(pid: int) -> None:
    os.kill(pid, signal.SIGSTOP)
    try:
        time.sleep(STOPPED_S)
    finally:
        os.kill(pid, signal.SIGCONT)
