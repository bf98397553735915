"""Time a generated Slurm job from a CSV file to predictions, with and without a slow node.

Four emulated nodes communicate by TCP. A control group gives each the same part of a core, and the slow one a tenth of
that from the start of the job to its end. It needs root.
"""

import argparse
import contextlib
import json
import os
import shlex
import sys
import tempfile
import time
from pathlib import Path

import jobs
import numpy as np
import pyarrow as pa
import pyarrow.csv
from nodes import Nodes
from slurm import Slurm
from throttle import Quota, quota_folder

N_NODES, FACTOR = 4, 10
NODE_CORES = min(1.0, 0.9 * os.cpu_count() / N_NODES)


def write_table(path, n_rows):
    """Write 20 columns of numbers with missing values, 6 of categories, and a label."""
    rng = np.random.default_rng(0)
    columns, score = {}, rng.logistic(size=n_rows)
    for number in range(20):
        values = rng.normal(size=n_rows).round(3)
        score += 0.2 * rng.normal() * values
        columns[f"number{number}"] = pa.array(values, mask=rng.random(n_rows) < 0.01 * (number < 4))
    for n_values in (3, 12, 30, 100, 300, 3000):
        codes = (n_values * rng.random(n_rows) ** 2).astype(int)
        score += 0.4 * rng.normal(size=n_values)[codes]
        columns[f"kind{n_values}"] = pa.array([f"v{code}" for code in range(n_values)]).take(codes)
    pyarrow.csv.write_csv(pa.table({**columns, "label": np.where(score > 0, "yes", "no")}), path)


def shell(cluster, place, command):
    ended = cluster.run("bash", "-ec", f". ./site.sh; {command}", cwd=place, timeout=600)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


def run_job(cluster, place, slow):
    """Return the seconds of each phase on rank 0, and the predictions."""
    out = f"runs/slow-{slow}"
    options = f"--nodes {N_NODES} --mpi pmi2 --prologue site.sh --out {out}"
    shell(cluster, place, f"goco jobscript slurm table.toml {options} > job.sh")
    with contextlib.ExitStack() as stack:
        for node in range(N_NODES):
            cores = NODE_CORES / (FACTOR if node == slow else 1)
            stack.callback(Quota(quota_folder(), cluster.node_pid(node + 1), cores).end)
        began = time.time()
        job = cluster.submit("job.sh", cwd=place)
        assert cluster.wait(job, 1800, pause_s=1.0) == {job: "COMPLETED"}, (place / f"table-{job}.out").read_text()
    ends = json.loads((place / "phases-0.json").read_text()) | {"exit": time.time()}
    predictions = shell(cluster, place, f"goco predict {out} new.csv")
    ends["prediction"] = time.time()
    seconds = dict(zip(ends, np.diff([began, *ends.values()]), strict=True))
    return seconds | {"MPI_Init to model": ends["writing"] - ends["launch"]}, predictions


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--table", type=Path, help="CSV file; generated if it does not exist")
    parser.add_argument("--target", default="label")
    parser.add_argument("--rows", type=int, default=1_200_000, help="of the generated table")
    parser.add_argument("--slow", type=int, nargs="+", default=[2], help="the slow node of each job, from 0")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, Nodes(N_NODES) as nodes, Slurm(N_NODES, nodes=nodes) as cluster:
        place = jobs.copy(
            Path(directory), program=shlex.quote(str(Path(__file__).resolve().with_name("timed_goco.py")))
        )
        table = (options.table or place / "table.csv").resolve()
        if not table.exists():
            write_table(table, options.rows)
        name, target = shlex.quote(str(table)), shlex.quote(options.target)
        shell(cluster, place, f"goco init {name} --target {target} > table.toml; head -n 1001 {name} > new.csv")
        results = []
        for slow in (None, *options.slow):
            seconds, predictions = run_job(cluster, place, slow)
            results.append((seconds["MPI_Init to model"], predictions))
            phases = ", ".join(f"{phase} {value:.1f} s" for phase, value in seconds.items())
            print(f"slow node {slow}: {phases}; ratio {results[-1][0] / results[0][0]:.2f}", flush=True)
            if predictions != results[0][1]:
                sys.exit("The slow node changed the predictions.")


if __name__ == "__main__":
    main()
