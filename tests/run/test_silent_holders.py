"""Exact GOCO ends the job with a message if all holders of a shard are stuck."""

import re
import subprocess
import sys

import pytest

PROGRAM = """
import time
import goco_mpi
from goco_mpi.run.gossip.exact_goco_connection import ShareWait

def hang(self, rank):
    if rank.context.worker > 0 and rank.counts.rounds == 1:
        time.sleep(600)

ShareWait.before_round = hang
tables = {"data": {"source": "breast_cancer"}, "model": {"l2": 0.002}, "method": {"kind": "goco_exact"}}
goco_mpi.train({**tables, "stop": {"shutdown_s": 0.5}})
print("converged")
"""


@pytest.mark.medium
def test_the_message_names_the_stuck_holders(mpiexec):
    ended = subprocess.run(
        [*mpiexec, "-n", "3", sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=60
    )
    assert ended.returncode != 0
    assert re.search(r"rank 1 on \S+ and rank 2 on \S+ made no progress for 3 s", ended.stderr), ended.stderr
    assert "Traceback" not in ended.stderr
    assert "converged" not in ended.stdout
