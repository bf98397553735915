"""Write one of each file that a release stores into an archive, which later versions must open.

Run it with the Python in which the release is installed, and never again for that release::

    PYTHONPATH=tests/support mpiexec -n 3 python tests/released/write_files.py tests/released/files-RELEASE.tar.xz

Then add the release to ``released_files.py``. ``README.md`` lists the contents of an archive.
"""

import contextlib
import io
import itertools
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
import pytest
from goco_command import goco
from mpi4py import MPI
from sklearn.datasets import dump_svmlight_file
from stored_fits import DERIVED, DIRECTORIES, FEATURES, FITS, OF_THREE_RANKS, OFFSETS, TABLE, rows_of

import goco_mpi
from goco_mpi.estimators.fit_run import FitRun
from goco_mpi.record import checkpoint_files, status_files

HERE = Path(__file__).parent.absolute()
WORLD = MPI.COMM_WORLD

COLUMNS = {"data.source": TABLE, "data.columns": FEATURES}
CHURN = {**COLUMNS, "data.target": "churn", "model.kind": "logistic"}
SPENT = {**COLUMNS, "data.target": "spent", "model.kind": "least_squares"}
VISITS = {**COLUMNS, "data.target": "visits", "model.kind": "poisson", "model.l2": 0.01}
VISITS |= {f"data.{role}": name for role, name in OFFSETS.items()}
EXACT = {"model.search": False, "checkpoint.every": 1, "record.every": 4}
PATH = {"checkpoint.every": 7, "path.folds": 2, "path.count": 4}
SYNCHRONOUS = {**CHURN, "seed": 3, "rounds": 12, "data.shards": 6, "record.every": 4, "checkpoint.every": 6}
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
GOCO = {**GOSSIP, "method.kind": "goco"}
BINS = {"data.bins": ["age"], "data.pairs": DERIVED["pairs"]}
RATES = {"method.warmup_rounds": 8, "method.decay_at": [4, 10], "method.decay_factor": 0.5}
LINKS = [[], [[0, 1, 0.5], [1, 0, 0.5]], [[0, 1, 0.5], [1, 2, 0.5], [2, 0, 0.5]]]
WEIGHTS = [[0.75, 0.25, 0.0], [0.25, 0.5, 0.25], [0.0, 0.25, 0.75]]
EXPERIMENTS = {
    "default": {**EXACT, **CHURN, "data.weights": "weight"},
    "one_line": {"data.source": TABLE, "data.target": "churn", "checkpoint.every": 4},
    "counts": {**EXACT, **VISITS, "data.standardize": True},
    "softmax": {**EXACT, **COLUMNS, "data.columns": FEATURES[1:], "data.target": "town"},
    "sparse_l1": {**EXACT, "data.source": "words.svm", "model.kind": "logistic", "model.l1": 0.005},
    "from_store": {"data.source": "store", "model.kind": "poisson", "model.l2": 0.01},
    "path_l2": {**PATH, **CHURN, "path.penalty": "l2"},
    "path_l1": {**PATH, **SPENT, "path.penalty": "l1", "data.standardize": True},
    "exact": {**VISITS, "checkpoint.every": 2, "method.kind": "goco_exact", "method.message_deadline_s": np.inf},
    "search": {**CHURN, "checkpoint.every": 4, "model.search": True},
    "path_groups": {**PATH, **CHURN, "path.penalty": "l2", "data.groups": "years"},
    "path_time": {**PATH, **SPENT, "path.penalty": "l2", "data.time": "years"},
    "goco_momentum": {**GOCO, "method.momentum": 0.5},
    "derived": {**EXACT, **CHURN, **BINS},
    "errors": {**EXACT, **VISITS, **BINS, "model.l2": 0.0, "model.standard_errors": "robust"},
    "schedule": {**GOCO, "topology.kind": "schedule", "topology.schedule": LINKS},
    "one_peer": {**GOCO, "topology.kind": "one_peer"},
    "matrix": {**GOCO, "topology.kind": "matrix", "topology.matrix": WEIGHTS},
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
    "allreduce_momentum": {**SYNCHRONOUS, **RATES, "method.kind": "allreduce", "method.momentum": 0.5},
    "preconditioned": {**GOCO, **VISITS, "method.preconditioned": True, "method.average": True},
    "slow_rank": {
        **{**CHURN, "rounds": 12, "method.kind": "goco", "record.timeline": True, "record.optimum": True},
        **{"inject.kind": "slow", "inject.ranks": [1], "inject.factor": 10.0, "inject.work_s": 0.002},
    },
}
UNFINISHED = {"default": 4, "search": 12, "exact": 2, "goco": 6}
SWEEP = 'ranks = 3\nbase = "dgd.toml"\n[grid]\nseed = [0, 1]\n'
INITS = {
    "classes": ("--target", "churn"),
    "counts": ("--target", "visits", "--model", "poisson", "--set", "data.exposure=years"),
    "numbers": ("--target", "spent"),
    **{kind: ("--target", "churn", "--method", kind) for kind in ("goco", "goco_exact", "allreduce")},
}


