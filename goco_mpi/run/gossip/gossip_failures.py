"""Go on with the exchange of vectors after ranks have failed.

A method that conserves a sum loses a part of it with the rank, and an agreed restart would wait for the slowest. So
each rank restarts alone, and only uses messages whose sender knows of as many failures. No edges are added, as
exponential graphs stay connected. A replay would need all received vectors.
"""

import numpy as np

from goco_mpi.core.methods import Encoding
from goco_mpi.core.rounds import RankRounds
from goco_mpi.core.survivors import Survivors
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.run.rank_failures import RankFailureHandler


class GossipFailureHandler(RankFailureHandler):
    """Also gives the rank its new encoding weights, with the shorter steps that they need."""

    def _adapt(self, rank: Rounds, survivors: Survivors) -> None:
        assert isinstance(rank, RankRounds)
        worker = rank.context.worker
        weights = survivors.weights[worker, self._layout.placement.shards_of(worker)]
        if not np.array_equal(weights, self._local.weights):
            rank.encoding = Encoding(weights)
        if self._layout.config.method.learning_rate is None:
            rank.step_scale = survivors.step_scale
        rank.remove_failed(survivors.alive)
