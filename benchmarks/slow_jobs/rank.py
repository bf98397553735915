"""The program of a rank on an emulated node: ``rank.py FOLDER JOB WAY INPUT [FROZEN_RANK]``.

It writes ``FOLDER/RANK.json``.
"""

import json
import math
import os
import runpy
import sys
import time
from typing import Any

from benchmarks.slow_jobs.node import become_node, nodes_in, pause

N_FITS = 3
OPTIONS = {"run": [], "rows": ["--set=data.max_categories=256"], "gossip": []}
IN_PLACE_OF_GOSSIP = "--set=method.kind=lbfgs"
"""The exact solver keeps the rows, the penalty and the tolerance of GOCO."""
SUM_WAIT_S = 20
"""A job without copies cannot end beside a frozen node. This limit shortens its hour of waiting."""

notes: dict[str, Any] = {}


def _replace(owner: object, name: str, new: object) -> Any:
    """Replace an attribute, which must exist, and return the old one."""
    old = getattr(owner, name)
    setattr(owner, name, new)
    return old


def _save_notes(folder: str, rank: int) -> None:
    with open(f"{folder}/{rank}.json", "w") as file:
        json.dump(notes, file)


def assume_own_cores(folder: str) -> None:
    """Make goco_mpi assume a core for each rank."""
    from goco_mpi.mpi.process import launcher, polling

    n_ranks = len(nodes_in(folder))
    _replace(launcher, "node_cores", lambda: n_ranks)
    _replace(polling, "pause", pause)  # before other modules import it


def _prepare_sums(folder: str, rank: int, freezes: bool = False) -> None:
    """Prepare goco_mpi for an emulated node, and note when its sums begin."""
    assume_own_cores(folder)
    from goco_mpi.exact_sums.driver import SumDriver

    def timed(driver: SumDriver, *arguments: Any, **options: Any) -> Any:
        notes.setdefault("loaded", time.perf_counter())
        if freezes:
            _save_notes(folder, rank)
            time.sleep(math.inf)
        result = drive(driver, *arguments, **options)
        notes["n_standby"] = driver.rules.sums.n_standby
        return result

    drive = _replace(SumDriver, "drive", timed)


def run(folder: str, rank: int, waits: bool, arguments: list[str], frozen_rank: str) -> None:
    """Run ``goco run``, with its imports."""
    become_node(folder, rank)
    os.environ["MPI4PY_RC_THREAD_LEVEL"] = "serialized"  # as the command, which finds MPI started here
    _prepare_sums(folder, rank, frozen_rank == str(rank))
    from goco_mpi.run import training
    from goco_mpi.run.first_save import FirstSave

    def timed(*arguments: Any, **options: Any) -> Any:
        notes["started"] = time.perf_counter()
        return load(*arguments, **options)

    def note_end(save: FirstSave) -> None:
        notes["trained"] = time.perf_counter()
        _save_notes(folder, rank)  # a job with a frozen rank ends by an abort
        end_rounds(save)

    load, end_rounds = _replace(training, "load", timed), _replace(FirstSave, "note_end", note_end)
    sys.argv = ["goco", "run", *arguments, "--quiet", "--out", f"{folder}/run"]
    if waits:
        sys.argv.append("--set=placement.replication=1")
        if frozen_rank:
            sys.argv.append(f"--set=stop.sum_wait_s={SUM_WAIT_S}")
    runpy.run_module("goco_mpi", run_name="__main__")


def fit(folder: str, rank: int, waits: bool, stem: str) -> None:
    """Fit an array several times. Ranks that wait for each other do not compare their rows either."""
    import numpy as np
    from mpi4py import MPI

    _prepare_sums(folder, rank)
    from goco_mpi import LogisticRegression
    from goco_mpi.estimators import fit_input
    from goco_mpi.exact_sums import fit_ranks
    from goco_mpi.pieces.piece_holders import PieceHolders

    if waits:
        _replace(fit_ranks, "holders_of_fit", lambda n_ranks, *_: PieceHolders(n_ranks, n_ranks, copies=1))
        _replace(fit_input, "check_same", lambda ranks, rows_in, x, settings, shared: shared)
    x, y = np.asarray(np.load(f"{stem}.X.npy", mmap_mode="r")), np.load(f"{stem}.y.npy")
    x.reshape(-1)[::512].sum()  # the first access to a page does not belong to the fit
    become_node(folder, rank)
    for _ in range(N_FITS):
        barrier, n_tests = MPI.COMM_WORLD.Ibarrier(), 0
        while not barrier.Test():
            pause(n_tests := n_tests + 1)
        began_s = time.perf_counter()
        model = LogisticRegression().fit(x, y)
        notes.setdefault("fits", []).append((began_s, time.perf_counter()))
    notes["params"] = np.append(model.coef_, model.intercept_).tolist()


def main(folder: str, job: str, way: str, source: str, frozen_rank: str = "") -> None:
    """Do a job, and write the notes."""
    rank = int(os.environ.get("PMI_RANK") or os.environ["PMIX_RANK"])
    try:
        if job in OPTIONS:
            of_way = [IN_PLACE_OF_GOSSIP] if job == "gossip" and way != "goco" else []
            run(folder, rank, way == "waiting", [source, *OPTIONS[job], *of_way], frozen_rank)
        else:
            fit(folder, rank, way == "waiting", source)
    finally:
        _save_notes(folder, rank)


if __name__ == "__main__":
    main(*sys.argv[1:])
