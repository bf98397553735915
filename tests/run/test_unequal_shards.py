"""Healthy ranks with more rows than others keep their gradients, on real ranks."""

import time

import numpy as np
import pytest

from goco_mpi import minimize

N_ROUNDS = 12


class TimePerRow:
    def loss(self, x, shard):
        return 0.5 * np.mean((x - shard) ** 2)

    def gradient(self, x, shard, out):
        time.sleep(1e-3 * len(shard))  # stands for the work
        np.subtract(x, shard.mean(), out=out)


@pytest.mark.medium
@pytest.mark.mpi(min_size=3)
@pytest.mark.ranks(3)
@pytest.mark.parametrize("kind", ["dgd", "sgc"])
def test_the_rank_with_most_rows_counts_in_most_rounds(session, kind):
    shards = [np.full(150 if rank == 1 else 2, float(rank)) for rank in range(session.size)]
    keys = {"method": {"kind": kind, "learning_rate": 0.1}, "placement": {"replication": 1}}
    result = minimize(TimePerRow(), np.zeros(1), shards=shards, rounds=N_ROUNDS, **keys)
    assert min(rank["gradients"] for rank in result.ranks) > N_ROUNDS / 2
