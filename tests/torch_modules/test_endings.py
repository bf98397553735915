"""A training loop ends on all ranks, also if one leaves it early."""

import subprocess
import sys

import pytest
from torch_output import without_leak_reports

pytest.importorskip("torch", reason="torch is not installed")

LOOP = """
import sys, torch
import goco_mpi.torch as goco

module = torch.nn.Linear(3, 1)
optimizer = torch.optim.SGD(module.parameters(), 0.01)
parallel = goco.DataParallel(module, optimizer)
while parallel.step < 50 and not parallel.finished:
    module(torch.ones(1, 3)).sum().backward()
    optimizer.step()
    optimizer.zero_grad()
    if parallel.rank == 1 and parallel.step >= 10:
        {end}
"""


def run(end: str, mpiexec: list[str]) -> subprocess.CompletedProcess[str]:
    command = [*mpiexec, "-n", "3", sys.executable, "-c", LOOP.format(end=end)]
    return subprocess.run(command, capture_output=True, text=True, timeout=60)


def test_an_error_on_one_rank_ends_the_job(mpiexec: list[str]) -> None:
    ended = run("raise ValueError('no such batch')", mpiexec)
    assert ended.returncode != 0
    assert "ValueError: no such batch" in ended.stderr
    assert "ended with the error above, and with it the job" in ended.stderr


@pytest.mark.slow
@pytest.mark.parametrize("end", ["pass", "break", "sys.exit()"])
def test_a_loop_without_finish_ends(end: str, mpiexec: list[str]) -> None:
    ended = run(end, mpiexec)
    lines = without_leak_reports(ended.stderr).splitlines()
    errors = [line for line in lines if "was late" not in line]  # as on a busy machine
    assert (ended.returncode, errors) == (0, [])
