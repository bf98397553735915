"""Write one of each file that a release stores into an archive, which later versions must open.

Run it with the Python in which the release is installed, and never again for that release::

    mpiexec -n 3 python tests/released/write_files.py tests/released/files-0.1.0.tar.xz

============================  =====================================================================================
``NAME.toml``, ``NAME/``      an experiment, and its whole run on 3 ranks
``NAME@WHEN.checkpoints/``    one checkpoint from the middle of that run
``stopped*``, ``resumed/``    a run that ended early with its checkpoints, and a run that continued from a checkpoint
``warm/``, ``simulated/``     a run with ``--warm-start``, and one of ``goco simulate``
``running.status/``           the status files of a job in its rounds
``*_store/``                  shard stores
``*.pickle``                  fitted estimators
``expected.json``             what the release predicted from runs and estimators
============================  =====================================================================================
"""

import contextlib
import io
import json
import os
import pickle
import platform
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import pandas as pd
from goco_command import goco
from mpi4py import MPI
from sklearn.datasets import dump_svmlight_file

import goco_mpi
from goco_mpi.record import checkpoint_files, status_files

HERE = Path(__file__).parent.absolute()
WORLD = MPI.COMM_WORLD
COLUMNS = ["age", "income", "ratio"]
STAGES = ("sample", "newton", "all")

LABELS = {"data.source": "labels.csv", "data.target": "churn", "model.kind": "logistic"}
SCALED = {**LABELS, "data.standardize": True}
SYNCHRONOUS = {**SCALED, "seed": 3, "rounds": 12, "data.shards": 6, "record.every": 4, "checkpoint.every": 6}
# Without deadlines the seed alone decides what is late or lost, so these runs can be repeated.
GOSSIP = {
    **SYNCHRONOUS,
    "topology.kind": "ring",
    "inject.kind": "bernoulli",
    "inject.probability": 0.3,
    "inject.message_loss": 0.25,
    "method.gradient_deadline_s": np.inf,
    "method.message_deadline_s": np.inf,
}
REUSE = {**GOSSIP, "method.late_gradients": "reuse"}
EXACT = {"method.kind": "lbfgs", "checkpoint.every": 1, "record.every": 2}
EXPERIMENTS = {
    "goco": {**GOSSIP, "method.kind": "goco", "method.max_age": 2},
    "goco_batches": {**REUSE, "method.kind": "goco", "method.batch_size": 5},
    "goco_rates": {**GOSSIP, "method.kind": "goco", "method.rates": "recent", "method.late_gradients": "partial"},
    "dgd": {**GOSSIP, "method.kind": "dgd"},
    "push_sum": {**REUSE, "method.kind": "push_sum"},
    "push_pull": {**REUSE, "method.kind": "push_pull"},
    "exact_diffusion": {**REUSE, "method.kind": "exact_diffusion"},
    "chebyshev": {**SYNCHRONOUS, "method.kind": "chebyshev", "method.gossip_rounds": 3},
    "qg_momentum": {**GOSSIP, "method.kind": "qg_momentum"},
    "choco_top_k": {**GOSSIP, "method.kind": "choco", "method.compression": "top_k", "method.compression_ratio": 0.5},
    "choco_quantize": {**REUSE, "method.kind": "choco", "method.compression": "quantize"},
    "allreduce": {**SYNCHRONOUS, "method.kind": "allreduce"},
    "allreduce_lbfgs": {**SYNCHRONOUS, "method.kind": "allreduce", "method.solver": "lbfgs"},
    "gradient_coding": {**SYNCHRONOUS, "method.kind": "gradient_coding", "placement.kind": "cyclic"},
    "sgc": {**SYNCHRONOUS, "method.kind": "sgc", "method.late_gradients": "wait"},
    "lbfgs": {**EXACT, **LABELS},
    "lbfgs_standardized": {**EXACT, **SCALED, "model.l2": 0.01},
    "lbfgs_softmax": {**EXACT, "data.source": "classes.csv", "data.standardize": True},
    "lbfgs_regression": {**EXACT, "data.source": "numbers.csv", "model.kind": "least_squares", "model.l2": 0.1},
    "lbfgs_sparse": {**EXACT, "data.source": "sparse.svm", "model.kind": "logistic", "data.standardize": True},
    "lbfgs_wide": {**EXACT, "data.source": "wide.svm", "model.kind": "logistic", "data.intercept": False},
    "lbfgs_dense_store": {**EXACT, "data.source": "dense_store", "model.kind": "logistic", "data.standardize": True},
    "lbfgs_sparse_store": {**EXACT, "data.source": "sparse_store", "model.kind": "logistic"},
    "slow_rank": {
        **SCALED,
        "rounds": 30,
        "method.kind": "goco",
        "inject.kind": "slow",
        "inject.ranks": [1],
        "inject.factor": 10.0,
        "inject.work_s": 0.002,
        "record.timeline": True,
        "record.optimum": True,
    },
}
STORES = {"dense_store": "labels.csv", "sparse_store": "sparse.svm"}


