"""With ``late_gradients = "partial"``, a shard of the user's objective counts as soon as it is computed."""

import numpy as np
import pytest

from goco_mpi.core.custom_objective import CustomObjective
from goco_mpi.core.gradient_work import GradientWork
from goco_mpi.core.stragglers import Injection, StragglerModel

pytestmark = pytest.mark.variants(4)


class Recorded:
    def __init__(self):
        self.shards = []

    def gradient(self, x, shard, out):
        self.shards.append(shard)
        out[:] = shard


@pytest.mark.parametrize("n_blocks", [1, 2, 3])
def test_deadline_keeps_every_computed_shard(n_blocks):
    local = CustomObjective(objective := Recorded(), 1, [1.0, 10.0, 100.0], np.ones(3), np.ones(3))
    work = GradientWork(0, local, StragglerModel(Injection(), 1), "partial")
    work.start(np.zeros(1), 0, 0)
    assert all(work.compute_block() for _ in range(n_blocks))
    found = work.cut()
    assert len(found.shards) == len(objective.shards) == n_blocks
    assert found.gradient.vector == [sum(objective.shards)]
