"""No test score comes from rows that a warm start has seen. The labels are coin flips, so an honest score is 50 %."""

import json
from pathlib import Path

import numpy as np
import pytest

from goco_mpi import train

MODEL = """
import numpy as np

class Noise:
    def __init__(self, seed, fixed=False):
        x, y = np.load("t.npz").values()
        test, train = np.split(np.random.default_rng(0 if fixed else seed).permutation(len(y)), [100])
        self.x, self.targets, self.test, self.x0 = x[train], y[train], (x[test], y[test]), np.zeros(x.shape[1])

    def loss(self, w, rows, weights):
        return weights @ np.logaddexp(0, -self.targets[rows] * (self.x[rows] @ w))

    def gradient(self, w, rows, weights, out, seed):
        return -weights * self.targets[rows] / (1 + np.exp(self.targets[rows] * (self.x[rows] @ w))) @ self.x[rows]

    def score(self, w, part):
        x, y = self.test
        return float((np.sign(x[part] @ w) == y[part]).sum()), len(y[part])
"""
LINEAR = {"data": {"source": "t.npz"}, "model": {"kind": "logistic", "l2": 0.01, "search": False}}
GOSSIP = LINEAR | {"rounds": 4, "method": {"kind": "dgd", "learning_rate": 0.1}}


@pytest.fixture(autouse=True)
def noise(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    np.savez("t.npz", features=rng.normal(size=(500, 600)), targets=rng.choice([-1.0, 1.0], 500))


def has_scores(result):
    return result.test_score is not None or any(row["test_score"] is not None for row in result.history)


def test_start_from_all_rows_only_scores_at_the_optimum():
    cold = train(LINEAR, out="first")
    assert not has_scores(train(LINEAR | {"rounds": 1}, warm_start="first"))
    assert not has_scores(train(GOSSIP, warm_start="first"))
    assert train(LINEAR, warm_start="first").test_score == pytest.approx(cold.test_score, abs=0.011)


@pytest.mark.parametrize("source", ["first", "first.checkpoints"])
def test_only_the_same_division_keeps_its_score(source):
    train(GOSSIP | {"checkpoint": {"every": 2}}, out="first")
    assert train(GOSSIP, warm_start=source).test_score < 0.65
    for keys in ({"seed": 1}, {"data": {"source": "t.npz", "test_fraction": 0.5}}):
        assert not has_scores(train(GOSSIP | keys, warm_start=source))
    x, y = np.load("t.npz").values()
    assert train(GOSSIP, warm_start=source, out="same").test_score < 0.65
    np.savez("t.npz", features=x[::-1], targets=y[::-1])
    assert not has_scores(train(GOSSIP, warm_start=source, out="reversed"))
    assert not has_scores(train(GOSSIP, warm_start=source))
    assert not has_scores(train(LINEAR | {"rounds": 1}, warm_start=source))
    np.savez("t.npz", features=x[20:], targets=y[20:])
    assert not has_scores(train(GOSSIP, warm_start=source))


def test_resumed_and_later_runs_have_no_score_either():
    train(GOSSIP | {"seed": 1}, out="first")
    train(GOSSIP, warm_start="first", out="second")
    assert not has_scores(train(GOSSIP | {"rounds": 8}, out="second", resume=True))
    assert json.loads(Path("second/run.json").read_text())["result"]["knows_test_rows"]
    assert not has_scores(train(GOSSIP, warm_start="second"))


@pytest.mark.parametrize(("seed", "fixed", "is_scored"), [(0, False, True), (1, False, False), (1, True, True)])
def test_own_model_needs_the_same_training_rows(seed, fixed, is_scored):
    Path("noise.py").write_text(MODEL)
    model = {"kind": "noise.py:Noise", "arguments": {"fixed": fixed}}
    keys = {"rounds": 5, "model": model, "method": {"learning_rate": 0.5}}
    train(keys, out="first")
    assert has_scores(train(keys | {"seed": seed}, warm_start="first")) == is_scored
