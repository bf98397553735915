"""A run of exact GOCO, which is gossip with its own result."""

import dataclasses
import math
import time
from collections.abc import Sequence
from typing import override

from goco_mpi.config.layout import ExactGocoLayout
from goco_mpi.core.exact_goco.method import ExactState
from goco_mpi.core.exact_goco.rounds import ExactGocoRounds, TurnWork
from goco_mpi.core.methods import WorkerContext
from goco_mpi.linear.remaining_error import Assessment
from goco_mpi.mpi.membership.large_messages import broadcast
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.protocol.observer import Observer
from goco_mpi.record.outcome import SOLVER_ENDS
from goco_mpi.record.recorders import EventRecorder, Snapshots
from goco_mpi.run.finish import Evaluation, RankEnd, best_place
from goco_mpi.run.gossip.driver import Sleep
from goco_mpi.run.gossip.exact_goco_connection import ShareWait, connect_hops
from goco_mpi.run.gossip.gossip_engine import GossipEngine
from goco_mpi.run.rank_failures import RankFailureHandler
from goco_mpi.run.setup import RankInput


class ExactGocoEngine(GossipEngine):
    """All ranks end with the parameters of the best one, which knows their remaining error."""

    layout: ExactGocoLayout
    failure_handler = RankFailureHandler

    @override
    def _measure_shards(self, problem: RankInput, on_time: Ranks) -> None:
        return None

    @override
    def _recorders(self) -> tuple[Snapshots, EventRecorder]:
        degree = len(self.layout.graph.neighbors(self.session.rank))
        return Snapshots(self.config.record.every), EventRecorder(degree, self.problem.local.n_shards)

    @override
    def _connect(self, context: WorkerContext, state: ExactState, observers: list[Observer]) -> ExactGocoRounds:
        session, layout = self.session, self.layout
        exchange, self.transport = connect_hops(session, layout, self.problem.graph, context, self._losses())
        turns = TurnWork(context, layout.stragglers, Sleep(layout.stragglers, session.rank))
        return ExactGocoRounds(
            layout.method,
            context,
            state,
            exchange,
            turns,
            n_rounds=self.config.rounds,
            observers=[*observers, ShareWait(session.members, layout.method.grid.holders)],
            clock=time.perf_counter,
        )

    @override
    def can_spare(self, ranks: set[int]) -> bool:
        return self.config.method.message_deadline_s != math.inf and self._has_all_shards(ranks)

    @override
    def given(self, last_round: int) -> None:
        return None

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
