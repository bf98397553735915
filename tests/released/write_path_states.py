"""Write the checkpoints of a run and of a fit in the middle of their paths, or with ``search`` those of a search.

Run it when the state of a path gets other fields, with a new name for the archive::

    python tests/released/write_path_states.py [search|refit]

``refit`` writes runs of edition 3: a finished one, and checkpoints in the search and in the last fit.
"""

import contextlib
import os
import shutil
import sys
import tempfile
from pathlib import Path
from unittest import mock

from sklearn.datasets import load_diabetes

import goco_mpi
from goco_mpi.estimators.fit_run import FitRun

ARCHIVE = Path(__file__).resolve().with_name("files-path-2.tar.xz")
ALPHAS, ROUNDS = [1.0, 0.3, 0.03, 0.003], 35
EXPERIMENT = {
    "data": {"source": "diabetes", "test_fraction": 0.0},
    "model": {"kind": "least_squares"},
    "path": {"penalty": "l1", "values": ALPHAS, "folds": 2},
}
SEARCH_ARCHIVE, SEARCH_ROUNDS = ARCHIVE.with_name("files-search-1.tar.xz"), 14
SEARCH = {"data": EXPERIMENT["data"], "model": {"kind": "least_squares", "search": True}}
REFIT_ARCHIVE, REFIT_ROUNDS = ARCHIVE.with_name("files-edition-3.tar.xz"), {"searching": 60, "refitting": None}
REFIT = {"edition": 3, "data": {"source": "diabetes"}, "model": SEARCH["model"]}


def fit(out):
    return goco_mpi.LassoCV(alphas=ALPHAS, cv=2, out=out).fit(*load_diabetes(return_X_y=True))


def stop_in_last_fold(run, *arguments, observe=FitRun.observe):
    run._await_writer()
    run._due_s = 0.0
    state = observe(run, *arguments)
    if len(run.scores.fits) == 6:
        raise KeyboardInterrupt
    return state


if __name__ == "__main__":
    from write_files import pack

    with tempfile.TemporaryDirectory() as scratch:
        os.chdir(scratch)
        if sys.argv[1:] == ["refit"]:
            with (
                mock.patch("goco_mpi.mpi.start.MPI.Get_processor_name", lambda: "node0"),
                mock.patch("platform.platform", lambda: "Linux"),
                mock.patch("sys.argv", ["goco"]),
            ):
                n_rounds = goco_mpi.train(REFIT, out="finished").nit
            for name, rounds in REFIT_ROUNDS.items():
                goco_mpi.train({**REFIT, "rounds": rounds or n_rounds - 1}, out=name)
                shutil.rmtree(name)
            pack(REFIT_ARCHIVE)
            sys.exit()
        if sys.argv[1:] == ["search"]:
            goco_mpi.train({**SEARCH, "rounds": SEARCH_ROUNDS}, out="run")
            shutil.rmtree("run")
            pack(SEARCH_ARCHIVE)
            sys.exit()
        goco_mpi.train({**EXPERIMENT, "rounds": ROUNDS}, out="run")
        with mock.patch.object(FitRun, "observe", stop_in_last_fold), contextlib.suppress(KeyboardInterrupt):
            fit("fit")
        shutil.rmtree("run")
        pack(ARCHIVE)
