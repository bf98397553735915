"""Write checkpoints with the present state of the solvers, for the runs and fits of commit 3e35bb6.

Run it once for each new ``STATE_VERSION``, and add the archive to ``released_files.py``::

    mpiexec -n 3 python tests/released/write_solver_states.py
"""

import os
import platform
import shutil
import sys
import tempfile
from pathlib import Path
from unittest import mock

import write_table_files
from mpi4py import MPI
from released_files import WITH_TABLES
from table_calls import FITS
from write_files import HERE, WORLD, on_root, pack, run_alone
from write_table_files import EXPERIMENTS, keep_first_checkpoint_of_each_kind, wait_for_checkpoint

import goco_mpi
from goco_mpi.core.methods.lbfgs import STATE_VERSION
from goco_mpi.pieces.sums import Computation
from goco_mpi.record import checkpoint_files


def kind_of(solver):
    """Return the classes of a state and of its fields."""
    return type(solver), *(type(field) for field in vars(solver).values())


def copy_inputs():
    for name, content in WITH_TABLES.contents.items():
        if "/" not in name:
            Path(name).write_bytes(content)


def write_fits():
    with mock.patch.object(write_table_files, "kind_of", kind_of), mock.patch("socket.gethostname", lambda: "node0"):
        for name in FITS:
            write_table_files.write_fit(name, "goco_mpi.linear.solvers")


def pack_states():
    run_alone(__file__, "write_fits")
    for path in [*Path().glob("*@*"), *Path().glob("fits/*@*")]:
        if path.suffix != ".status":
            shutil.copytree(path, "states" / path.with_name(path.name.replace("@", f"@state{STATE_VERSION}-")))
    os.chdir("states")
    pack(HERE / f"files-state-{STATE_VERSION}.tar.xz")


if __name__ == "__main__":
    with (
        tempfile.TemporaryDirectory() as scratch,
        mock.patch.object(write_table_files, "kind_of", kind_of),
        mock.patch.object(write_table_files, "WorkerContext", Computation),  # the object that is not saved
        mock.patch.object(MPI, "Get_processor_name", lambda: f"node{WORLD.rank}"),
        mock.patch.object(platform, "platform", platform.system),
        mock.patch.object(sys, "argv", ["goco"]),
    ):
        os.chdir(WORLD.bcast(scratch))
        on_root(copy_inputs)
        for name in ("l2", "l1", "dependent"):
            assert EXPERIMENTS[name]["method.kind"] == "lbfgs"
            with mock.patch.object(checkpoint_files, "remove_checkpoint"):
                goco_mpi.train(f"{name}.toml", out=name, callback=wait_for_checkpoint)
            on_root(keep_first_checkpoint_of_each_kind, name)
        on_root(pack_states)
