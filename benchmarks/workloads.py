"""Seconds of a logistic regression to a relative gap of the loss, beside other tools on the same two cores."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence

from benchmarks import peers, slowed_job
from benchmarks.measuring import ROOT, Row, Setup
from benchmarks.peer_programs.logistic_fit import GAPS, N_CORES
from benchmarks.workload_data import FOLDER, load

PACKAGES = ("scikit-learn", "scikit-learn-intelex", "glum", "skglm", "snapml", "pyspark", "dask-ml", "pyarrow")
LOWEST = {
    "dense": 0.27480359321,
    "flights": 0.44249913729,
    "text": 0.05073540604,
    "clicks": 0.32747121,
    "images": 0.34989280574,
}
"""The optimum of each workload."""
GENERAL = [("scikit-learn", "newton-cg"), ("scikit-learn", "lbfgs"), ("Intel", "lbfgs")]
SPARSE = [("Snap ML", "dual"), ("Snap ML", "primal"), ("scikit-learn", "liblinear"), *GENERAL, ("glum", "lbfgs")]
PEERS = {
    "dense": [("scikit-learn", "newton-cholesky"), *GENERAL, ("glum", "irls-ls"), ("Snap ML", "dual")],
    "flights": SPARSE,
    "text": SPARSE,
    "clicks": SPARSE,
    "images": GENERAL,  # glum and Snap ML have no softmax
}
DISTRIBUTED = [("Spark ML", "lbfgs"), ("dask-ml", "lbfgs")]
AIMS = {"dense": 8.0, "flights": 2.0, "text": 1.0, "clicks": 2.0, "images": 2.0}
DISTRIBUTED_AIM = 10.0
MIN_LIMIT_S, MARGIN = 10.0, 1.25
"""A peer's fit is ended after this multiple of the time at which the aim is met."""

Fits = list[dict[str, float]]


def measure(setup: Setup) -> Iterator[Row]:
    """Yield a row for each workload and tool, and then those of a job with a slow rank."""
    python = str(peers.environment(setup.peers_dir or FOLDER.with_name("linear_peers"), PACKAGES, ()))
    for name in LOWEST:
        yield from compared(name, [sys.executable], python, PEERS[name], AIMS[name])
    for name in ("dense", "clicks"):
        yield from compared(name, [*setup.mpiexec, "-n", "2", sys.executable], python, DISTRIBUTED, DISTRIBUTED_AIM)
    yield from slowed_job.measure(setup)


def compared(name: str, own: list[str], python: str, others: Sequence[tuple[str, str]], aim: float) -> Iterator[Row]:
    """Yield the row of goco, which the command ``own`` starts, and those of other tools with their solvers."""
    load(name)
    fits, ending = _fits(own, name, "goco", "", 600.0)
    own_s = fits[-1]["seconds"]
    yield _row(name, "goco" if len(own) == 1 else "goco, two ranks", fits, ending, own_s)
    for tool, solver in others:
        limit_s = max(MIN_LIMIT_S, MARGIN * aim * own_s)
        yield _row(name, f"{tool}, {solver}", *_fits([python], name, tool, solver, limit_s), own_s)


def _fits(python: list[str], name: str, tool: str, solver: str, limit_s: float) -> tuple[Fits, str]:
    """Return the fits of a tool, and the cell for a gap that it has not reached."""
    command = [
        *python,
        "-m",
        "benchmarks.peer_programs.logistic_fit",
        name,
        tool,
        solver,
        str(LOWEST[name]),
        str(limit_s),
    ]
    cores = ",".join(map(str, sorted(os.sched_getaffinity(0))[:N_CORES]))
    variables = {key: value for key, value in os.environ.items() if not key.endswith("_NUM_THREADS")}
    with tempfile.TemporaryFile("w+") as out:
        process = subprocess.Popen(
            ["taskset", "-c", cores, *command], stdout=out, cwd=ROOT, env=variables, process_group=0
        )
        try:
            code = process.wait()
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGTERM)  # workers of Spark and Dask
        out.seek(0)
        fits = [json.loads(line) for line in out if line.startswith("{")]
    return fits, {0: "never", -signal.SIGALRM: f"> {limit_s:.1f}"}.get(code, "error")


def _row(name: str, tool: str, fits: Fits, ending: str, own_s: float) -> Row:
    row = {"workload": name, "tool": tool}
    for gap in GAPS:
        seconds = min((fit["seconds"] for fit in fits if fit["gap"] <= gap), default=None)
        row[f"s to {gap:.0e}"] = ending if seconds is None else f"{seconds:.2f}"
    row["/ goco"] = "" if seconds is None else f"{seconds / own_s:.1f}"
    row["last fit"] = "gap {gap:.0e} in {seconds:.2f} s, {MiB:.0f} MiB".format(**fits[-1]) if fits else ""
    if fits and fits[-1]["sums"]:
        row["last fit"] += f", {fits[-1]['sums']} sums"
    return row
