"""Seconds of a logistic regression to a relative gap of the loss, beside other tools on the same two cores."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from benchmarks import peers
from benchmarks.measuring import ROOT, Row, Setup, figure
from benchmarks.peer_programs.logistic_fit import GAPS, N_CORES
from benchmarks.workload_data import FOLDER, load
from goco_mpi.estimators.linear_model import TOLERANCE

PACKAGES = ("scikit-learn", "scikit-learn-intelex", "glum", "snapml", "pyspark", "dask-ml", "pyarrow")
LOWEST = {
    "dense": 0.27480359321,
    "flights": 0.44249913729,
    "text": 0.05073540604,
    "clicks": 0.32747121,
    "images": 0.34989280574,
}
"""The optimum of each workload."""
GENERAL = [("scikit-learn", "newton-cg"), ("scikit-learn", "lbfgs"), ("Intel", "lbfgs")]
SPARSE = [("Snap ML", "dual"), ("scikit-learn", "liblinear"), *GENERAL, ("Snap ML", "primal")]
PEERS = {
    "dense": [("glum", "irls-ls"), ("scikit-learn", "newton-cholesky"), *GENERAL, ("Snap ML", "dual")],
    "flights": [("glum", "lbfgs"), *SPARSE],
    "text": [*SPARSE, ("glum", "lbfgs")],
    "clicks": [*SPARSE, ("glum", "lbfgs")],
    "images": GENERAL,  # glum and Snap ML have no softmax
}
"""The fastest peer comes first. With ``--all-peers``, its time limits that of the others."""
DISTRIBUTED = [("Spark ML", "lbfgs"), ("dask-ml", "lbfgs")]
AIMS = {"dense": 8.0, "flights": 2.0, "text": 1.0, "clicks": 2.0, "images": 2.0}
MIN_LIMIT_S, MAX_LIMIT_S, MARGIN = 10.0, 240.0, 1.25
"""A peer's fit is ended after ``MARGIN`` times the time of the fastest peer before it, within these limits."""

Fits = list[dict[str, float]]


class Tool(NamedTuple):
    """A tool with its solver, and the command that starts its Python."""

    name: str
    solver: str
    python: Sequence[str]


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the rows of each workload in one process, and with all peers single fits of the distributed tools."""
    python = [str(peers.environment(setup.peers_dir or FOLDER.with_name("linear_peers"), PACKAGES))]
    alone, on_two = Tool("goco", "", [sys.executable]), Tool("goco", "", [*setup.mpiexec, "-n", "2", sys.executable])
    for name in LOWEST:
        others = [Tool(*peer, python) for peer in PEERS[name][: None if setup.all_peers else 1]]
        yield from compared(name, alone, others, AIMS[name], setup.repeats)
    for name in ("dense", "clicks") if setup.all_peers else ():
        for tool in (on_two, *(Tool(*peer, python) for peer in DISTRIBUTED)):
            yield _searched(name, tool, *_fits(tool, name, MAX_LIMIT_S))


def compared(name: str, own: Tool, others: Sequence[Tool], aim: float, repeats: int) -> Iterator[Row]:
    """Yield a row for each tool's search of its tolerances.

    Then time goco, the fastest peer, and goco with its default tolerance in turns.
    """
    load(name)
    found, limit_s = list[tuple[Tool, Fits]](), MAX_LIMIT_S
    for tool in (own, *others):
        fits, ending = _fits(tool, name, limit_s)
        yield _searched(name, tool, fits, ending)
        if len(shortest := _shortest(fits)) == len(GAPS):
            found.append((tool, shortest))
            if tool is not own:
                limit_s = min(limit_s, max(MIN_LIMIT_S, MARGIN * shortest[-1]["seconds"]))
    timed = found[:1] + sorted(found[1:], key=lambda peer: peer[1][-1]["seconds"])[:1]
    turns, defaults = list[list[Fits]](), Fits()
    for _ in range(repeats):
        turns.append(
            [_fits(tool, name, 2 * MAX_LIMIT_S, [fit["tolerance"] for fit in fits])[0] for tool, fits in timed]
        )
        defaults += _fits(own, name, 2 * MAX_LIMIT_S, [TOLERANCE])[0]
    for index, gap in enumerate(GAPS):
        seconds = [[turn[place][index]["seconds"] for turn in turns] for place in range(len(timed))]
        for (tool, fits), samples in zip(timed, seconds, strict=True):
            case = f"{name}, to {gap:.0e}: {tool.name} {tool.solver}, tol={fits[index]['tolerance']:.0e}"
            yield figure(case, samples, "s")
        if len(timed) == 2:
            ratios = [theirs / ours for ours, theirs in zip(*seconds, strict=True)]
            yield figure(f"{name}, to {gap:.0e}: peer / goco", ratios, at_least=aim if gap == GAPS[-1] else None)
    default_s = [fit["seconds"] for fit in defaults]
    yield figure(f"{name}: goco with its default tol", default_s, "s")
    if len(timed) == 2:
        ratios = [theirs / ours for ours, theirs in zip(default_s, seconds[1], strict=True)]
        yield figure(f"{name}: peer to {GAPS[-1]:.0e} / goco with its default tol", ratios)


def _shortest(fits: Fits) -> Fits:
    """Return the shortest fit to each gap that was reached."""
    reaching = ([fit for fit in fits if fit["gap"] <= gap] for gap in GAPS)
    return [min(some, key=lambda fit: fit["seconds"]) for some in reaching if some]


def _fits(tool: Tool, name: str, limit_s: float, tolerances: Sequence[float] = ()) -> tuple[Fits, str]:
    """Return the fits of a tool, and the cell for a gap that it has not reached."""
    numbers = map(str, (LOWEST[name], limit_s, *tolerances))
    command = [*tool.python, "-m", "benchmarks.peer_programs.logistic_fit", name, tool.name, tool.solver, *numbers]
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


def _searched(name: str, tool: Tool, fits: Fits, ending: str) -> Row:
    cells = [f"{fit['seconds']:.2f}" for fit in _shortest(fits)] + [ending] * len(GAPS)
    last = "gap {gap:.0e} in {seconds:.2f} s at tol={tolerance:.0e}, {MiB:.0f} MiB".format(**fits[-1]) if fits else ""
    if fits and fits[-1]["sums"]:
        last += f", {fits[-1]['sums']} sums"
    times = {f"s to {gap:.0e}": cell for gap, cell in zip(GAPS, cells, strict=False)}
    return {"workload": name, "tool": f"{tool.name} {tool.solver}", **times, "last fit": last}
