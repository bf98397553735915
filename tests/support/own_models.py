"""A logistic regression as a model of the user, with the faults that its arguments ask for, and jobs that train it."""

import os
import subprocess
import sys

import numpy as np

SOURCE = """\
import os
import signal
from pathlib import Path

import numpy as np

RANK = int(os.environ.get("PMI_RANK") or os.environ.get("PMIX_RANK") or 0)


class Logistic:
    score_name = "accuracy"

    def __init__(self, dropout):
        table = np.load(Path(__file__).with_name("rows.npy"))
        self.features, self.targets, self.test = table[:400, :-1], table[:400, -1], table[400:]
        self.x0, self.dropout, self.n_calls = np.zeros(4), dropout, 0

    def loss(self, x, rows, weights):
        z = self.features[rows] @ x
        return weights @ (np.logaddexp(0.0, z) - self.targets[rows] * z)

    def gradient(self, x, rows, weights, out, seed):
        self.n_calls += 1
        features = self.features[rows] * (np.random.default_rng(seed).random((len(rows), 4)) >= self.dropout)
        out[:] = features.T @ (weights * (0.5 + 0.5 * np.tanh(features @ x / 2) - self.targets[rows]))

    def score(self, x, part):
        test = self.test[part]
        return ((test[:, :-1] @ x > 0) == test[:, -1]).sum(), len(test)


def build(seed, dropout=0.0):
    model = Logistic(dropout)
    return model
"""
EXPERIMENT = """
rounds = 60
model.kind = "net.py:build"
data = { partition = "by_label", shards = 6 }
method = { learning_rate = 0.5, batch_size = 16 }
record.every = 10
"""
SHARES = """\
import numpy as np


class Shares:
    '''The rows of shard k pull towards unit vector k. Parameter k is therefore the share of that shard.'''

    def __init__(self, seed, size=8):
        self.x0, self.targets = np.zeros(size), np.repeat(np.arange(8.0), 8)

    def loss(self, x, rows, weights):
        return weights @ ((x[:8] - np.eye(8)[rows // 8]) ** 2).sum(axis=1) / 2

    def gradient(self, x, rows, weights, out, seed):
        out[:] = 0.0
        out[:8] = weights @ (x[:8] - np.eye(8)[rows // 8])
"""
SHARES_EXPERIMENT = """
rounds = 200
model.kind = "shares.py:Shares"
data = { partition = "by_label", shards = 8 }
method = { learning_rate = 0.05, batch_size = 8 }
topology.kind = "complete"
"""
IN_BUILD, IN_GRADIENT = "    return model\n", "        self.n_calls += 1\n"
LIMIT_S = 120
WITH_RESULT = 0, 4
"""The exit codes of a run whose ranks do not wait for each other. On a busy machine it may be biased."""


def table():
    """Return 400 training rows and 101 test rows, each with four features and a label."""
    rng = np.random.default_rng(0)
    features = rng.standard_normal((501, 4))
    return np.column_stack([features, features @ [1.5, -1.0, 0.5, 0.0] + rng.logistic(size=501) > 0])


def accuracy(params):
    test = table()[400:]
    return np.mean((test[:, :-1] @ params > 0) == test[:, -1])


def optimum():
    from sklearn.linear_model import LogisticRegression

    train = table()[:400]
    return LogisticRegression(C=1e12, fit_intercept=False, tol=1e-12).fit(train[:, :-1], train[:, -1]).coef_[0]


def write(directory, in_build="", in_gradient="", replaced=("", "")):
    """Write the model with further statements, its data, and an experiment. Return the lines of the model."""
    assert replaced[0] in SOURCE
    source = SOURCE.replace(*replaced)
    if in_build:
        source = source.replace(IN_BUILD, f"    {in_build}\n{IN_BUILD}")
    if in_gradient:
        source = source.replace(IN_GRADIENT, f"{IN_GRADIENT}        {in_gradient}\n")
    (directory / "net.py").write_text(source)
    (directory / "e.toml").write_text(EXPERIMENT)
    np.save(directory / "rows.npy", table())
    return [line.strip() for line in source.splitlines()]


def write_shares(directory):
    """Write a model whose parameters are the shares of the shards in the result. Return its experiment."""
    (directory / "shares.py").write_text(SHARES)
    (directory / "shares.toml").write_text(SHARES_EXPERIMENT)
    return directory / "shares.toml"


def place(lines, statement):
    """Return how a message names the line of a statement."""
    return f"net.py, line {lines.index(statement) + 1}: {statement}"


def goco(directory, *words, launcher=(), code=0, **variables):
    """Run a command, and return its output."""
    done = subprocess.run(
        [*launcher, sys.executable, "-m", "goco_mpi", *map(str, words)],
        cwd=directory,
        env=os.environ | {"OMP_NUM_THREADS": "1", "COLUMNS": "200"} | variables,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=LIMIT_S,
    )
    assert done.returncode in (code if isinstance(code, tuple) else (code,)), done.stdout
    assert "Traceback" not in done.stdout, done.stdout
    return done.stdout


def settings(*keys):
    return [f"--set={key}" for key in keys]
