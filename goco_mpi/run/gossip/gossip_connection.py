"""Connect a rank to its neighbours: the graph communicator, and a transport on it for the rules of the exchange."""

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING

from goco_mpi.core.exchange.gossip_exchange import GossipExchange, GossipOptions
from goco_mpi.core.exchange.grace import Unevenness
from goco_mpi.core.exchange.wait_policy import message_deadline
from goco_mpi.core.latest_values import LatestValues
from goco_mpi.errors import GocoError
from goco_mpi.mpi.membership.presence import answers
from goco_mpi.mpi.process.start import MPI
from goco_mpi.mpi.session import Session
from goco_mpi.run.gossip.gossip_transport import FaultTolerantTransport, GossipTransport

if TYPE_CHECKING:
    from goco_mpi.config.layout import Layout


@contextlib.contextmanager
def graph_communicator(session: Session, peers: Sequence[int], survives: bool = True) -> Iterator[MPI.Intracomm]:
    """Yield the communicator of gossip or of a master. Collective, so a run calls it before any rank can be late.

    The vectors, the checks of the tolerance and the sums of the preconditioner share it, each with its own tags. It is
    not freed if messages may still be on their way: after the loss of a rank, or an error of only some ranks.
    """
    plain, peers = session.comm.plain, list(peers)
    with session.comm.blocking():
        if session.fault_tolerant and survives:  # Open MPI warns that its graph communicators are not tested for that
            graph = plain.Dup()
        else:
            graph = plain.Create_dist_graph_adjacent(peers, peers, reorder=False)
        graph.Set_name("goco_mpi.graph")

    def free() -> None:
        if not session.members.missing.ranks:
            with answers.turn(False):
                graph.Free()

    try:
        yield graph
    except GocoError as error:
        if error.agreed:
            free()
        raise
    free()


def connect_gossip(
    session: Session,
    layout: Layout,
    graph: MPI.Intracomm,
    message_size: int,
    uneven: Unevenness,
    losses: LatestValues | None = None,
) -> tuple[GossipExchange, GossipTransport]:
    """Return the exchange with the neighbours, and its transport. It waits for no rank."""
    method, has_schedule = layout.method, layout.topology.changing is not None
    # No failure detector watches a neighbour that only receives in a round of a schedule.
    transport = open_transport(
        session, layout, graph, message_size, losses, arrives=scripted_loss(session, layout), acknowledged=has_schedule
    )
    options = GossipOptions(
        deadline=message_deadline(layout.config.method.message_deadline_s),
        loss_values=losses,
        stop_within=layout.topology.diameter if method.in_step else None,
        restarts=_survives_failures(session, layout) and method.restarts,
        uneven=uneven,
        timetable=layout.mixing(session.rank).timetable,
    )
    exchange = GossipExchange(session.rank, transport.neighbors, message_size, options, time.perf_counter)
    transport.attach(exchange)
    return exchange, transport


def open_transport(
    session: Session,
    layout: Layout,
    graph: MPI.Intracomm,
    message_size: int,
    losses: LatestValues | None,
    *,
    arrives: Callable[[int, int], bool] | None = None,
    acknowledged: bool = False,
) -> GossipTransport:
    """Return a transport to the neighbours, which still needs its exchange. The options are `GossipTransport`'s."""
    n_values = 0 if losses is None else losses.entries.size
    transport = FaultTolerantTransport if _survives_failures(session, layout) else GossipTransport
    peers = layout.topology.neighbors(session.rank)
    return transport(graph, peers, n_values + message_size, n_values, session.poll_s, arrives, acknowledged)


def scripted_loss(session: Session, layout: Layout) -> Callable[[int, int], bool] | None:
    """Return whether the message of a source and a round arrives; None if ``[inject]`` loses none."""
    if not layout.stragglers.lossy:
        return None
    return lambda source, round_: layout.stragglers.arrives(source, session.rank, round_)


def _survives_failures(session: Session, layout: Layout) -> bool:
    return bool(session.fault_tolerant and layout.method.survives)
