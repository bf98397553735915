"""Write the files that commit 3e35bb6 added or changed into an archive, and the results of its calls on tables.

Run it with the Python in which that commit is installed, and never again for it::

    mpiexec -n 3 python tests/released/write_table_files.py tests/released/files-3e35bb6.tar.xz

============================  =====================================================================================
``NAME.toml``, ``NAME/``      an experiment, and its whole run on 3 ranks
``NAME@ROUND.checkpoints/``   one checkpoint of that run for each kind of sum
``resumed/``                  a run that continued from such a checkpoint
``fits/NAME/``                the directory of a fit in one process
``fits/NAME@SUM/``            the same, interrupted before each kind of sum
``store/``                    a shard store of a table with words
``*.pickle``                  fitted estimators
``expected.json``             what the commit predicted and returned
============================  =====================================================================================
"""

import contextlib
import json
import pickle
import shutil
import socket
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
from sklearn.datasets import dump_svmlight_file
from table_calls import CALLS, ESTIMATORS, FITS, fitted, predictions
from write_files import archived, described_run, goco, on_root, run_alone, wait_for_checkpoint, write_experiments

import goco_mpi
from goco_mpi.core.methods import WorkerContext
from goco_mpi.estimators import fit_run
from goco_mpi.record import checkpoint_files

TABLE = {"data.source": "customers.csv", "data.ignore": ["visits", "spent"], "data.target": "churn"}
CHURN = {**TABLE, "model.kind": "logistic"}
VISITS = {**TABLE, "data.ignore": ["churn", "spent"], "data.target": "visits", "model.kind": "poisson"}
SPENT = {**TABLE, "data.ignore": ["churn", "visits"], "data.target": "spent", "model.kind": "least_squares"}
EXACT = {"method.kind": "lbfgs", "checkpoint.every": 1, "record.every": 4}
# Without deadlines the seed alone decides what is late, so these runs can be repeated.
GOSSIP = {
    "rounds": 12,
    "data.shards": 6,
    "checkpoint.every": 6,
    "topology.kind": "ring",
    "inject.kind": "bernoulli",
    "inject.probability": 0.3,
    "method.preconditioned": True,
    "method.gradient_deadline_s": np.inf,
    "method.message_deadline_s": np.inf,
}
EXPERIMENTS = {
    "l2": {**EXACT, **CHURN, "data.weights": "age"},
    "l1": {**EXACT, **CHURN, "model.l1": 0.01, "data.standardize": True},
    "poisson": {**EXACT, **VISITS, "model.l2": 0.01},
    "dependent": {**EXACT, **SPENT},
    "softmax": {**EXACT, **TABLE, "data.target": "town", "model.kind": "softmax"},
    "from_store": {**EXACT, "data.source": "store", "model.kind": "logistic"},
    "goco": {**GOSSIP, **CHURN, "method.kind": "goco"},
    "goco_rates": {**GOSSIP, **VISITS, "method.kind": "goco", "method.rates": "recent", "model.l2": 0.01},
    "push_pull": {**GOSSIP, **SPENT, "method.kind": "push_pull", "method.late_gradients": "reuse", "model.l2": 0.1},
}


def write_inputs():
    random, n = np.random.default_rng(0), 300
    town, income = random.integers(4, size=n), random.normal(size=n)
    age, days = random.integers(18, 80, n), random.integers(1500, size=n)
    score = income + 0.6 * town - 0.02 * age
    table = pd.DataFrame(
        {
            "town": np.array(["Aarau", "Bern", "Genève", "St. Gallen"])[town],
            "age": age,
            "income": np.where(random.random(n) < 0.1, np.nan, (5000 + 900 * income).round(2)),
            "joined": pd.Timestamp("2020-01-01") + pd.to_timedelta(days, "D"),
            "member": random.random(n) < 0.4,
            "visits": random.poisson(np.exp(0.4 * score)),
            "spent": (50 + 10 * score + random.normal(size=n)).round(2),
            "churn": np.where(score + random.logistic(size=n) > 0, "yes", "no"),
        }
    )
    table.to_csv("customers.csv", index=False)
    table.to_parquet("customers.parquet")
    wide = np.zeros((n, 40))
    wide[np.arange(n)[:, None], random.integers(40, size=(n, 4))] = 1.0
    dump_svmlight_file(wide, np.sign(wide @ random.normal(size=40) + random.logistic(size=n)), "words.svm")
    goco("shard", "customers.csv", "store", "--shards", "6", "--target", "churn")
    write_experiments(EXPERIMENTS)


