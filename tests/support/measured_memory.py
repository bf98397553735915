"""Compare the memory that goco check predicts with real runs: python tests/support/measured_memory.py [CASE ...].

Each case is a generated file and an experiment as goco init writes it. The exit code is 1 if a run is further than a
third from the prediction. Where ranks share cores they stand in for each other, so both figures of goco check count.
"""

import argparse
import csv
import os
import re
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

import numpy as np
import pandas as pd
from sklearn.datasets import dump_svmlight_file

sys.path.insert(0, str(Path(__file__).parents[2]))
from benchmarks import workload_data
from benchmarks.peer_programs.job_tables import write_clicks

BIN = Path(sys.executable).parent
CASES = {
    "clicks": ("clicks.csv", []),
    "clicks, one fit": ("clicks.csv", ["model.l2=1e-4", "model.refit=false"]),
    "clicks, gossip": ("clicks.csv", ["method.kind=goco", "rounds=5"]),
    "small": ("small.csv", []),
    "one row group": ("dense.parquet", []),
    "small row groups": ("groups.parquet", []),
    "npy": ("dense.npy", []),
    "svmlight": ("sparse.svm", []),
}


def write(path, n_rows):
    """Write a file, and return its target."""
    if path.suffix == ".csv":
        write_clicks(path, 2000 if path.stem == "small" else n_rows, 0, "label")
        return ["--target", "label"]
    if path.suffix == ".svm":
        dump_svmlight_file(*workload_data.clicks(n_rows=n_rows), str(path))
        return []
    rng = np.random.default_rng(0)
    features = rng.normal(size=(n_rows, 100))
    labels = features[:, 0] + rng.logistic(size=n_rows) > 0
    if path.suffix == ".npy":
        np.save(path, features)
        np.save(targets := path.with_stem("targets"), labels)
        return ["--target", targets]
    table = pd.DataFrame(features).add_prefix("x").assign(label=labels)
    table.to_parquet(path, row_group_size=n_rows if path.stem == "dense" else 1 << 14)
    return ["--target", "label"]


def output(*command):
    given = os.environ | {"OMP_NUM_THREADS": "1"}
    ended = subprocess.run(list(map(str, command)), env=given, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if ended.returncode:
        sys.exit(ended.stderr)
    return ended.stdout


def compare(case, n_ranks, n_rows, folder, mpiexec):
    """Return the figures of goco check, and the peak of the run, in MiB."""
    name, keys = CASES[case]
    experiment, settings = folder / f"{name}.toml", [f"--set={key}" for key in keys]
    if not experiment.exists():
        experiment.write_text(output(BIN / "goco", "init", folder / name, *write(folder / name, n_rows)))
    printed = output(BIN / "goco", "check", experiment, "--ranks", n_ranks, *settings)
    output(*mpiexec, "-n", n_ranks, BIN / "goco", "run", experiment, "--force", "--out", folder / "run", *settings)
    ranks = csv.DictReader((folder / "run" / "ranks.csv").read_text().splitlines())
    return [float(mib) for mib in re.findall(r"(\d+) MiB", printed)], max(float(rank["peak_mib"]) for rank in ranks)


def is_close(predicted, peak):
    return min(predicted) - peak <= peak / 3 and peak - max(predicted) <= peak / 3


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", default=list(CASES))
    parser.add_argument("--rows", type=int, default=600_000)
    parser.add_argument("--ranks", type=int, nargs="+", default=[1, 4])
    parser.add_argument("--mpiexec", type=shlex.split, default=[BIN / "mpiexec"])
    options, n_wrong = parser.parse_args(), 0
    with tempfile.TemporaryDirectory() as folder:
        for case in options.cases:
            for n_ranks in options.ranks:
                predicted, peak = compare(case, n_ranks, options.rows, Path(folder), options.mpiexec)
                n_wrong += not is_close(predicted, peak)
                print(f"{case}, {n_ranks} ranks: predicted {predicted} MiB, measured {peak:.0f}", flush=True)
    return int(n_wrong > 0)


if __name__ == "__main__":
    sys.exit(main())
