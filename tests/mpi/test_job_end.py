"""An exception or an exit on one rank ends the job, at any time after the import."""

import subprocess
import sys

import pytest

PROGRAM = """
import os, sys, time
from goco_mpi.mpi.membership import exit_hooks

exit_hooks.EXIT_GRACE_S = {grace_s}
rank = int(os.environ.get("PMI_RANK") or os.environ["PMIX_RANK"])

def start():
    global MPI
    from mpi4py import MPI

def call():
    start()
    exit_hooks.needs_all_ranks()
    MPI.COMM_WORLD.barrier()

{before}
if rank == 1:
    {end}
{after}
"""


def run(mpiexec, before, end, after="call()", grace_s=1):
    program = PROGRAM.format(before=before, end=end, after=after, grace_s=grace_s)
    return subprocess.run(
        [*mpiexec, "-n", "2", sys.executable, "-c", program], capture_output=True, text=True, timeout=60
    )


@pytest.mark.variants(3)
@pytest.mark.parametrize("before", ["", "start()", "call()"])
@pytest.mark.parametrize(
    "end", ["raise OSError('no data')", "sys.exit('no data')", "sys.exit()", "raise SystemExit(3)"]
)
def test_a_rank_that_leaves_ends_the_job(mpiexec, before, end):
    ended = run(mpiexec, before, end)
    assert ended.returncode != 0
    if "no data" in end:
        assert "no data" in ended.stderr
    elif before:
        assert "has ended" in ended.stderr


@pytest.mark.slow
@pytest.mark.parametrize("before", ["", "call()"])
def test_an_error_code_ends_ranks_that_compute(mpiexec, before):
    assert run(mpiexec, before, "sys.exit(3)", "time.sleep(600)").returncode != 0


@pytest.mark.variants(1)
@pytest.mark.parametrize("before", ["", "start()", "call(); call()"])
def test_a_rank_may_work_after_the_others_have_ended(mpiexec, before):
    caught = "try: sys.exit(2)\n    except SystemExit as end: sys.exit(end.code - 2)"
    ended = run(mpiexec, before, caught, "time.sleep(1.5); print('saved')")
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "saved\n", "")


def test_a_common_exit_keeps_its_code(mpiexec):
    ended = run(mpiexec, "call()", "pass", "sys.exit(2)", grace_s=50)
    assert ended.returncode == 2
    assert "ends the job" not in ended.stderr


def test_last_actions_run_before_the_program_finalizes_mpi(mpiexec):
    before = "call(); exit_hooks.at_end(lambda: print(MPI.COMM_WORLD.allreduce(1), end=''))"
    ended = run(mpiexec, before, "MPI.Finalize()", "")
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "22", "")
