"""Write the files that version 0.4.0 leaves beside a frozen rank, and a run on a wide table, into an archive.

Run it with the Python in which a clone of commit d65cf8b4 is installed, and never again for that release::

    PYTHONPATH=tests/support python tests/released/write_endings_0_4_0.py tests/released/files-endings-0.4.0.tar.xz

Each folder has a job of ``frozen_jobs.py`` on 3 ranks, with its table, its experiment and its results in ``out*``.

======================  ===========================================================================================
``provisional-KIND/``   a job that was killed in its wait for rank 0: a provisional result, and a checkpoint
``finished/``           a job that has ended without rank 0, with ``out.ended``
``unfinished/``         a job without copies, which has lost rank 1: ``out.ended``, and a checkpoint without it
``wide/``               a calm run whose sums used ``table_tiles``
======================  ===========================================================================================
"""

import os
import shutil
import sys
import tempfile
from pathlib import Path

import numpy as np
import pandas as pd
from frozen_jobs import Job
from write_files import archived

MPIEXEC = [str(Path(sys.executable).with_name("mpiexec"))]
WITHOUT_NAMES = """
import os, platform, sys
import goco_mpi.mpi.start
goco_mpi.mpi.start.MPI.Get_processor_name = lambda: "node" + os.environ["PMI_RANK"]
platform.platform = platform.system
sys.argv[0] = "goco"
"""
"""Each rank runs this first, so that its files name nothing of this machine."""
WIDE = """
import goco_mpi
data = {"source": "wide.csv", "categories": ["c0", "c1", "c2", "c3"]}
goco_mpi.train({"edition": 3, "data": data, "model": {"kind": "logistic"}}, out="out")
"""


def write_provisional(kind):
    folder = Path(f"provisional-{kind}")
    with Job(MPIEXEC, folder, kind, 0, "early", n_ranks=3, limit_s=1000) as job:
        job.wait_until(lambda: job.has_model and list(folder.glob("out.checkpoints/*/complete.json")))
        job.wait_until(lambda: len(list(folder.glob("out.checkpoints/*/rank*.npz"))) == 2)
    shutil.rmtree(folder / "out.status")  # the next job would first wait to see whether this one still runs


def write_wide():
    rng = np.random.default_rng(0)
    table = "w" + pd.DataFrame(rng.integers(600, size=(3000, 4))).astype(str).add_prefix("c")
    Path("wide").mkdir()
    table.assign(target=rng.integers(2, size=len(table))).to_csv("wide/wide.csv", index=False)
    assert Job(MPIEXEC, Path("wide"), WIDE, n_ranks=3).wait() == 0


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as start, archived():
        Path(start, "sitecustomize.py").write_text(WITHOUT_NAMES)
        os.environ["PYTHONPATH"] = start
        for kind in ("lbfgs", "goco"):
            write_provisional(kind)
        assert Job(MPIEXEC, Path("finished"), "lbfgs", 0, "early", n_ranks=3).wait() == 0
        one_copy = "placement = {replication = 1}"
        assert Job(MPIEXEC, Path("unfinished"), "lbfgs", 1, "early", n_ranks=3, keys=one_copy).wait() == 1
        shutil.rmtree("unfinished/out.status", ignore_errors=True)
        write_wide()
        for path in [*Path().glob("*/log"), *Path().glob("*/frozen-*")]:
            path.unlink()
