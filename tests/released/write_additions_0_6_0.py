"""Write those files of version 0.6.0 that ``write_files_0_6_0.py`` leaves out into an archive.

Run it with the Python in which a clone of that release is installed, and never again for it::

    mpiexec -n 3 python tests/released/write_additions_0_6_0.py tests/released/files-additions-0.6.0.tar.xz

==================================  ===========================================================================
``median.py``, ``own.toml``         a model of the user, and its experiment
``own/``                            its whole run on 3 ranks
``gap*``                            that run until round 12, in three jobs of which the second has left no record
``signs/``                          a run whose target has a currency sign
``nested/``, ``nested@kept.*``      a path with weak penalties on nested columns, and a checkpoint with their groups
``large/``, ``large@kept.*``        an approximate search with a hashed column, and a checkpoint after its choice
==================================  ===========================================================================

The last three are from one process. The table of ``large`` is not stored, as `write_clicks` writes it again.
"""

import shutil
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
from stored_states import fields_in

import goco_mpi

MODEL = '''\
import numpy as np


class Median:
    """A regression with the absolute error."""

    score_name, loss_rows = "absolute error", 100

    def __init__(self, seed, noise):
        random = np.random.RandomState(seed)  # its numbers never change
        features = random.standard_normal((300, 3))
        targets = features @ [1.0, -0.5, 0.2] + noise * random.standard_t(2, 300)
        self.features, self.targets, self.x0 = features[60:], targets[60:], np.full(3, 0.1)
        self.test_features, self.test_targets = features[:60], targets[:60]

    def loss(self, x, rows, weights):
        return weights @ np.abs(self.features[rows] @ x - self.targets[rows])

    def gradient(self, x, rows, weights, out, seed):
        return (weights * np.sign(self.features[rows] @ x - self.targets[rows])) @ self.features[rows]

    def score(self, x, part):
        errors = np.abs(self.test_features[part] @ x - self.test_targets[part])
        return errors.sum(), len(errors)

    def state(self, x):
        return {"slopes": x}
'''
OWN = {
    **{"edition": 4, "rounds": 16, "data.shards": 6, "record.every": 2, "checkpoint.every": 1000},
    **{"model.kind": "median.py:Median", "model.arguments.noise": 0.5, "topology.kind": "ring"},
    **{"method.learning_rate": 0.1, "method.batch_size": 8, "inject.kind": "bernoulli", "inject.probability": 0.3},
    **{"method.gradient_deadline_s": np.inf, "method.message_deadline_s": np.inf},
}
SHOPS = {"edition": 4, "data.source": "shops.csv", "data.columns": ["region", "shop", "x"]}
OF_ONE_PROCESS = {
    "signs": {**SHOPS, "data.target": "spent", "data.numbers": ["spent"], "model.kind": "least_squares"},
    "nested": {
        **{**SHOPS, "data.target": "churn", "model.kind": "logistic"},
        **{"path.penalty": "l2", "path.values": [1e-2, 1e-4, 1e-5], "path.folds": 2},
    },
    "large": {
        **{"edition": 4, "data.source": "clicks.csv", "data.target": "click", "data.test_fraction": 0.0},
        **{"data.max_categories": 2100, "data.n_categories.user": 3000, "model.kind": "logistic", "model.search": True},
    },
}
KEPT_FIELDS = {"nested": "PathState.nested=", "large": "PathScores.between="}


def write_shops():
    rng = np.random.default_rng(0)
    shop, x = rng.integers(12, size=360), rng.normal(size=360).round(2)
    churn = (x + shop // 4 + rng.logistic(size=360) > 1.0) & (shop != 5)
    spent = [f"${amount:,.2f}" for amount in 1500 + 100 * (x + shop + rng.normal(size=360))]
    table = {"region": [f"region {k // 4}" for k in shop], "shop": [f"shop {k}" for k in shop], "x": x}
    pd.DataFrame(table | {"churn": churn, "spent": spent}).to_csv("shops.csv", index=False)


def write_clicks():
    """Write the smallest table that counts as large. The numbers of this generator never change."""
    random, n_rows = np.random.RandomState(0), 100_000
    user, age = random.randint(3000, size=n_rows), random.randint(18, 80, size=n_rows)
    click = random.randint(30, size=3000)[user] + age // 2 > random.randint(100, size=n_rows)
    pd.DataFrame({"user": [f"u{k}" for k in user], "age": age, "click": click * 1}).to_csv("clicks.csv", index=False)


def write_run_of_one_process(name):
    from mpi4py import MPI
    from write_files import keep_first_checkpoint_of_each_moment, wait_for_checkpoint

    def moment_of(checkpoint):
        fields = fields_in({str(file): file.read_bytes() for file in checkpoint.path.iterdir()})
        return "kept" if KEPT_FIELDS.get(name) in fields else "other"

    with mock.patch("goco_mpi.record.checkpoint_files.remove_checkpoint"):
        keys = ["checkpoint.every=1"]
        goco_mpi.train(f"{name}.toml", overrides=keys, out=name, comm=MPI.COMM_SELF, callback=wait_for_checkpoint)
    keep_first_checkpoint_of_each_moment(name, moment_of)
    shutil.rmtree(f"{name}@other.checkpoints")
    assert Path(f"{name}@kept.checkpoints").exists() == (name in KEPT_FIELDS)


if __name__ == "__main__":
    from write_files import archived, on_root, write_experiments

    with archived():
        on_root(Path("median.py").write_text, MODEL)
        on_root(write_experiments, {"own": OWN, **OF_ONE_PROCESS})
        goco_mpi.train("own.toml", out="own")
        on_root(shutil.rmtree, "own.checkpoints")
        goco_mpi.train("own.toml", overrides=["rounds=4"], out="gap")
        on_root(shutil.copytree, "gap", "first")
        goco_mpi.train("own.toml", overrides=["rounds=8"], out="gap", resume=True)
        on_root(shutil.rmtree, "gap")
        on_root(shutil.move, "first", "gap")
        goco_mpi.train("own.toml", overrides=["rounds=12"], out="gap", resume=True)
        on_root(write_shops)
        on_root(write_clicks)
        for name in OF_ONE_PROCESS:
            on_root(write_run_of_one_process, name)
        on_root(Path("clicks.csv").unlink)
