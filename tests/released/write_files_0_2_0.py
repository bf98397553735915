"""Write one of each file that version 0.2.0 stores into an archive, and the results of its calls.

Run it with the Python in which a clone of commit 6463762 is installed, and never again for that release::

    mpiexec -n 3 python tests/released/write_files_0_2_0.py tests/released/files-0.2.0.tar.xz

==============================  ===================================================================================
``NAME.toml``, ``NAME/``        an experiment, and its whole run on 3 ranks
``NAME@KIND.checkpoints/``      one checkpoint of that run for each set of classes in its state
``stopped*``, ``resumed/``      a path that ended early with its checkpoints, and a run that continued from one
``warm/``, ``running.status/``  a run with ``--warm-start``, and the status files during its rounds
``simulated/``, ``timed/``      runs of ``goco simulate``, without and with ``--time``
``sweep.toml``, ``sweep/``      a sweep and its directory
``fits/NAME/``                  the directory of a fit in one process; ``fits/NAME@stopped/`` after half of it
``store/``                      a shard store of a table with offsets
``init_*.toml``, ``examples/``  the experiment files of ``goco init``, and those of the clone
``*.pickle``                    fitted estimators, a loaded model, and a pipeline of ``to_sklearn``
``expected.json``               what the release predicted and returned
==============================  ===================================================================================
"""

import contextlib
import itertools
import json
import pickle
import re
import shutil
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import pandas as pd
import write_files
from calls_0_2_0 import DIRECTORIES, EXPERIMENT_FILES, FEATURES, FITS, INITS, OFFSETS, TABLE, rows_of
from goco_command import goco
from sklearn.datasets import dump_svmlight_file
from write_files import copy_status, keep_first_checkpoint_of_each_moment, on_root, wait_for_checkpoint

import goco_mpi

COLUMNS = {"data.source": TABLE, "data.columns": FEATURES}
CHURN = {**COLUMNS, "data.target": "churn", "model.kind": "logistic"}
SPENT = {**COLUMNS, "data.target": "spent", "model.kind": "least_squares"}
VISITS = {**COLUMNS, "data.target": "visits", "model.kind": "poisson", "model.l2": 0.01}
VISITS |= {f"data.{role}": name for role, name in OFFSETS.items()}
EXACT = {"checkpoint.every": 1, "record.every": 4}
PATH = {"checkpoint.every": 7, "path.folds": 2, "path.count": 4}
GOSSIP = {**write_files.GOSSIP, **CHURN, "method.kind": "goco"}
EXPERIMENTS = {
    "default": {**EXACT, **CHURN, "data.weights": "weight"},
    "counts": {**EXACT, **VISITS, "data.standardize": True},
    "softmax": {**EXACT, **COLUMNS, "data.columns": FEATURES[1:], "data.target": "town"},
    "sparse_l1": {**EXACT, "data.source": "words.svm", "model.kind": "logistic", "model.l1": 0.005},
    "from_store": {"data.source": "store", "model.kind": "poisson", "model.l2": 0.01},
    "path_l2": {**PATH, **CHURN, "path.penalty": "l2"},
    "path_l1": {**PATH, **SPENT, "path.penalty": "l1", "data.standardize": True},
    "exact": {**VISITS, "checkpoint.every": 2, "method.kind": "goco_exact", "method.message_deadline_s": np.inf},
    **{name: keys | CHURN for name, keys in write_files.EXPERIMENTS.items() if not name.startswith(("lbfgs", "slow"))},
    "preconditioned": {**GOSSIP, **VISITS, "method.preconditioned": True, "method.average": True},
    # The stated completion rates follow the deadline. The result depends on the clock.
    "slow_rank": {**write_files.EXPERIMENTS["slow_rank"], **CHURN, "rounds": 12, "method.gradient_deadline_s": 0.005},
}
SWEEP = 'ranks = 3\nbase = "dgd.toml"\n[grid]\nseed = [0, 1]\n'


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
    write_files.write_experiments(EXPERIMENTS)
    Path("sweep.toml").write_text(SWEEP)
    for name, arguments in INITS.items():
        Path(f"init_{name}.toml").write_text(goco("init", TABLE, *arguments))
    clone = Path(goco_mpi.__file__).parents[1]
    for example in clone.glob("examples/**/*.toml"):
        example.relative_to(clone).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(example, example.relative_to(clone))


def keep_first_checkpoint_of_each_kind(name: str) -> None:
    kinds: dict[frozenset[bytes], int] = {}

    def kind_of(checkpoint: Any) -> int:
        classes = frozenset(re.findall(rb"goco_mpi[\w.]+:\w+", (checkpoint.path / "rank00000.npz").read_bytes()))
        return kinds.setdefault(classes, len(kinds))

    keep_first_checkpoint_of_each_moment(name, kind_of)


def write_runs() -> None:
    for name in EXPERIMENTS:
        with mock.patch("goco_mpi.record.checkpoint_files.remove_checkpoint"):
            goco_mpi.train(f"{name}.toml", out=name, callback=None if name == "slow_rank" else wait_for_checkpoint)
        on_root(keep_first_checkpoint_of_each_kind, name)
    goco_mpi.train("path_l2.toml", overrides=["rounds=30", "checkpoint.every=1000"], out="stopped")
    on_root(shutil.copytree, "default@1.checkpoints", "resumed.checkpoints")
    goco_mpi.train("default.toml", overrides=["checkpoint.every=1000"], out="resumed", resume=True)
    goco_mpi.train("goco.toml", overrides=["checkpoint.every=1000"], out="warm", warm_start="dgd", callback=copy_status)


def write_fit(name: str) -> dict[str, Any]:
    from goco_mpi.estimators.fit_run import FitRun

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


@mock.patch("socket.gethostname", lambda: "node0")
@mock.patch("platform.platform", lambda: "Linux")
@mock.patch("sys.argv", ["goco"])
def write_expected() -> None:
    expected: dict[str, Any] = {"runs": {}, "estimators": {}}
    for name, keys in EXPERIMENTS.items():
        data = TABLE if keys["data.source"] == "store" else keys["data.source"]
        expected["runs"][name] = write_files.described_run(name, data)
        expected["runs"][name]["scores"] = json.loads(goco("score", name, data, "--json"))["model"]
    goco("simulate", "goco.toml", "--ranks", "3", "--out", "simulated")
    goco("simulate", "goco.toml", "--ranks", "3", "--out", "timed", "--time")
    goco("sweep", "sweep.toml", "--out", "sweep", "--jobs", "1")
    models = {name: fit.fitted() for name, fit in FITS.items()}
    expected["estimators"] = {name: FITS[name].described(model) for name, model in models.items()}
    of_tables = {"loaded": goco_mpi.load_model("default"), "pipeline": models["logistic"].to_sklearn()}
    expected["of tables"] = {
        name: model.predict_proba(rows_of("table")[:8]).tolist() for name, model in of_tables.items()
    }
    for name, model in (models | of_tables).items():
        Path(f"{name}.pickle").write_bytes(pickle.dumps(model))
    expected["fits"] = {name: write_fit(name) for name in DIRECTORIES}
    expected["experiment files"] = {name: call() for name, call in EXPERIMENT_FILES.items()}
    shutil.rmtree("simulation")
    shutil.rmtree("members")
    Path("expected.json").write_text(json.dumps(expected))


if __name__ == "__main__":
    with write_files.archived():
        on_root(write_inputs)
        write_runs()
        on_root(write_files.run_alone, __file__, "write_expected")
