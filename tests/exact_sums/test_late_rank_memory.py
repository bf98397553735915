"""A program keeps a bounded past for a late rank. It waits for one that answers, and excludes a silent one."""

import numpy as np
import pytest
from frozen_jobs import HOST, Job

PROGRAM = """
import contextlib, os, signal, time, tracemalloc
import numpy as np, scipy.sparse, goco_mpi
from mpi4py import MPI
from goco_mpi.mpi.membership.waiting import RankWait
from goco_mpi.exact_sums.rules import flow_control
flow_control.WINDOW_BYTES = 1 << 21
kind, fault, rank, length = "{kind}", "{fault}", MPI.COMM_WORLD.rank, 50_000
rows = scipy.sparse.eye(2, length, format="csr")
check = RankWait.check
def noting(self, *arguments):  # a wait that has outlasted the timeout lets the slow rank go on
    if self.waited_s > 5:
        open("waited", "w").close()
    check(self, *arguments)
RankWait.check = noting
sums = goco_mpi.standby_sum(lambda piece, call: np.full(length, piece + call), range(6))
with sums if kind == "sum" else contextlib.nullcontext() as total:
    for call in range(36):
        if call == 2:
            tracemalloc.start()
            if rank == 1 and fault == "frozen":
                os.kill(os.getpid(), signal.SIGSTOP)
            while rank == 1 and not os.path.exists("waited"):
                time.sleep(0.01)
        if kind == "sum":
            assert (total(call) == 15 + 6 * call).all()
        elif kind == "file":
            assert abs(goco_mpi.Ridge(alpha=1e-6).fit("line.npz").coef_[0] - 2) < 1e-3
        else:
            model = goco_mpi.Ridge(fit_intercept=False).fit(rows, [2.0 * call + 2, 0.0])
            assert abs(model.coef_[0] - call - 1) < 1e-3 * (call + 1)
        kept = max(kept if call > 2 else 0, tracemalloc.get_traced_memory()[0])
    with open(f"kept-{{rank}}", "w") as file:
        print(kept / (8 * length), file=file)
"""


@pytest.mark.medium
@pytest.mark.variants(3)
@pytest.mark.parametrize("fault", ["frozen", "slow"])
@pytest.mark.parametrize("kind", ["sum", "fit", "file"])
def test_the_others_keep_few_results_for_a_late_rank(mpiexec, tmp_path, kind, fault):
    x = np.random.default_rng(0).standard_normal((75_000, 1))
    np.savez(tmp_path / "line.npz", features=x, targets=2 * x[:, 0])
    job = Job(mpiexec, tmp_path, PROGRAM.format(kind=kind, fault=fault), n_ranks=3)
    assert job.wait() == (75 if fault == "frozen" else 0), job.log
    assert (f"the job ends without rank 1 on {HOST}" in job.log) == (fault == "frozen"), job.log
    kept = {int(file.name[-1]): float(file.read_text()) for file in tmp_path.glob("kept-*")}
    assert kept.keys() == ({0, 2} if fault == "frozen" else {0, 1, 2})
    assert max(kept[0], kept[2]) < 24, kept
