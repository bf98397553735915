"""The demonstration of ``make run``, on a problem small enough for a test."""

import csv
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

DEMO = Path(__file__).resolve().parents[2] / "examples" / "demo.py"
EXPERIMENT = """\
seed = 1
rounds = 30
[data]
source = "breast_cancer"
shards = 8
standardize = true
[model]
kind = "logistic"
l2 = 1e-2
[topology]
kind = "complete"
[method]
preconditioned = false
[inject]
kind = "slow"
ranks = [3]
factor = 4.0
work_s = 1e-3
[record]
every = 2
optimum = true
"""


@pytest.mark.medium
def test_the_demo_runs_and_compares(mpiexec: list[str], tmp_path: Path) -> None:
    pytest.importorskip("matplotlib")
    (tmp_path / "small.toml").write_text(EXPERIMENT)
    words = ["--mpiexec", " ".join(mpiexec), "-n", "4", "--out", "demo", "--experiment", "small.toml"]
    ended = subprocess.run(
        [sys.executable, str(DEMO), *words],
        cwd=tmp_path,
        env={**os.environ, "OMP_NUM_THREADS": "1", "COLUMNS": "150"},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    names = ["allreduce", "goco", "exact_goco", "exact_sum"]
    assert {path.name.removesuffix(".checkpoints") for path in (tmp_path / "demo").iterdir()} == {*names, "loss.png"}
    lines = ended.stdout.splitlines()
    rows = [[cell.strip() for cell in line.split("│")[1:-1]] for line in lines if line.startswith("│")]
    assert max(map(len, lines)) <= 100
    assert lines[-5].startswith("└")
    assert "padded by sleep" in lines[-3]
    for name, row in zip(names, rows, strict=True):
        document = json.loads((tmp_path / "demo" / name / "run.json").read_text())
        assert document["environment"]["n_ranks"] == 4
        assert document["result"]["loss"] < document["result"]["loss_start"]
        with (tmp_path / "demo" / name / "history.csv").open() as file:
            reached = [one for one in csv.DictReader(file) if float(one["suboptimality"]) <= 1e-3]
        assert row[1] == (f"{float(reached[0]['wall_s']):.2f} s" if reached else "not reached")
        assert row[-1] == f"accuracy {100 * document['result']['test_score']:.1f} %"
    assert [row[0] for row in rows] == ["allreduce (waits)", "GOCO", "exact GOCO", "exact sum (default)"]
    assert rows[0][2] == "1.0"
