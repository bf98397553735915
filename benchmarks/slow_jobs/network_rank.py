"""The program of a rank that trains networks on an emulated node: ``network_rank.py FOLDER``.

It does the jobs of ``FOLDER/plan.json`` one after the other, and writes their times to ``FOLDER/RANK.json``.
"""

import json
import os
import sys
import time
from pathlib import Path
from typing import Any

from benchmarks.slow_jobs.node import become_node, pause
from benchmarks.slow_jobs.rank import assume_own_cores

FEW_ROUNDS = 3


def run_experiment(tables: dict[str, Any], out: str) -> dict[str, Any]:
    """Run an experiment, and return the time at which its rounds began."""
    from goco_mpi import train
    from goco_mpi.protocol.observer import Observer

    notes: dict[str, Any] = {}

    class Clock(Observer):
        needs_params = False

        def start(self, rank: object) -> None:
            notes["rounds_began"] = time.perf_counter()

    train(tables, out=out, observers=[Clock()])
    return notes


def run_loop(tables: dict[str, Any], out: str) -> dict[str, Any]:
    """Train the network in a loop with ``DataParallel``. Return the times of the steps whose parameters it saves."""
    import numpy as np
    import torch

    import goco_mpi.torch as goco
    from benchmarks.slow_jobs import fashion
    from goco_mpi.core.step_size import StagedSchedule

    arguments, method, every = tables["model"]["arguments"], tables["method"], tables["record"]["every"]
    module, (train, _) = fashion.network(tables["seed"]), fashion.datasets(arguments["folder"])
    (images, labels), order = train.tensors, train.tensors[1].argsort(stable=True)
    optimizer = torch.optim.SGD(module.parameters(), method["learning_rate"], method["momentum"])
    rate = StagedSchedule(lambda _: method["learning_rate"], **{name: method[name] for name in fashion.SCHEDULE})
    sampler = goco.Sampler(range(len(order)), seed=tables["seed"], shards="in_order")
    parallel = goco.DataParallel(module, optimizer, sampler)
    notes: dict[str, Any] = {"rounds_began": time.perf_counter(), "steps": {}}
    saved = {}
    while parallel.step < tables["rounds"]:
        for places in torch.utils.data.BatchSampler(sampler, fashion.ROWS_PER_RANK, drop_last=False):
            optimizer.zero_grad()
            torch.nn.functional.cross_entropy(module(images[order[places]]), labels[order[places]]).backward()
            optimizer.param_groups[0]["lr"] = rate(parallel.step - 1)
            optimizer.step()
            if parallel.step % every == 0:
                notes["steps"][parallel.step] = time.perf_counter()
                saved[str(parallel.step)] = torch.nn.utils.parameters_to_vector(module.parameters()).detach().numpy()
            if parallel.step >= tables["rounds"]:
                break
    parallel.finish()
    np.savez(f"{out}-{parallel.rank}.npz", **saved)
    return notes


def main(folder: str) -> None:
    """Do the jobs. Unless the plan ``has_imports``, the clock begins after a short job of each kind."""
    rank, plan = (
        int(os.environ.get("PMI_RANK") or os.environ["PMIX_RANK"]),
        json.loads(Path(folder, "plan.json").read_text()),
    )
    if plan["has_imports"]:
        become_node(folder, rank)
    assume_own_cores(folder)
    from mpi4py import MPI

    def do(job: dict[str, Any], out: str, **changes: int) -> dict[str, Any]:
        return (run_loop if job["is_loop"] else run_experiment)(job["tables"] | changes, f"{folder}/{out}")

    if not plan["has_imports"]:
        for place, job in enumerate(plan["jobs"]):
            do(job, f"first-{place}", rounds=FEW_ROUNDS)
        become_node(folder, rank)
    notes = []
    for place, job in enumerate(plan["jobs"]):
        began_s = 0.0
        if not plan["has_imports"]:
            barrier, n_tests = MPI.COMM_WORLD.Ibarrier(), 0
            while not barrier.Test():
                pause(n_tests := n_tests + 1)
            began_s = time.perf_counter()
        notes.append({"began": began_s, **do(job, str(place)), "ended": time.perf_counter()})
    Path(folder, f"{rank}.json").write_text(json.dumps(notes))


if __name__ == "__main__":
    main(*sys.argv[1:])