def write_inputs() -> None:
    random, n = np.random.default_rng(0), 240
    # With only two categories in a column, the optimum of an L1 penalty would not be unique.
    town, code, month = random.integers([[3], [3], [4]], size=(3, n))
    age, income, years = random.integers(18, 80, n), random.normal(size=n), random.uniform(0.5, 2.0, n).round(1)
    score = income + 0.6 * town - 0.5 * code + 0.2 * month - 0.03 * age + 0.5 * years
    table = pd.DataFrame(
        {
            "town": np.array(["Aarau", "Bern", "Genève"])[town],
            "zip": np.array(["01067", "04109", "80331"])[code],
            "month": [f"2024-0{one + 1}" for one in month],
            "age": age,
            "income": np.where(random.random(n) < 0.1, np.nan, (50 + 9 * income).round(1)),
            "member": random.random(n) < 0.4,
            "years": years,
            "bonus": random.normal(0.0, 0.2, n).round(2),
            "weight": random.integers(1, 4, n),
            "visits": random.poisson(years * np.exp(0.4 * score)),
            "spent": (60 + 10 * score + 3 * random.normal(size=n)).round(1),
            "churn": np.where(score + random.logistic(size=n) > 0, "yes", "no"),
        }
    )
    table.to_csv(TABLE, index=False)
    table.to_parquet("policies.parquet")
    words = (random.random((n, 12)) < 0.2) * random.integers(1, 4, (n, 12))
    dump_svmlight_file(words, np.where(table.churn == "yes", 1, -1), "words.svm", zero_based=False)
    keys = [f"{key}={json.dumps(VISITS[key])}" for key in ("data.columns", "data.exposure", "data.offset")]
    goco("shard", TABLE, "store", "--shards", "6", "--target", "visits", *(f"--set={key}" for key in keys))
    write_experiments(EXPERIMENTS)
    Path("sweep.toml").write_text(SWEEP)
    for name, arguments in INITS.items():
        Path(f"init_{name}.toml").write_text(goco("init", TABLE, *arguments))


def write_experiments(experiments: dict[str, dict[str, Any]]) -> None:
    for name, keys in experiments.items():
        lines = [f"{key} = {json.dumps(value).replace('Infinity', 'inf')}\n" for key, value in keys.items()]
        Path(f"{name}.toml").write_text("".join(lines))


