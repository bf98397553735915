"""A model as an object, whose results are known."""

import numpy as np
import pytest

SCORED = {
    "rounds": 5,
    "data": {"partition": "by_label"},
    "topology": {"kind": "ring"},
    "method": {"kind": "dgd", "learning_rate": 0.1, "late_gradients": "wait", "mixing_matrix": "lazy_metropolis"},
    "record": {"rank_scores": True},
}


class Points:
    """A row's loss is half its squared distance. The score is the first parameter, and the test loss the second."""

    def __init__(self, n_rows=32):
        self.points = np.random.default_rng(0).standard_normal((n_rows, 2)) + 3.0
        self.x0, self.targets, self.n_scored = np.zeros(2), self.points[:, 0], 0
        self.columns, self.batches = {"speaker": np.array(list("abcd") * (n_rows // 4))}, set()

    def loss(self, x, rows, weights):
        self.n_scored += len(rows)
        return weights @ np.square(x - self.points[rows]).sum(axis=1) / 2

    def gradient(self, x, rows, weights, out, seed):
        self.batches.add(tuple(rows))
        return weights @ (x - self.points[rows])

    def score(self, x, part):
        n_rows = len(range(10)[part])
        return n_rows * x[0], n_rows, n_rows * x[1]


def assert_scores_of_ranks(result):
    last, firsts = result.history[-1], result.stacked_params[:, 0]
    found = [last[name] for name in ("test_score", "test_loss", "rank_score_mean", "rank_score_min", "rank_score_max")]
    assert found == pytest.approx([*result.x, firsts.mean(), firsts.min(), firsts.max()])
    assert firsts.min() < firsts.max()
