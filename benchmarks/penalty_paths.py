"""Seconds of a path of 20 penalties on ``flights``: beside one fit, and with 5 folds beside other tools."""

from __future__ import annotations

import contextlib
import json
import math
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import numpy as np

from benchmarks import peers
from benchmarks.measuring import ROOT, Row, Setup
from benchmarks.workload_data import FOLDER, load

PEERS = {
    0.0: [("glum", "lbfgs"), ("scikit-learn", "newton-cg"), ("scikit-learn", "liblinear")],
    1.0: [("glum", "irls-cd"), ("scikit-learn", "liblinear")],
}
TOLERANCE, LOOSE_TOLERANCE, PEER_TOLERANCES = 1e-4, 1e-2, (1e-4, 1e-5, 1e-6, 1e-7)
GAP = 1e-5
"""The aim for the worst of all fits, relative to the fall of its loss from the parameters 0."""
LIMIT, START_S = 5.5, 5.0
"""A peer is ended after this multiple of goco's time, and a time for its start."""


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the rows of L2, and then those of L1."""
    folder = setup.peers_dir or FOLDER.with_name("path_peers")
    python = str(peers.environment(folder, ("scikit-learn", "glum"), ()))
    load("flights")
    for ratio, others in PEERS.items():
        penalty = "L1" if ratio else "L2"
        cold, path, own = (_run(sys.executable, "goco", "lbfgs", (ratio, TOLERANCE, n)) for n in (0, 1, 5))
        yield _row(penalty, "goco, one cold fit of the weakest", cold["seconds"], cold["seconds"])
        yield _row(penalty, "goco, one path and its last fit", path["seconds"], cold["seconds"])
        exact = own if ratio else _run(sys.executable, "goco", "lbfgs", (ratio, 1e-6, 5))  # L1 stops at 3e-5 anyway
        lowest = np.minimum(own["losses"], exact["losses"])
        loose = _run(sys.executable, "goco", "lbfgs", (ratio, LOOSE_TOLERANCE, 5))
        for tolerance, found in ((TOLERANCE, own), (LOOSE_TOLERANCE, loose)):
            yield _row(penalty, f"goco, 5 folds, {tolerance:g}", found["seconds"], own["seconds"], _gap(found, lowest))
        for tool, solver in others:
            for tolerance in PEER_TOLERANCES:
                limit_s, name = LIMIT * own["seconds"], f"{tool}, {solver}, {tolerance:g}"
                if not (found := _run(python, tool, solver, (ratio, tolerance, 5), limit_s + START_S)):
                    yield _row(penalty, name, limit_s, own["seconds"], sign="> ")
                    break
                yield _row(penalty, name, found["seconds"], own["seconds"], _gap(found, lowest))
                if _gap(found, lowest) <= GAP or found["seconds"] > limit_s:
                    break


def _run(
    python: str, tool: str, solver: str, numbers: tuple[float, float, int], limit_s: float | None = None
) -> dict[str, Any]:
    """Return what the program prints; nothing if it is ended at its limit."""
    command = [python, "-m", "benchmarks.peer_programs.logistic_path", tool, solver, *map(str, numbers)]
    variables = {key: value for key, value in os.environ.items() if not key.endswith("_NUM_THREADS")}
    variables["PYTHONWARNINGS"] = "ignore"
    with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=ROOT, env=variables, process_group=0) as process:
        try:
            return dict(json.loads(process.communicate(timeout=limit_s)[0]))
        except subprocess.TimeoutExpired:
            return {}
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # with the workers of joblib


def _gap(found: dict[str, Any], lowest: Any) -> float:
    return float(np.max((np.array(found["losses"]) - lowest) / (math.log(2.0) - lowest)))


def _row(penalty: str, case: str, seconds: float, base_s: float, gap: float | None = None, sign: str = "") -> Row:
    times = {"seconds": f"{sign}{seconds:.1f}", "ratio": f"{sign}{seconds / base_s:.1f}"}
    return {"penalty": penalty, "case": case, **times, "worst gap": "" if gap is None else f"{gap:.0e}"}
