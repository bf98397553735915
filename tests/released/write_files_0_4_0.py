"""Write one of each file that version 0.4.0 stores into an archive, and the results of its calls.

Run it with the Python in which a clone of that release is installed, and never again for it::

    mpiexec -n 3 python tests/released/write_files_0_4_0.py tests/released/files-0.4.0.tar.xz

The archive has all that ``write_files_0_3_0.py`` lists, with edition 3, and the runs of ``FURTHER``.
"""

from unittest import mock

import write_files
import write_files_0_2_0 as earlier
import write_files_0_3_0 as with_editions
from calls_0_3_0 import OF_THREE_RANKS
from calls_0_4_0 import DERIVED, DIRECTORIES, FITS
from write_files import WORLD, on_root
from write_files_0_2_0 import CHURN, EXACT, GOSSIP, VISITS

import goco_mpi

COLUMNS = {"data.bins": ["age"], "data.pairs": DERIVED["pairs"]}
LINKS = [[], [[0, 1, 0.5], [1, 0, 0.5]], [[0, 1, 0.5], [1, 2, 0.5], [2, 0, 0.5]]]
WEIGHTS = [[0.75, 0.25, 0.0], [0.25, 0.5, 0.25], [0.0, 0.25, 0.75]]
FURTHER = {
    "derived": {**EXACT, **CHURN, **COLUMNS},
    "errors": {**EXACT, **VISITS, **COLUMNS, "model.l2": 0.0, "model.standard_errors": "robust"},
    "schedule": {**GOSSIP, "topology.kind": "schedule", "topology.schedule": LINKS},
    "one_peer": {**GOSSIP, "topology.kind": "one_peer"},
    "matrix": {**GOSSIP, "topology.kind": "matrix", "topology.matrix": WEIGHTS},
}
EXPERIMENTS = {name: keys | {"edition": 3} for name, keys in (with_editions.EXPERIMENTS | FURTHER).items()}
EXPERIMENTS["first_edition"] = earlier.EXPERIMENTS["default"]
of_this_release = mock.patch.multiple(earlier, EXPERIMENTS=EXPERIMENTS, FITS=FITS, DIRECTORIES=DIRECTORIES)


@of_this_release
def write_expected() -> None:
    earlier.write_expected()
    errors = goco_mpi.load_model("errors").coef_table()["standard_error"]
    with_editions.add_expected("standard errors", list(errors))


if __name__ == "__main__":
    with write_files.archived(), of_this_release, mock.patch("socket.gethostname", lambda: f"node{WORLD.rank}"):
        on_root(earlier.write_inputs)
        fits = {name: with_editions.write_fit(name) for name in OF_THREE_RANKS}
        for run, rounds in with_editions.UNFINISHED.items():
            goco_mpi.train(f"{run}.toml", overrides=[f"rounds={rounds}"], out=f"{run}-unfinished")
        earlier.write_runs()
        on_root(write_files.run_alone, __file__, "write_expected")
        on_root(with_editions.add_expected, "fits3", fits)
