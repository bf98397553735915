"""A run at the defaults, started as users do."""

import subprocess
import sys
from pathlib import Path

import mixed_fits
import pytest

from goco_mpi.record.run_directory import read_run

EXPERIMENT = """
[data]
source = "digits"
standardize = true
[model]
kind = "softmax"
search = false
refit = false
[record]
optimum = true
"""
PROCESSORS = ("Haswell", "Prescott", "Nehalem")
"""Linear algebra for these processors rounds differently."""


@pytest.mark.medium
def test_ranks_with_different_processors_reach_the_optimum(mpiexec: list[str], tmp_path: Path) -> None:
    experiment, out = tmp_path / "digits.toml", tmp_path / "run"
    experiment.write_text(EXPERIMENT)
    goco = [sys.executable, "-m", "goco_mpi", "run", str(experiment), "--out", str(out)]
    ranks = [["-n", "1", "env", f"OPENBLAS_CORETYPE={processor}", *goco] for processor in PROCESSORS]
    command = [*mpiexec, *ranks[0], ":", *ranks[1], ":", *ranks[2]]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert ended.returncode == 0, ended.stderr
    assert "method.kind" not in ended.stderr
    result = read_run(out).run["result"]
    assert result["stopped_by"] == "tolerance"
    assert result["loss"] - result["loss_optimum"] < 1e-8


@pytest.mark.medium
def test_many_fits_on_mixed_processors_have_equal_bits(mpiexec):
    words = "-m", "mpi4py", mixed_fits.__file__, "--fits", "15", "--ranks"
    ended = subprocess.run(mixed_fits.command(mpiexec, 2, *words), capture_output=True, text=True, timeout=300)
    assert "15 fits on 2 ranks have equal bits" in ended.stdout, ended.stderr


@pytest.mark.medium
def test_the_allreduce_baseline_has_equal_bits_on_mixed_processors(mpiexec):
    program = """
import goco_mpi
tables = {"data": {"source": "breast_cancer"}, "model": {"kind": "logistic", "l2": 0.01}, "rounds": 300}
result = goco_mpi.train(tables | {"method": {"kind": "allreduce", "solver": "lbfgs"}})
assert result.success
assert result.stacked_params is None or len({row.tobytes() for row in result.stacked_params}) == 1
"""
    ended = subprocess.run(mixed_fits.command(mpiexec, 2, "-c", program), capture_output=True, text=True, timeout=120)
    assert ended.returncode == 0, ended.stderr
