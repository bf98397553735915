"""Create the communicators of gossip. That needs every rank, so a run does it before any rank can be late."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence

from goco_mpi.config.layout import Layout, gossip_tolerance
from goco_mpi.errors import GocoError
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.start import MPI

Communicators = dict[str, MPI.Intracomm]
"""``graph`` for the vectors, ``checks`` for the tolerance, and ``sums`` for the preconditioner. The code that takes one
out frees it."""


def create_communicators(session: Session, layout: Layout) -> Communicators:
    """Return the communicators that gossip or a master needs. Collective."""
    plain, peers = session.comm.plain, list(peers_of(session, layout))
    with session.comm.blocking():
        if survives_failures(session, layout):  # Open MPI warns that its graph communicators are not tested for that
            created = {"graph": plain.Dup()}
        else:
            created = {"graph": plain.Create_dist_graph_adjacent(peers, peers, reorder=False)}
        if gossip_tolerance(layout.config) is not None:
            created["checks"] = plain.Dup()
        if layout.config.method.preconditioned:
            created["sums"] = plain.Dup()
    return created


@contextlib.contextmanager
def early_communicators(session: Session, layout: Layout) -> Iterator[Communicators]:
    """Yield `create_communicators`. Free those that are left after an error of all ranks. Collective."""
    created = create_communicators(session, layout)
    try:
        yield created
    except GocoError as error:
        if error.agreed and not session.members.missing.ranks:
            for comm in created.values():
                comm.Free()
        raise


def peers_of(session: Session, layout: Layout) -> Sequence[int]:
    """Return the ranks with which this one exchanges vectors."""
    if layout.method.exchange == "gossip":
        return layout.topology.neighbors(session.rank)
    return range(1, session.size) if session.rank == 0 else (0,)


def survives_failures(session: Session, layout: Layout) -> bool:
    """Return whether the exchange goes on when ranks fail."""
    return layout.method.exchange == "gossip" and session.fault_tolerant and layout.method.survives