def write_inputs():
    random = np.random.default_rng(0)
    normal = random.normal(size=(1400, 3))  # enough rows for rounds on a sample of them
    score = normal @ [2.0, -1.0, 0.5] + random.logistic(size=len(normal))
    table = pd.DataFrame((normal * [10.0, 100.0, 0.1] + [40.0, 300.0, 0.0]).round(2), columns=COLUMNS)
    table.assign(churn=np.where(score > 0.5, "yes", "no")).to_csv("labels.csv", index=False)
    table.assign(target=np.digitize(score, [-1, 1]) * 10)[:200].to_csv("classes.csv", index=False)
    table.assign(target=(score + 7).round(2))[:600].to_csv("numbers.csv", index=False)
    sparse = (normal * (random.random(normal.shape) < 0.6) * [1, 5, 0.2]).round(2)[:200]
    dump_svmlight_file(sparse, np.sign(score[:200]), "sparse.svm", zero_based=False)
    wide = np.zeros((200, 2100))  # too many columns for a Hessian
    wide[:, [0, 700, 2099]] = sparse
    dump_svmlight_file(wide, np.sign(score[:200]), "wide.svm", zero_based=False)
    goco("shard", "labels.csv", "dense_store", "--shards", "6", "--target", "churn")
    goco("shard", "sparse.svm", "sparse_store", "--shards", "6", "--dtype", "float32")
    write_experiments(EXPERIMENTS)


def write_experiments(experiments: dict[str, dict[str, Any]]) -> None:
    for name, keys in experiments.items():
        lines = [f"{key} = {json.dumps(value).replace('Infinity', 'inf')}\n" for key, value in keys.items()]
        Path(f"{name}.toml").write_text("".join(lines))


def moment_of(checkpoint):
    """Return the stage of lbfgs in a checkpoint, and what it knows by then."""
    if checkpoint.document["config"]["method"]["kind"] != "lbfgs":
        return "middle"
    state = checkpoint_files.read_rank(checkpoint.path, 0)["state"]
    if state.end_reason:
        return "ended"
    return STAGES[state.stage] + ("_first" if state.gradient is None else "_pairs" if state.pairs else "_second")


def keep_first_checkpoint_of_each_moment(name, moment_of=moment_of):
    directory = Path(f"{name}.checkpoints")
    for checkpoint in reversed(checkpoint_files.complete_checkpoints(directory)):
        kept = Path(f"{name}@{moment_of(checkpoint)}.checkpoints")
        if not kept.exists():
            shutil.copytree(checkpoint.path, kept / checkpoint.path.name)
    shutil.rmtree(directory, ignore_errors=True)


def wait_for_checkpoint(round_, params):
    time.sleep(0.1)  # a checkpoint is skipped while the previous one is being written


def copy_status(round_, params):
    time.sleep(status_files.PERIOD_S / 2)
    if round_ == 8 and WORLD.rank == 0:
        shutil.copytree("warm.status", "running.status", ignore=shutil.ignore_patterns(".*", "claim"))


def on_root(function, *arguments):
    if WORLD.rank == 0:
        function(*arguments)
    request = WORLD.Ibarrier()
    while not request.Test():
        time.sleep(0.01)


