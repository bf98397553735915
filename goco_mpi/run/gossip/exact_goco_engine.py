"""A run of exact GOCO, which is gossip with its own result."""

import dataclasses
import math
from collections.abc import Sequence

from goco_mpi.core.methods import State, WorkerContext
from goco_mpi.core.rounds import RankRounds
from goco_mpi.linear.remaining_error import Assessment
from goco_mpi.mpi.membership.large_messages import broadcast
from goco_mpi.protocol.observer import Observer
from goco_mpi.record.outcome import SOLVER_ENDS
from goco_mpi.run.finish import Evaluation, RankEnd, best_place
from goco_mpi.run.gossip.gossip_engine import GossipEngine
from goco_mpi.run.gossip.share_wait import ShareWait


class ExactGocoEngine(GossipEngine):
    """All ranks end with the parameters of the best one, which knows their remaining error. See `Engine`."""

    def _connect(self, context: WorkerContext, state: State, observers: list[Observer]) -> RankRounds:
        assert self.layout.grid is not None
        return super()._connect(context, state, [*observers, ShareWait(self.session.members, self.layout.grid.holders)])

    def _agree_on_end(self, ends: Sequence[RankEnd]) -> tuple[str, int]:
        """Also give all ranks the parameters of the best one. If it has ended by itself, that is the run's reason."""
        place = best_place(ends)
        best = ends[place]
        self.rank.adopt(broadcast(self.session.comm, self.rank.params, place))
        return (best.reason, best.round) if best.reason in SOLVER_ENDS else super()._agree_on_end(ends)

    def _assess(self, evaluation: Evaluation) -> Assessment | None:
        best = evaluation.ends[best_place(evaluation.ends)]
        if best.reason != "tolerance":
            return super()._assess(evaluation)
        found = evaluation.assess(None)
        return None if found is None else dataclasses.replace(found, error=-best.merit[1], allowed=math.inf)
