"""Write one of each file that version 0.3.0 stores into an archive, and the results of its calls.

Run it with the Python in which a clone of commit a80d1bf7 is installed, and never again for that release::

    mpiexec -n 3 python tests/released/write_files_0_3_0.py tests/released/files-0.3.0.tar.xz

The archive has all that ``write_files_0_2_0.py`` lists, mostly with edition 2, and:

==============================  ===================================================================================
``NAME-unfinished*``            a run that had too few rounds, with its checkpoints
``fits3/NAME/``                 the directory of a fit on 3 ranks; ``fits3/NAME@stopped/`` in its middle
==============================  ===================================================================================
"""

import json
import shutil
from pathlib import Path
from typing import Any
from unittest import mock

import write_files
import write_files_0_2_0 as earlier
from calls_0_3_0 import FITS, MANY_ROWS, OF_THREE_RANKS
from write_files import WORLD, on_root
from write_files_0_2_0 import CHURN, GOSSIP, PATH, SPENT

import goco_mpi
from goco_mpi.estimators.fit_run import FitRun

FURTHER = {
    "search": {**CHURN, "checkpoint.every": 4, "model.search": True},
    "path_groups": {**PATH, **CHURN, "path.penalty": "l2", "data.groups": "years"},
    "path_time": {**PATH, **SPENT, "path.penalty": "l2", "data.time": "years"},
    "goco_momentum": {**GOSSIP, "method.momentum": 0.5},
}
EXPERIMENTS = {name: keys | {"edition": 2} for name, keys in (earlier.EXPERIMENTS | FURTHER).items()}
EXPERIMENTS["first_edition"] = earlier.EXPERIMENTS["default"]
UNFINISHED = {"default": 4, "first_edition": 4, "search": 12, "exact": 2, "goco": 6}
of_this_release = mock.patch.multiple(earlier, EXPERIMENTS=EXPERIMENTS, FITS=FITS)


def write_fit(name: str) -> dict[str, Any]:
    """Fit on all ranks. Copy the directory after two iterations, or within the last fold of a path."""
    fit, observe, out = OF_THREE_RANKS[name], FitRun.observe, f"fits3/{name}"

    def copy_in_the_middle(run: FitRun, *arguments: Any) -> Any:
        run._due_s = 0.0
        state = observe(run, *arguments)
        run._await_writer()
        is_far = len(run.scores.fits) > run.scores.strengths.size if run.scores else len(run.history) >= 2
        if WORLD.rank == 0 and is_far and not Path(f"{out}@stopped").exists():
            shutil.copytree(out, f"{out}@stopped", ignore=shutil.ignore_patterns(".*"))  # another rank may be writing
        if run._computation is not None:
            write_files.wait_for_checkpoint(None, None)  # rank 0 is not left behind
        return state

    with mock.patch.object(FitRun, "observe", copy_in_the_middle):
        model = fit.fitted(out=out)
    assert Path(f"{out}@stopped/checkpoint.npz").exists()
    return fit.described(model)


def add_expected(part: str, results: dict[str, Any]) -> None:
    file = Path("expected.json")
    file.write_text(json.dumps(json.loads(file.read_text()) | {part: results}))


@of_this_release
def write_expected() -> None:
    of_many_rows = {name: call() for name, call in MANY_ROWS.items()}
    for name in ("long.csv", "long.toml"):
        Path(name).unlink()
    earlier.write_expected()
    add_expected("many rows", of_many_rows)


if __name__ == "__main__":
    with write_files.archived(), of_this_release, mock.patch("socket.gethostname", lambda: f"node{WORLD.rank}"):
        on_root(earlier.write_inputs)
        fits = {name: write_fit(name) for name in OF_THREE_RANKS}
        for run, rounds in UNFINISHED.items():
            goco_mpi.train(f"{run}.toml", overrides=[f"rounds={rounds}"], out=f"{run}-unfinished")
        earlier.write_runs()
        on_root(write_files.run_alone, __file__, "write_expected")
        on_root(add_expected, "fits3", fits)
