"""The first fit or sum of a program waits until all ranks have called it, and for nothing that a slow one does then."""

import subprocess
import sys

import pytest

PROGRAM = """
import os, sys, time
import numpy as np, threadpoolctl
from mpi4py import MPI
import goco_mpi
from goco_mpi import LogisticRegression, PCA, Ridge, StandardScaler

world, is_held = MPI.COMM_WORLD, False
group = world.Split(0, -world.rank)
x = np.random.default_rng(0).standard_normal((300, 3))


def hold(reason):
    '''Wait until the other ranks have their result, and note the reason.'''
    if is_held:
        os.write(1, reason.encode() + b" ")
        end = time.monotonic() + 30
        while not all(os.path.exists(f"done-{{rank}}") for rank in (0, 2)):
            if time.monotonic() > end:
                os.write(2, f"the others wait for the {{reason}} of a slow rank".encode())
                os._exit(1)
            time.sleep(0.01)


def done():
    open(f"done-{{world.rank}}", "w").close()


class Finder:
    def find_spec(self, name, *_):
        if name == "goco_mpi.exact_sums.rules":
            hold("import")


limits = threadpoolctl.threadpool_limits
threadpoolctl.threadpool_limits = lambda *given, **named: ({holds_search} and hold("search"), limits(*given, **named))
sys.meta_path.insert(0, Finder())
is_held = world.rank == 1
{call}
done()
"""
SUM = """
with goco_mpi.standby_sum(float, range(12)) as total:
    assert total() == 66
    done()
"""


@pytest.mark.medium
@pytest.mark.slow
@pytest.mark.parametrize(
    "call",
    [
        "LogisticRegression().fit(x, x[:, 0] + x[::-1, 1] > 0)",
        "Ridge(comm=group).fit(x, x[:, 0])",
        "PCA().fit(StandardScaler().fit_transform(x))",
        SUM,
    ],
    ids=["job", "group", "transformers", "sum"],
)
def test_imports_of_a_slow_rank_delay_no_other(mpiexec, tmp_path, monkeypatch, call):
    monkeypatch.delenv("OMP_NUM_THREADS", raising=False)  # with it, no rank searches for BLAS libraries
    for name in ("OPENBLAS", "MKL", "BLIS"):
        monkeypatch.delenv(f"{name}_NUM_THREADS", raising=False)
    program = PROGRAM.format(call=call, holds_search=call != SUM)
    ended = subprocess.run(
        [*mpiexec, "-n", "3", sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, timeout=90
    )
    assert ended.returncode == 0, ended.stderr
    assert ended.stdout.split() == ["import", *["search"] * (call != SUM)]


COUNTED = """
import os
from mpi4py import MPI
from goco_mpi import Ridge

calls = []


class Counting(MPI.Intracomm):
    def __getattribute__(self, name):
        if name.lower().removeprefix("i").startswith(("all", "barrier", "bcast", "dup", "gather", "split")):
            calls.append(name)
        return super().__getattribute__(name)

    def Dup(self):
        return Counting(super().Dup())


MPI.COMM_WORLD = Counting(MPI.COMM_WORLD)
for _ in range(2):
    Ridge().fit([[0.0], [1.0], [2.0]], [0.0, 1.0, 2.0])
os.write(1, " ".join(calls).encode() + b"\\n")
"""


@pytest.mark.medium
def test_two_fits_make_five_calls_that_need_all_ranks(mpiexec):
    ended = subprocess.run(
        [*mpiexec, "-n", "3", sys.executable, "-c", COUNTED], capture_output=True, text=True, timeout=90
    )
    assert ended.stdout.splitlines() == ["Iallreduce Dup Iallgather Dup Dup"] * 3, ended.stderr
