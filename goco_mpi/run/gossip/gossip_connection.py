"""Connect a rank to its neighbours for gossip, or to the master."""

import time
from statistics import median_low

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.layout import Layout
from goco_mpi.core.exchange.gossip_exchange import GossipExchange, GossipOptions
from goco_mpi.core.exchange.grace import Unevenness
from goco_mpi.core.exchange.master_exchange import MasterExchange
from goco_mpi.core.exchange.wait_policy import message_deadline
from goco_mpi.core.latest_values import LatestValues
from goco_mpi.core.methods import WorkerContext
from goco_mpi.core.methods.options import GRADIENT_DEADLINE
from goco_mpi.mpi.process.start import MPI
from goco_mpi.mpi.session import Session
from goco_mpi.protocol.deadline import Deadline
from goco_mpi.run.gossip.gossip_transport import FaultTolerantTransport, GossipTransport
from goco_mpi.run.gossip.graph_communicator import peers_of, survives_failures


def connect_gossip(
    session: Session,
    layout: Layout,
    context: WorkerContext,
    graph: MPI.Intracomm,
    uneven: Unevenness,
    with_loss: bool = False,
) -> tuple[GossipExchange, GossipTransport]:
    """Return the exchange with the neighbours or the master, with its transport. It waits for no rank."""
    config, kind = layout.config, layout.method.exchange
    message_size = layout.method.message_size_in(context)
    exchange: GossipExchange
    losses = LatestValues(session.size) if with_loss else None
    n_values = 0 if losses is None else losses.entries.size
    fault_tolerant = survives_failures(session, layout)
    open_transport = FaultTolerantTransport if fault_tolerant else GossipTransport
    transport = open_transport(
        graph,
        peers_of(session, layout),
        n_values + message_size,
        n_values,
        session.poll_s,
        (lambda source, round_: layout.stragglers.arrives(source, session.rank, round_))
        if layout.stragglers.lossy and kind == "gossip"
        else None,
        # Any rank may be frozen, and no failure detector watches a worker, or a neighbour that only receives.
        acknowledged=kind == "central" or layout.topology.changing is not None,
    )
    if kind == "central":
        factor = GRADIENT_DEADLINE * max(uneven.loads) / median_low(filter(None, uneven.loads))
        exchange = MasterExchange(
            session.rank,
            transport.neighbors,
            message_size,
            _all if layout.code is None or config.method.late_gradients == "wait" else layout.code.decodable,
            Deadline(config.method.gradient_deadline_s, factor, least_s=uneven.pause_s),
            losses,
            time.perf_counter,
        )
    else:
        options = GossipOptions(
            message_deadline(config.method.message_deadline_s, layout.method.is_patient),
            losses,
            layout.topology.diameter if layout.method.in_step else None,
            restarts=fault_tolerant and layout.method.restarts,
            hops=layout.method.hops(context),
            uneven=None if layout.method.is_patient else uneven,
            timetable=layout.mixing(session.rank).timetable,
        )
        exchange = GossipExchange(session.rank, transport.neighbors, message_size, options, time.perf_counter)
    transport.attach(exchange)
    return exchange, transport


def _all(finished: NDArray[np.bool_]) -> bool:
    return bool(finished.all())
