"""Create the communicator of gossip. That needs every rank, so a run does it before any rank can be late."""

import contextlib
from collections.abc import Iterator, Sequence

from goco_mpi.config.layout import Layout
from goco_mpi.errors import GocoError
from goco_mpi.mpi.membership.presence import answers
from goco_mpi.mpi.process.start import MPI
from goco_mpi.mpi.session import Session


@contextlib.contextmanager
def graph_communicator(session: Session, layout: Layout) -> Iterator[MPI.Intracomm]:
    """Yield the communicator of gossip or of a master. Collective.

    The vectors, the checks of the tolerance and the sums of the preconditioner share it, each with its own tags. It is
    not freed if messages may still be on their way: after the loss of a rank, or an error of only some ranks.
    """
    plain, peers = session.comm.plain, list(peers_of(session, layout))
    with session.comm.blocking():
        if survives_failures(session, layout):  # Open MPI warns that its graph communicators are not tested for that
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


def peers_of(session: Session, layout: Layout) -> Sequence[int]:
    """Return the ranks with which this one exchanges vectors."""
    if layout.method.exchange == "gossip":
        return layout.topology.neighbors(session.rank)
    return range(1, session.size) if session.rank == 0 else (0,)


def survives_failures(session: Session, layout: Layout) -> bool:
    """Return whether the exchange goes on when ranks fail."""
    return layout.method.exchange == "gossip" and session.fault_tolerant and layout.method.survives