def write_runs():
    for name in EXPERIMENTS:
        with mock.patch.object(checkpoint_files, "remove_checkpoint"):
            goco_mpi.train(f"{name}.toml", out=name, callback=wait_for_checkpoint if "lbfgs" in name else None)
        on_root(keep_first_checkpoint_of_each_moment, name)
    goco_mpi.train("lbfgs_standardized.toml", overrides=["rounds=3"], out="stopped", callback=wait_for_checkpoint)
    on_root(shutil.copytree, "goco@middle.checkpoints", "resumed.checkpoints")
    goco_mpi.train("goco.toml", out="resumed", resume=True)
    goco_mpi.train("goco.toml", out="warm", warm_start="dgd", callback=copy_status)
    on_root(goco, "simulate", "goco.toml", "--ranks", "3", "--out", "simulated")


def fit_estimators():
    labels, classes, numbers = (pd.read_csv(f"{name}.csv") for name in ("labels", "classes", "numbers"))
    return {
        "logistic": goco_mpi.LogisticRegression(C=0.5, class_weight="balanced").fit(labels[COLUMNS], labels.churn),
        "softmax": goco_mpi.LogisticRegression().fit(classes[COLUMNS], classes.target),
        "ridge": goco_mpi.Ridge(alpha=2.0).fit(numbers[COLUMNS], numbers.target),
        "linear": goco_mpi.LinearRegression().fit(numbers[COLUMNS], numbers.target),
        "pca": goco_mpi.PCA(n_components=2).fit(numbers[COLUMNS]),
        "loaded": goco_mpi.load_model("lbfgs_standardized"),
    }


def described_run(name: str, data: str) -> dict[str, Any]:
    model = goco_mpi.load_model(name)
    return {
        "data": data,
        "printed": goco("predict", name, data),
        "coef": model.coef_.tolist(),
        "intercept": np.asarray(model.intercept_).tolist(),
    }


def write_expected(estimators):
    expected = {"runs": {}, "estimators": {}}
    for name, keys in EXPERIMENTS.items():
        expected["runs"][name] = described_run(name, STORES.get(keys["data.source"], keys["data.source"]))
    rows = pd.read_csv("labels.csv")[COLUMNS][:20]
    for name, model in estimators.items():
        Path(f"{name}.pickle").write_bytes(pickle.dumps(model))
        calls = [call for call in ("predict", "predict_proba", "transform") if hasattr(model, call)]
        expected["estimators"][name] = {call: getattr(model, call)(rows).tolist() for call in calls}
    Path("expected.json").write_text(json.dumps(expected))


def pack(archive):
    with tarfile.open(archive, "w:xz") as packed:
        for path in sorted(path for path in Path().rglob("*") if path.is_file()):
            content = path.read_bytes()
            for private in (Path.cwd(), Path(goco_mpi.__file__).parent, sys.prefix, f'"{platform.node()}"'):
                assert str(private).encode() not in content, f"{path} contains {private}"
            entry = tarfile.TarInfo(str(path))
            entry.size = len(content)
            packed.addfile(entry, io.BytesIO(content))


def run_alone(file: str, function: str) -> None:
    """Call a function of a program in a process that is no rank."""
    program = f"from {Path(file).stem} import {function}; {function}()"
    path = f"{HERE}:{Path(goco_mpi.__file__).parents[1]}"
    subprocess.run([sys.executable, "-c", program], env={"PYTHONPATH": path, "OMP_NUM_THREADS": "1"}, check=True)


@contextlib.contextmanager
def archived() -> Iterator[None]:
    """Work in an empty directory without the names of this machine, and pack it into the archive of the command."""
    archive = Path(sys.argv[1]).absolute()
    with (
        tempfile.TemporaryDirectory() as scratch,
        mock.patch.object(MPI, "Get_processor_name", lambda: f"node{WORLD.rank}"),
        mock.patch.object(platform, "platform", platform.system),
        mock.patch.object(sys, "argv", ["goco"]),
    ):
        os.chdir(WORLD.bcast(scratch))
        yield
        on_root(pack, archive)


if __name__ == "__main__":
    with archived():
        on_root(write_inputs)
        write_runs()
        on_root(write_expected, fit_estimators())
