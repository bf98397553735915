"""Connect a rank of exact GOCO to its neighbours, and end its rounds if no holder of a share is working."""

import time
from typing import cast

from goco_mpi.config.layout import ExactGocoLayout
from goco_mpi.core.exact_goco.hop_exchange import HopExchange, HopOptions, hop_deadline
from goco_mpi.core.exact_goco.rounds import ExactGocoRounds
from goco_mpi.core.latest_values import LatestValues
from goco_mpi.core.methods import WorkerContext
from goco_mpi.core.survivors import LOST_SHARD
from goco_mpi.mpi.membership.members import Members
from goco_mpi.mpi.process.start import MPI
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.protocol.membership.limits import Phase
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer
from goco_mpi.run.gossip.gossip_connection import open_transport, scripted_loss
from goco_mpi.run.gossip.gossip_transport import GossipTransport


def connect_hops(
    session: Session,
    layout: ExactGocoLayout,
    graph: MPI.Intracomm,
    context: WorkerContext,
    losses: LatestValues | None = None,
) -> tuple[HopExchange, GossipTransport]:
    """Return the exchange with the neighbours of all hops, and its transport. It waits for no rank."""
    size, deadline = layout.message_size(context), hop_deadline(layout.config.method.message_deadline_s)
    transport = open_transport(session, layout, graph, size, losses, arrives=scripted_loss(session, layout))
    options = HopOptions(deadline, losses, hops=layout.method.hops(context))
    exchange = HopExchange(session.rank, transport.neighbors, size, options, time.perf_counter)
    transport.attach(exchange)
    return exchange, transport


class ShareWait(Observer):
    """Counts the time in which a rank has no work as a wait for the holders of the shares."""

    needs_params = False

    def __init__(self, members: Members, holders: PieceHolders) -> None:
        self._members, self._holders = members, holders
        self._waiting = members.waiting(Phase.SHARE)

    def poll(self, rank: Rounds) -> None:
        """Stop the run when the last holder of a share has been excluded."""
        if cast("ExactGocoRounds", rank).is_idle and not rank.exchange.stopped:
            self._waiting.check(self._holders.lost)
            if self._members.missing.absent and self._holders.lost(set(self._members.missing.ranks)):
                rank.stop(LOST_SHARD)
