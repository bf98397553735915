"""A sum whose pieces never arrive names the ranks that hold them, and ends the job at its time limit."""

import re
import subprocess
import sys

import numpy as np
import pytest

PROGRAM = """
import sys, threading
import goco_mpi
from goco_mpi.cli.main import main
from goco_mpi.mpi.membership import waiting
from goco_mpi.exact_sums import driver as piece_sums
from goco_mpi.protocol.membership import limits
from goco_mpi.mpi.process.start import MPI

if MPI.COMM_WORLD.rank == 0:
    piece_sums.LONGEST_WAIT_S, waiting.NO_PROGRESS_S, limits.NEEDED_S = 0.05, 1.0, 1.5
else:
    piece_sums.SumDriver.compute = lambda *arguments, **named: threading.Event().wait()
"""
ENTRIES = {
    "fit": ("goco_mpi.LinearRegression().fit('rows.csv', 'y')", "", "Check their nodes."),
    "goco run": (
        "sys.exit(main(['run', 'experiment.toml']))",
        " Set stop.sum_wait_s to change that.",
        "Raise stop.sum_wait_s if that is expected.",
    ),
}
EXPERIMENT = """
data = {source = "rows.csv", target = "y"}
model = {kind = "least_squares"}
stop = {sum_wait_s = 1.5}
"""


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize("entry", ENTRIES)
def test_a_notice_and_an_error_name_the_frozen_holders(entry, mpiexec, tmp_path):
    call, in_notice, in_error = ENTRIES[entry]
    rows = np.random.default_rng(0).standard_normal((120, 3))
    np.savetxt(tmp_path / "rows.csv", rows, delimiter=",", header="a,b,y", comments="")
    (tmp_path / "experiment.toml").write_text(EXPERIMENT)
    command = [*mpiexec, "-n", "3", sys.executable, "-c", PROGRAM + call]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    found = re.findall(r"Ranks \[1, 2\] did not compute piece \d+ within (\S+) s\. .* the others\. (.*)", ended.stderr)
    assert found == [("1", f"Rank 0 waits for at most 1.5 s.{in_notice}"), ("1.5", in_error)], ended.stderr
    assert ended.returncode != 0
    assert "Traceback" not in ended.stderr
