"""Speed of consensus on different graphs, compared with closed forms."""

import itertools

import numpy as np
import pytest
from quadratic import Quadratic

from goco_mpi.core import mixing_matrix, topology

SEEDS = range(2)


def circulant_gap(n, offsets):
    """Return the spectral gap of a ring with chords and equal weights."""
    row = np.zeros(n)
    row[list({0, *offsets, *(-offset % n for offset in offsets)})] = 1.0
    values = np.sort(np.abs(np.fft.fft(row / row.sum())))
    return 1.0 - values[-2]


CLOSED_FORMS = {
    # On regular graphs W = (I + A) / (1 + degree). The eigenvalues of A are 2 cos(2 pi k / n) for a ring, and sums of
    # those for a product of rings.
    ("ring", 16): 2 / 3 * (1 - np.cos(2 * np.pi / 16)),
    ("torus", 16): 2 / 5 * (1 - np.cos(2 * np.pi / 4)),
    ("torus", 36): 2 / 5 * (1 - np.cos(2 * np.pi / 6)),
    ("hypercube", 16): 2 / 5,
    ("hypercube", 32): 2 / 6,
    ("star", 16): 1 / 16,
    ("exponential", 16): circulant_gap(16, [1, 2, 4, 8]),
    ("exponential", 20): circulant_gap(20, [1, 2, 4, 8, 16]),
}


@pytest.mark.variants(1)
@pytest.mark.parametrize(("kind", "n"), CLOSED_FORMS, ids=str)
@pytest.mark.parametrize("seed", SEEDS)
def test_consensus_distance_shrinks_at_the_rate_of_the_gap(kind, n, seed):
    problem = Quadratic(seed, n, topology={"kind": kind})
    matrix = problem.layout.mixing_matrix
    gap = CLOSED_FORMS[kind, n]
    assert mixing_matrix.spectral_gap(matrix) == pytest.approx(gap, abs=1e-12)
    # After one gradient step there is only gossip.
    rounds = int(np.ceil(12 / gap))
    distances = []

    def observe(t, x):
        distances.append(np.linalg.norm(x - x.mean(axis=0)))

    problem.run(lambda t: float(t == 0), rounds, observe)
    late = distances[rounds // 2 :]
    late = [one for one in late if one > 1e-10 * distances[1]]  # above rounding errors
    assert len(late) > 3
    rate = (late[-1] / late[0]) ** (1 / (len(late) - 1))
    # After many rounds only the slowest mode is left.
    assert rate == pytest.approx(1 - gap, rel=0.02)
    assert all(after <= (1 - gap) * before * (1 + 1e-9) for before, after in itertools.pairwise(late))


@pytest.mark.variants(1)
@pytest.mark.parametrize("seed", SEEDS)
def test_complete_graph_reaches_consensus_after_one_round(seed):
    problem = Quadratic(seed, 12, topology={"kind": "complete"})
    end = problem.run(0.1, 3, lambda t, x: None)
    assert np.abs(end).max() > 0.01
    np.testing.assert_allclose(end, np.tile(end.mean(axis=0), (12, 1)), rtol=0, atol=1e-15)


@pytest.mark.slow
@pytest.mark.parametrize("degree", [4, 6])
@pytest.mark.parametrize("seed", SEEDS)
def test_random_regular_graphs_have_nearly_the_best_gap(degree, seed):
    # The second largest eigenvalue of A is at least about 2 sqrt(d - 1) for any graph (Alon & Boppana), and hardly
    # larger for almost all graphs (Friedman, 2008).
    matrix = mixing_matrix.metropolis(topology.build("random_regular", 1024, degree=degree, seed=seed))
    best = 1 - (1 + 2 * np.sqrt(degree - 1)) / (1 + degree)
    assert best - 0.02 < mixing_matrix.spectral_gap(matrix) < best + 0.02
