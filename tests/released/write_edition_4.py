"""Write the files of gossip with edition 4 into an archive. Never run it again for that edition::

    mpiexec -n 4 python tests/released/write_edition_4.py tests/released/files-edition-4.tar.xz

==========================  ===================================================================================
``goco.toml``               what ``goco init --method goco`` writes for ``shops.csv``, with scripted delays
``whole/``                  its run on four ranks, which are on two hosts in turn
``stopped*``                the same run until the middle, with its checkpoints
``store/``                  a shard store that names the sites of its shards
==========================  ===================================================================================
"""

from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
from goco_command import goco
from mpi4py import MPI
from write_files import WORLD, archived, on_root

import goco_mpi

SCRIPTED = [
    *("method.gradient_deadline_s=inf", "method.message_deadline_s=inf", "method.tolerance=1e-6"),
    *("inject.kind=bernoulli", "inject.probability=0.3", "data.shards=12"),
]


def write_inputs():
    rng = np.random.default_rng(0)
    shop, x = rng.integers(80, size=300), rng.normal(size=300).round(2)
    y = x + rng.normal(size=80)[shop] + rng.logistic(size=300) > 0
    table = {"shop": [f"shop {k}" for k in shop], "site": [f"node{k % 12 + 1}" for k in shop], "x": x, "y": y}
    pd.DataFrame(table).to_csv("shops.csv", index=False)
    text = goco("init", "shops.csv", "--target", "y", "--method", "goco")
    Path("goco.toml").write_text(text.replace(f"{Path.cwd()}/", ""))
    goco("shard", "shops.csv", "store", "--target", "y", "--shards", "12", "--partition", "column:site")


if __name__ == "__main__":
    with archived(), mock.patch.object(MPI, "Get_processor_name", lambda: f"node{WORLD.rank % 2}"):
        on_root(write_inputs)
        for out, rounds in (("whole", 8), ("stopped", 4)):
            goco_mpi.train("goco.toml", overrides=[*SCRIPTED, f"rounds={rounds}"], out=out)
