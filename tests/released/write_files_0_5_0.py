"""Write one of each file that version 0.5.0 stores into an archive, and the results of its calls.

Run it with the Python in which a clone of that release is installed, and never again for it::

    export PYTHONPATH="$PWD/tests/support"
    mpiexec -n 3 python tests/released/write_files_0_5_0.py tests/released/files-0.5.0.tar.xz

The archive has all that ``write_files_0_4_0.py`` lists, and the runs of ``FURTHER``. The run ``dealt`` is from nodes of
unequal speed. The archive is from commit 093995c7, whose formats are those of the release, 2eec9965.
"""

from unittest import mock

import pytest
import write_files
import write_files_0_2_0 as earlier
import write_files_0_3_0 as with_editions
import write_files_0_4_0 as with_refit
from calls_0_3_0 import OF_THREE_RANKS
from calls_0_4_0 import DIRECTORIES, FITS
from write_files import WORLD, on_root
from write_files_0_2_0 import CHURN, EXACT, GOSSIP

import goco_mpi

FURTHER = {
    "hosts": {**EXACT, **CHURN, "placement.nodes": [0, 1, 0], "check.sample": True},
    "in_order": {**GOSSIP, "placement.kind": "in_order"},
}
EXPERIMENTS = with_refit.EXPERIMENTS | {name: keys | {"edition": 3} for name, keys in FURTHER.items()}
of_this_release = mock.patch.multiple(earlier, EXPERIMENTS=EXPERIMENTS, FITS=FITS, DIRECTORIES=DIRECTORIES)
write_expected = of_this_release(with_refit.write_expected.__wrapped__)


def write_dealt_run():
    import unequal_nodes  # the process of write_expected lacks its folder

    with pytest.MonkeyPatch.context() as patch:
        unequal_nodes.pretend([1.0, 2.0, 1.0][WORLD.rank], rows_dominate=True, patch=patch.setattr)
        goco_mpi.train("from_store.toml", out="dealt")


if __name__ == "__main__":
    with write_files.archived(), of_this_release, mock.patch("socket.gethostname", lambda: f"node{WORLD.rank}"):
        on_root(earlier.write_inputs)
        fits = {name: with_editions.write_fit(name) for name in OF_THREE_RANKS}
        for run, rounds in with_editions.UNFINISHED.items():
            goco_mpi.train(f"{run}.toml", overrides=[f"rounds={rounds}"], out=f"{run}-unfinished")
        earlier.write_runs()
        write_dealt_run()
        on_root(write_files.run_alone, __file__, "write_expected")
        on_root(with_editions.add_expected, "fits3", fits)
