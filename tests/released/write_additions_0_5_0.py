"""Write those files of version 0.5.0 that ``write_files_0_5_0.py`` leaves out into an archive.

Run it with the Python in which a clone of commit 2eec9965 is installed, and never again for that release::

    export PYTHONPATH="$PWD/tests/support"
    mpiexec -n 3 python tests/released/write_additions_0_5_0.py tests/released/files-additions-0.5.0.tar.xz

==========================  ===================================================================================
``counts/``                 a fit of ``counts.csv`` with classical errors and a dispersion, on unequal nodes
``claimed.status/claim``    the claim of a job that three ranks have renewed
==========================  ===================================================================================
"""

import shutil
import time
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
import pytest
import unequal_nodes
from msgspec.structs import replace
from write_files import WORLD, archived, on_root

import goco_mpi
from goco_mpi.record import claim


def write_table():
    rng = np.random.default_rng(0)
    x = rng.normal(size=240).round(2)
    pd.DataFrame({"x": x, "visits": rng.negative_binomial(1, 1 / (1 + 4 * np.exp(x / 2)))}).to_csv(
        "counts.csv", index=False
    )


def write_fit():
    with pytest.MonkeyPatch.context() as patch:
        unequal_nodes.pretend([1.0, 2.0, 1.0][WORLD.rank], rows_dominate=True, patch=patch.setattr)
        goco_mpi.PoissonRegressor(alpha=0.0, standard_errors="classical", out="counts").fit("counts.csv", "visits")


def write_claim():
    def copy_claim(round_, _):
        if round_ == 2:
            time.sleep(3 * claim.PERIOD_S)
            if WORLD.rank == 0:
                Path("claimed.status").mkdir()
                shutil.copy(Path("run.status", claim.FILE), "claimed.status")

    def on_another_node(*arguments, this_process=claim._this_process):
        return replace(this_process(*arguments), host="node0", machine="another", pid=4242, started="1")

    data = {"source": "counts.csv", "target": "visits"}
    with mock.patch.object(claim, "_this_process", on_another_node):
        goco_mpi.train({"data": data, "model": {"kind": "poisson"}}, out="run", callback=copy_claim)
    on_root(shutil.rmtree, "run")


if __name__ == "__main__":
    with archived(), mock.patch("socket.gethostname", lambda: f"node{WORLD.rank}"):
        on_root(write_table)
        write_fit()
        write_claim()
