"""The curve of a search for the penalty."""

import numpy as np
import pytest
from scipy import stats

from goco_mpi.report.penalty_path import PenaltyPath


@pytest.mark.parametrize("scale", [1e200, 1.0])
def test_the_folds_give_a_standard_error_at_any_scale(scale):
    scores = -np.random.default_rng(0).random((5, 2, 3))
    path = PenaltyPath({"criterion": "r2", "scores": scale * scores, "best": (0, 0)}, "poisson")
    means, errors = path.curve()
    np.testing.assert_allclose(means / scale, scores.mean(axis=0))
    np.testing.assert_allclose(errors / scale, stats.sem(scores))
