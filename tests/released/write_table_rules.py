"""Write runs on the tables of ``changing_tables.py``, with the release that is installed::

    mpiexec -n 3 python tests/released/write_table_rules.py tests/released/files-table-rules-N.tar.xz [TABLE ...]

N is the release's ``data.table_rules``. The archives in this folder have a few of the tables, and a sweep. For
each table that the release accepts, there are a gossip run, the checkpoints of a killed default run, and a fit.
"""

import contextlib
import json
import os
import shutil
import sys
from pathlib import Path
from unittest import mock

from changing_tables import TABLES, fit, write_table
from goco_command import goco

from goco_mpi import InputError, load_model, train

SWEEP = """
ranks = 2
base = {rounds = 3, data = {source = "diabetes"}, model = {kind = "least_squares"}}
grid = {"method.kind" = ["goco", "lbfgs", "qg_momentum"]}
"""
N_PRINTED = 20


def printed(run, name):
    earlier = ["--set", "data.table_rules=6"] * (name == "stray quotes.csv")  # new rows must not vanish
    return goco("predict", run, name, *earlier).splitlines()[1 : 1 + N_PRINTED]


def write_runs(name, is_root):
    """Return the results that later releases must find."""
    train(f"{name}.toml", overrides=["method.kind=goco", "rounds=8"], out=f"{name}.gossip")
    train(f"{name}.toml", overrides=["rounds=2", "checkpoint.every=1"], out=f"{name}.killed")
    train(f"{name}.toml", out=f"{name}.whole")
    found = {}
    with contextlib.suppress(TypeError, InputError, ValueError):  # version 0.1.0 has no directories of fits
        found["fit"] = fit(name, f"{name}.fit").coef_.tolist()
    if is_root:
        found |= {"printed": printed(f"{name}.gossip", name), "coef": load_model(f"{name}.whole").coef_.tolist()}
        for run in "killed", "whole":
            shutil.rmtree(f"{name}.{run}")
    return found


def write_rest(expected):
    Path("expected.json").write_text(json.dumps({"runs": expected}))
    Path("sweep.toml").write_text(SWEEP)
    goco("sweep", "sweep.toml", "--out", "sweep", "--jobs", "1")


if __name__ == "__main__":
    from write_files import WORLD, archived, on_root

    names, expected = sys.argv[2:] or TABLES, {}
    del os.environ["PMI_SIZE"]  # so that goco predict runs on one rank
    with archived(), mock.patch("socket.gethostname", lambda: "node"), mock.patch("platform.node", lambda: "node"):
        for name in names:
            on_root(write_table, name)
            with contextlib.suppress(InputError):
                expected[name] = write_runs(name, WORLD.rank == 0)
        on_root(write_rest, expected)
