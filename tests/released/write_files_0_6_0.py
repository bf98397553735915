"""Write one of each file that version 0.6.0 stores into an archive, and the results of its calls.

Run it with the Python in which a clone of that release is installed, and never again for it::

    export PYTHONPATH="$PWD/tests/support"
    mpiexec -n 3 python tests/released/write_files_0_6_0.py tests/released/files-0.6.0.tar.xz

The archive has the runs of ``write_files_0_5_0.py``, and those of ``FURTHER`` with edition 4. The former keep their
edition, so that both releases share their calls. Checkpoints and directories of fits are only kept if their state has
a field that 0.5.0 has not stored. The runs of ``FURTHER`` also keep their last checkpoint.
"""

import shutil
import tarfile
from collections import defaultdict
from pathlib import Path
from unittest import mock

import write_files
import write_files_0_2_0 as earlier
import write_files_0_3_0 as with_editions
import write_files_0_4_0 as with_refit
import write_files_0_5_0 as with_deals
from calls_0_3_0 import OF_THREE_RANKS
from calls_0_4_0 import DIRECTORIES, FITS
from stored_states import fields_in
from write_files import WORLD, on_root
from write_files_0_2_0 import CHURN, GOSSIP

RATES = {"method.warmup_rounds": 8, "method.decay_at": [4, 10], "method.decay_factor": 0.5}
FURTHER = {
    "search_auto": {**CHURN, "checkpoint.every": 4, "model.search": True, "method.tolerance": "auto"},
    "allreduce_momentum": {**earlier.EXPERIMENTS["allreduce"], **RATES, "method.momentum": 0.5},
    "goco_decay": {**GOSSIP, **RATES},
}
EXPERIMENTS = with_deals.EXPERIMENTS | {name: keys | {"edition": 4} for name, keys in FURTHER.items()}
of_this_release = mock.patch.multiple(earlier, EXPERIMENTS=EXPERIMENTS, FITS=FITS, DIRECTORIES=DIRECTORIES)
write_expected = of_this_release(with_refit.write_expected.__wrapped__)


def keep_new_states():
    """Remove what has no new field. Runs, fits of one process and fits of three ranks each keep their own."""
    with tarfile.open(write_files.HERE / "files-0.5.0.tar.xz") as packed:  # released_files needs the new archive
        earlier_fields = fields_in({entry.name: packed.extractfile(entry).read() for entry in packed})
    known = defaultdict(earlier_fields.copy)
    last = {max(Path().glob(f"{run}@*"), key=lambda path: max(path.iterdir()).name) for run in FURTHER}
    for path in [*sorted(last), *sorted({*Path().glob("*@*.checkpoints"), *Path().glob("fits*/*@stopped")} - last)]:
        fields = fields_in({str(file): file.read_bytes() for file in path.rglob("*.npz")})
        if fields <= known[path.parent] and path not in last:
            shutil.rmtree(path)
            if path.name.endswith("@stopped"):
                shutil.rmtree(str(path).removesuffix("@stopped"))
        known[path.parent] |= fields


if __name__ == "__main__":
    with write_files.archived(), of_this_release, mock.patch("socket.gethostname", lambda: f"node{WORLD.rank}"):
        on_root(earlier.write_inputs)
        fits = {name: with_editions.write_fit(name) for name in OF_THREE_RANKS}
        earlier.write_runs()
        with_deals.write_dealt_run()
        on_root(write_files.run_alone, __file__, "write_expected")
        on_root(with_editions.add_expected, "fits3", fits)
        on_root(keep_new_states)