def kind_of(solver):
    """Return what a solver holds: the kind of its next sum, and whether it has a loss."""
    steps, hessian = getattr(solver, "_steps", None), getattr(solver, "_hessian", None)
    kind = getattr(solver, "stage", type(steps)), getattr(steps, "diagonal", None) is None, solver.end_reason
    return *kind, solver.loss() is None, bool(hessian and hessian._weak)


def keep_first_checkpoint_of_each_kind(name):
    directory, seen = Path(f"{name}.checkpoints"), set()
    for checkpoint in reversed(checkpoint_files.complete_checkpoints(directory)):
        kind = None
        if EXPERIMENTS[name]["method.kind"] == "lbfgs":
            with mock.patch("goco_mpi.record.flatten._not_saved", lambda *_: [object.__new__(WorkerContext)]):
                stored = checkpoint_files.read_rank(checkpoint.path, 0)
            kind = kind_of(stored["state"].solver)
        if kind not in seen:
            shutil.copytree(checkpoint.path, f"{name}@{len(seen)}.checkpoints/{checkpoint.path.name}")
        seen.add(kind)
    shutil.rmtree(directory)


def write_runs():
    for name in EXPERIMENTS:
        with mock.patch.object(checkpoint_files, "remove_checkpoint"):
            goco_mpi.train(f"{name}.toml", out=name, callback=wait_for_checkpoint)
        on_root(keep_first_checkpoint_of_each_kind, name)
    on_root(shutil.copytree, "l2@3.checkpoints", "resumed.checkpoints")
    goco_mpi.train("l2.toml", overrides=["checkpoint.every=1000"], out="resumed", resume=True)
    on_root(shutil.rmtree, "resumed.checkpoints", True)


def write_fit(name, solvers="goco_mpi.core.solvers"):
    observe, seen = fit_run.FitRun.observe, set()

    def copy_directory(run, target, solver):
        run._await_writer()
        run._due_s = 0.0
        observe(run, target, solver)
        run._await_writer()
        if run.history and (target, kind_of(solver)) not in seen:
            shutil.copytree(f"fits/{name}", f"fits/{name}@{len(seen)}")
            seen.add((target, kind_of(solver)))

    # Few columns count as a large working set, so that the files stay small.
    few = mock.patch(f"{solvers}.l1_solver.MAX_WHOLE", 10) if name == "orthants" else contextlib.nullcontext()
    with mock.patch.object(fit_run.FitRun, "observe", copy_directory), few:
        return fitted(*FITS[name], out=f"fits/{name}").coef_.tolist()


@mock.patch.object(socket, "gethostname", lambda: "node0")
def write_expected():
    expected = {"runs": {}, "estimators": {}}
    for name in EXPERIMENTS:
        expected["runs"][name] = described_run(name, "customers.csv")
    for name, arguments in ESTIMATORS.items():
        model = fitted(*arguments)
        Path(f"{name}.pickle").write_bytes(pickle.dumps(model))
        expected["estimators"][name] = predictions(model, arguments[2])
    expected["fits"] = {name: write_fit(name) for name in FITS}
    expected["calls"] = {name: call() for name, call in CALLS.items()}
    Path("expected.json").write_text(json.dumps(expected))


if __name__ == "__main__":
    with archived():
        on_root(write_inputs)
        write_runs()
        on_root(run_alone, __file__, "write_expected")
