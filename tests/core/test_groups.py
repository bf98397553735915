"""The schedule in which groups of ranks average."""

import numpy as np
import pytest

from goco_mpi.core.schedule import groups, unreached


@pytest.mark.variants("all")
@pytest.mark.parametrize("size", [2, 4])
def test_any_number_of_ranks_comes_near_its_mean_in_one_period(size):
    for n_ranks in range(1, 41):
        schedule = groups(n_ranks, size)
        for links in schedule.rounds:
            assert all(links[target, source] == weight for (source, target), weight in links.items())
            assert np.bincount([source for source, _ in links], minlength=1).max() < max(size, 2 + n_ranks % 2)
        product = schedule.product().toarray()
        np.testing.assert_allclose(product.sum(axis=0), 1.0)
        assert np.linalg.norm(product - 1.0 / n_ranks, 2) < 0.75
        for frozen in range(n_ranks if n_ranks > 1 else 0):
            assert not unreached(schedule.flows(), np.delete(np.arange(n_ranks), frozen))


@pytest.mark.variants("all")
@pytest.mark.parametrize(("n_ranks", "size", "period"), [(2, 2, 1), (32, 2, 5), (3, 4, 1), (8, 4, 2), (64, 4, 3)])
def test_powers_of_the_size_get_the_exact_mean(n_ranks, size, period):
    schedule = groups(n_ranks, size)
    assert len(schedule.rounds) == period
    np.testing.assert_allclose(schedule.product().toarray(), 1.0 / n_ranks)
