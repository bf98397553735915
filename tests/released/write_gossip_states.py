"""Write checkpoints of exact GOCO, and of GOCO with an average and a tolerance.

Run it when their states get other fields, with a new name for the archive::

    mpiexec -n 3 python tests/released/write_gossip_states.py
"""

import os
import shutil
import tempfile
from pathlib import Path

ARCHIVE = Path(__file__).resolve().with_name("files-gossip-1.tar.xz")
COMMON = {"data": {"source": "diabetes", "test_fraction": 0.0}, "model": {"kind": "poisson", "l2": 0.1}}
WAITS = {"gradient_deadline_s": float("inf"), "message_deadline_s": float("inf")}
EXPERIMENTS = {
    "exact": {**COMMON, "rounds": 2, "method": {"kind": "goco_exact"}},
    "averaged": {
        **COMMON,
        "rounds": 12,
        "method": {"kind": "goco", "preconditioned": True, "average": True, "tolerance": 0.003, **WAITS},
        "checkpoint": {"every": 100},
    },
}

if __name__ == "__main__":
    from write_files import WORLD, on_root, pack

    import goco_mpi

    with tempfile.TemporaryDirectory() as scratch:
        os.chdir(WORLD.bcast(scratch))
        for name, tables in EXPERIMENTS.items():
            goco_mpi.train(tables, out=name)
            on_root(shutil.rmtree, name)
        on_root(pack, ARCHIVE)
