"""Exact GOCO ends the job with a message if all holders of a shard are silent."""

import subprocess
import sys

import pytest

PROGRAM = """
import time
import goco_mpi
from goco_mpi.protocol.observer import Observer

class Silence(Observer):
    def before_round(self, rank):
        if rank.worker.context.worker > 0 and rank.counts.rounds == 1:
            time.sleep(600)

tables = {"data": {"source": "breast_cancer"}, "model": {"kind": "logistic"}, "method": {"kind": "goco_exact"}}
goco_mpi.train({**tables, "stop": {"shutdown_s": 0.5}}, observers=[Silence()])
print("converged")
"""


@pytest.mark.medium
def test_the_message_names_the_silent_holders(mpiexec):
    ended = subprocess.run(
        [*mpiexec, "-n", "3", sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=60
    )
    assert ended.returncode != 0
    assert "no message from ranks 1 and 2 for 0.5 s, and no other rank holds shard 1" in ended.stderr
    assert "Traceback" not in ended.stderr
    assert "converged" not in ended.stdout
