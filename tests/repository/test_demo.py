"""The demonstration of ``make run``."""

import csv
import json
import os
import runpy
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from scipy.optimize import approx_fprime

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
NAMES = "allreduce", "GOCO", "allreduce without a slow rank"


@pytest.mark.medium
def test_the_demo_runs_and_compares(mpiexec, tmp_path):
    ended = subprocess.run(
        [sys.executable, EXAMPLES / "demo.py", "--mpiexec", " ".join(mpiexec)],
        cwd=tmp_path,
        env={**os.environ, "OMP_NUM_THREADS": "1", "COLUMNS": "150"},
        capture_output=True,
        text=True,
        timeout=600,
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    lines = ended.stdout.splitlines()
    rows = [[cell.strip() for cell in line.split("│")[1:-1]] for line in lines if line.startswith("│")]
    target = None
    for name, row in zip(NAMES, rows, strict=True):
        out = tmp_path / "runs/demo" / name.lower().replace(" ", "_")
        document = json.loads((out / "run.json").read_text())
        score = document["result"]["test_score"]
        assert score > 0.9
        assert document["result"]["in_effect"]["rows_per_gradient"] == 256
        target = target or score - 0.02
        with (out / "history.csv").open() as file:
            reached = [one for one in csv.DictReader(file) if float(one["test_score"]) >= target]
        time = f"{float(reached[0]['wall_s']):.2f} s" if reached else "not reached"
        assert (row[0], row[1], row[-1]) == (name, time, f"{100 * score:.1f} %")


@pytest.mark.medium
def test_the_gradient_of_the_network_is_the_slope_of_its_loss():
    network = runpy.run_path(str(EXAMPLES / "demo_network.py"))["Network"](0, slowness=1)
    rng = np.random.default_rng(0)
    rows, weights, gradient = np.arange(20), rng.random(20), np.empty_like(network.x0)
    network.gradient(network.x0, rows, weights, gradient, 0)
    directions = rng.standard_normal((5, len(gradient)))
    slopes = approx_fprime(np.zeros(5), lambda steps: network.loss(network.x0 + steps @ directions, rows, weights))
    np.testing.assert_allclose(slopes, directions @ gradient, rtol=1e-4)
