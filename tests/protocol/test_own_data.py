"""Late gradients with and without a direction of their own."""

import numpy as np
import pytest

from goco_mpi.protocol.own_data import OwnData

pytestmark = pytest.mark.variants("all")


def n_until_found(pairs):
    own_data = OwnData()
    for number, pair in enumerate(pairs, 1):
        own_data.compare(*pair)
        if own_data.is_found:
            return number
    return None


@pytest.mark.parametrize("scale", [1e-200, 1.0, 1e200])
def test_a_direction_of_its_own_is_found_below_the_noise(scale):
    rng = np.random.default_rng(0)
    own = 0.7 * rng.normal(size=300)
    assert n_until_found((scale * (own + rng.normal(size=300)), rng.normal(size=300)) for _ in range(20)) <= 12


@pytest.mark.parametrize("n_numbers", [1, 3, 300])
@pytest.mark.parametrize("noise", [0.0, 1.0, 100.0])
def test_the_same_data_are_not_taken_for_own_ones(n_numbers, noise):
    """The true gradient turns, and the late one is older than the others'."""
    rng = np.random.default_rng(0)
    phases = rng.uniform(0.0, 2.0 * np.pi, n_numbers)

    def gradient(step):
        return np.sin(0.3 * step + phases) + noise * rng.normal(size=n_numbers)

    assert n_until_found((gradient(step - 1), gradient(step)) for step in range(500)) is None


def test_useless_gradients_and_another_length_keep_the_evidence():
    short, long = tuple(np.eye(2)), tuple(np.eye(3)[:2])
    useless = [(np.array([np.inf, 0.0]), short[1]), (short[0], np.full(2, np.nan)), (short[0], np.zeros(2))]
    assert n_until_found([short] * 8 + useless + [long] * 20) == 8 + 3 + 6
