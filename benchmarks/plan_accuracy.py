"""The times that ``goco plan`` predicts with those of real runs, for the experiments in examples/plan.

Each experiment runs on 8 ranks. The best candidates of the plan from its record then run under MPI, each with its own
step size and three seeds. Gradients sleep (``inject.work_s``), so that ranks may share cores; they sleep as many times
as long as a shard has holders. The last experiment needs root, to emulate nodes with a slow network.
"""

import csv
import json
import math
import shlex
import statistics
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from benchmarks.measuring import ROOT, Row, Setup
from benchmarks.paper import GOCO
from goco_mpi.config.reading import flat

LATENCIES_S = {"compute_bound": 0.0, "dead_rank": 0.0, "communication_bound": 0.02}
"""The latency of the emulated network for each experiment; 0 for this machine's own."""
REMAINING_ERROR = 0.01
N_FASTEST = 4
WITH_NODES = ROOT / "tests" / "cluster" / "with_nodes.py"
LONGER, UNPACED = 1.5, 5.0
"""A real run may take so many times the rounds that were predicted; where nobody waits rounds are no measure."""
SEEDS = [0, 1, 2]


def toml(value: Any) -> str:
    """Write a value that JSON gave."""
    return value if value == "inf" else json.dumps(value)


def chosen(plan: dict[str, Any], most: int) -> list[dict[str, Any]]:
    """Return allreduce, the fastest candidates, and the fastest of each number of holders, of those that get there."""
    reached = sorted((c for c in plan["candidates"] if c["seconds"]), key=lambda c: c["seconds"])
    kept = [c for c in reached if c["choice"] == "allreduce"] + reached[:most]
    for holders in (1, 2, 3):
        kept += [c for c in reached if replication(c) == holders and c["choice"] != "allreduce"][:1]
    return list({c["choice"]: c for c in kept}.values())


def replication(candidate: dict[str, Any]) -> int:
    """Return how many holders a shard has."""
    return int(candidate["settings"].get("placement", {}).get("replication", 1))


def write_sweep(file: Path, experiment: Path, candidates: list[dict[str, Any]]) -> None:
    """Write the sweep of the candidates."""
    work_s = tomllib.loads(experiment.read_text())["inject"]["work_s"]
    lines = ['mode = "mpi"', "ranks = 8", f"base = {json.dumps(str(experiment.resolve()))}", ""]
    for candidate in candidates:
        lines += ["[[variant]]", f"name = {json.dumps(candidate['choice'])}"]
        settings = {key: value for key, value in flat(candidate["settings"]).items() if value is not None}
        settings["inject.work_s"] = work_s * replication(candidate)
        settings["record.every"] = 1
        longer = UNPACED if settings.get("method.message_deadline_s") == 0.0 else LONGER
        settings["rounds"] = max(math.ceil(longer * candidate["rounds"]), 10)
        lines += [f"{key} = {toml(value)}" for key, value in settings.items()] + [""]
    file.write_text("\n".join([*lines, "[grid]", f"seed = {SEEDS}", ""]))


def seconds_to(table: Path, gap: float) -> dict[str, list[float]]:
    """Return the seconds that every variant needed to the gap, of each seed."""
    first: dict[tuple[str, str], float] = {}
    with table.open(newline="") as file:
        for row in csv.DictReader(file):
            key = row["variant"], row["seed"]
            first.setdefault(key, math.inf)
            if row["suboptimality"] and float(row["suboptimality"]) <= gap:
                first[key] = min(first[key], float(row["wall_s"]))
    seconds: dict[str, list[float]] = {}
    for (variant, _), value in first.items():
        seconds.setdefault(variant, []).append(value)
    return seconds


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the predicted and the real seconds of each candidate. The advice of the plan is in bold."""
    for name, latency_s in LATENCIES_S.items():
        network, mpiexec = [], shlex.join(setup.mpiexec)
        if latency_s:
            network = [sys.executable, str(WITH_NODES), f"--latency={latency_s}", "--mpiexec", mpiexec, "--"]
            mpiexec = "{mpiexec}"  # which that program replaces
        experiment, out = ROOT / "examples" / "plan" / f"{name}.toml", ROOT / "runs" / "plan" / name
        out.mkdir(parents=True, exist_ok=True)
        record = str(out / "recorded")
        run = shlex.join([*GOCO, "run", str(experiment), "--out", record, "--force", "--quiet"])
        setup.output([*network, "sh", "-c", f"exec {mpiexec} -n 8 {run}"])
        plan = json.loads(setup.output([*GOCO, "plan", record, "--gap", str(REMAINING_ERROR), "--json"]))
        (out / "plan.json").write_text(json.dumps(plan, indent=2))
        candidates = chosen(plan, N_FASTEST)
        write_sweep(out / "sweep.toml", experiment, candidates)
        sweep = ["sweep", str(out / "sweep.toml"), "--out", str(out / "sweep"), "--mpiexec", mpiexec, "--quiet"]
        subprocess.run([*network, *GOCO, *sweep])  # it reports failed members, which never reach the error
        found = seconds_to(out / "sweep" / "results.csv", REMAINING_ERROR)
        for candidate in sorted(candidates, key=lambda c: c["seconds"]):
            real = found.get(candidate["choice"], [math.nan])
            mark = "**" if plan["best"] and candidate["choice"] == plan["best"]["choice"] else ""
            yield {
                "case": name,
                "candidate": f"{mark}{candidate['choice']}{mark}",
                "predicted, s": shown(candidate["seconds"]),
                "real, s: median": shown(statistics.median(real)),
                "min to max": f"{shown(min(real))} to {shown(max(real))}",
            }


def shown(seconds: float) -> str:
    """Write a time."""
    return "never" if math.isinf(seconds) else f"{seconds:.2f}"