def keep_two_checkpoints(name: str) -> None:
    """Keep the middle one and the last one, so that a search has one before and one after its choice."""
    directory = Path(f"{name}.checkpoints")
    paths = sorted(checkpoint.path for checkpoint in checkpoint_files.complete_checkpoints(directory))
    for number, path in enumerate(sorted({paths[(len(paths) - 1) // 2], paths[-1]} if paths else ())):
        shutil.copytree(path, Path(f"{name}@{number}.checkpoints", path.name))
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


def write_runs() -> None:
    import unequal_nodes  # the process of write_expected lacks its folder

    for run, rounds in UNFINISHED.items():
        goco_mpi.train(f"{run}.toml", overrides=[f"rounds={rounds}"], out=f"{run}-unfinished")
    for name in EXPERIMENTS:
        with mock.patch("goco_mpi.record.checkpoint_files.remove_checkpoint"):
            goco_mpi.train(f"{name}.toml", out=name, callback=None if name == "slow_rank" else wait_for_checkpoint)
        on_root(keep_two_checkpoints, name)
    goco_mpi.train("path_l2.toml", overrides=["rounds=30", "checkpoint.every=1000"], out="stopped")
    on_root(shutil.copytree, "default@0.checkpoints", "resumed.checkpoints")
    goco_mpi.train("default.toml", overrides=["checkpoint.every=1000"], out="resumed", resume=True)
    goco_mpi.train("goco.toml", overrides=["checkpoint.every=1000"], out="warm", warm_start="dgd", callback=copy_status)
    with pytest.MonkeyPatch.context() as patch:
        unequal_nodes.pretend([1.0, 2.0, 1.0][WORLD.rank], rows_dominate=True, patch=patch.setattr)
        goco_mpi.train("from_store.toml", out="dealt")


def write_fit(name: str) -> dict[str, Any]:
    fit, observe, numbers = DIRECTORIES[name], FitRun.observe, itertools.count(1)
    model = fit.fitted(out=f"fits/{name}")
    n_iterations = len(json.loads(Path(f"fits/{name}/fit.json").read_text())["history"])

    def stop_after_half(run: FitRun, *arguments: Any) -> Any:
        run._await_writer()
        run._due_s = 0.0
        state = observe(run, *arguments)
        if next(numbers) > 1 and 2 * len(run.history) >= n_iterations:
            raise KeyboardInterrupt
        return state

    with mock.patch.object(FitRun, "observe", stop_after_half), contextlib.suppress(KeyboardInterrupt):
        fit.fitted(out=f"fits/{name}@stopped")
    assert not Path(f"fits/{name}@stopped/model.npz").exists()
    return fit.described(model)


def write_fit_of_three_ranks(name: str) -> dict[str, Any]:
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
            wait_for_checkpoint(None, None)  # rank 0 is not left behind
        return state

    with mock.patch.object(FitRun, "observe", copy_in_the_middle):
        model = fit.fitted(out=out)
    assert Path(f"{out}@stopped/checkpoint.npz").exists()
    return fit.described(model)


def add_expected(part: str, results: dict[str, Any]) -> None:
    file = Path("expected.json")
    file.write_text(json.dumps(json.loads(file.read_text()) | {part: results}))


def described_run(name: str, data: str) -> dict[str, Any]:
    model = goco_mpi.load_model(name)
    return {
        "data": data,
        "printed": goco("predict", name, data),
        "coef": model.coef_.tolist(),
        "intercept": np.asarray(model.intercept_).tolist(),
    }


@mock.patch("socket.gethostname", lambda: "node0")
@mock.patch("platform.platform", lambda: "Linux")
@mock.patch("sys.argv", ["goco"])
def write_expected() -> None:
    expected: dict[str, Any] = {"runs": {}, "estimators": {}}
    for name, keys in EXPERIMENTS.items():
        data = TABLE if keys["data.source"] == "store" else keys["data.source"]
        expected["runs"][name] = described_run(name, data)
        expected["runs"][name]["scores"] = json.loads(goco("score", name, data, "--json"))["model"]
    goco("simulate", "goco.toml", "--ranks", "3", "--out", "simulated")
    goco("simulate", "goco.toml", "--ranks", "3", "--out", "timed", "--time")
    goco("sweep", "sweep.toml", "--out", "sweep", "--jobs", "1")
    goco("sweep", "sweep.toml", "--out", "sweep", "--member", "0")
    models = {name: fit.fitted() for name, fit in FITS.items()}
    expected["estimators"] = {name: FITS[name].described(model) for name, model in models.items()}
    of_tables = {"loaded": goco_mpi.load_model("default"), "pipeline": models["logistic"].to_sklearn()}
    expected["of tables"] = {
        name: model.predict_proba(rows_of("table")[:8]).tolist() for name, model in of_tables.items()
    }
    for name, model in (models | of_tables).items():
        Path(f"{name}.pickle").write_bytes(pickle.dumps(model))
    expected["fits"] = {name: write_fit(name) for name in DIRECTORIES}
    expected["standard errors"] = list(goco_mpi.load_model("errors").coef_table()["standard_error"])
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
    with archived(), mock.patch("socket.gethostname", lambda: f"node{WORLD.rank}"):
        on_root(write_inputs)
        fits = {name: write_fit_of_three_ranks(name) for name in OF_THREE_RANKS}
        write_runs()
        on_root(run_alone, __file__, "write_expected")
        on_root(add_expected, "fits3", fits)
