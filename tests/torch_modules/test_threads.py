"""The threads of PyTorch on a node with several ranks."""

import os
import subprocess
import sys

import pytest

pytest.importorskip("torch", reason="torch is not installed")

PROGRAM = """
import torch
import goco_mpi.torch as goco

torch.set_num_threads(8)  # as many as a node with 8 cores has by default
module = torch.nn.Linear(3, 1)
parallel = goco.DataParallel(module, torch.optim.SGD(module.parameters(), 0.01))
print(torch.get_num_threads())
parallel.finish()
"""


def test_ranks_share_the_cores_of_a_node(mpiexec: list[str]) -> None:
    n_ranks = os.cpu_count() or 1
    environment = {name: value for name, value in os.environ.items() if not name.endswith("_NUM_THREADS")}
    ended = subprocess.run(
        [*mpiexec, "-n", str(n_ranks), sys.executable, "-c", PROGRAM],
        env=environment,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert "".join(ended.stdout.split()) == "1" * n_ranks, ended.stderr


BOUND = """
import os, sklearn, torch
import goco_mpi.torch as goco

module = torch.nn.Linear(3, 1)
parallel = goco.DataParallel(module, torch.optim.SGD(module.parameters(), 0.01))
torch.ones(1 << 20).exp()
print(torch.get_num_threads(), *{len(os.sched_getaffinity(int(thread))) for thread in os.listdir("/proc/self/task")})
parallel.finish()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="OpenMP only binds threads on Linux")
def test_binding_by_scikit_learn_costs_no_threads() -> None:
    cores = sorted(os.sched_getaffinity(0))[:2]
    environment = {name: value for name, value in os.environ.items() if not name.endswith("_NUM_THREADS")}
    ended = subprocess.run(
        [sys.executable, "-c", f"import os; os.sched_setaffinity(0, {cores})" + BOUND],
        env=environment | {"OMP_PROC_BIND": "spread", "OMP_PLACES": "threads"},
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert ended.stdout.split() == [str(len(cores))] * 2, ended.stderr
