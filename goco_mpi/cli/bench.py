"""The command ``goco bench``: measure how fast the ranks of this job exchange vectors."""

import argparse
import time
from collections.abc import Callable
from statistics import median
from typing import TYPE_CHECKING

from goco_mpi.errors import InputError

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

N_PARAMS = (1000, 100_000)
REPEATS = 5
BYTES_PER_REPEAT = 64 << 20
"""Bytes that a rank sends in one repeat, if that takes 20 to 400 rounds."""


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    from goco_mpi.mpi.session import Session  # first: it sets BLAS threads before numpy loads

    with Session() as session:
        if session.size < 2:
            raise InputError("goco bench needs at least 2 ranks. Got 1. Start it with mpiexec -n 8 goco bench.")
        seconds = {n_params: exchange_seconds(session, "ring", n_params, REPEATS) for n_params in N_PARAMS}
        if session.rank == 0:
            print(f"{session.size} ranks on a ring, medians of {REPEATS} repeats; messages and bytes sent per rank")
            print(f"{'doubles':>8} {'goco / raw MPI':>15} {'messages/s':>12} {'bytes/s':>10}")
            for n_params, samples in seconds.items():
                ratio = median(goco / raw for goco, raw in samples)
                messages_per_s = min(2, session.size - 1) / median(goco for goco, _ in samples)
                print(f"{n_params:8} {ratio:15.2f} {messages_per_s:12.0f} {8 * n_params * messages_per_s:10.2g}")
    return 0


def exchange_seconds(session: Session, graph: str, n_params: int, repeats: int) -> list[tuple[float, float]]:
    """Measure the seconds per round of the gossip exchange and of raw MPI, in turn. Collective.

    Raw MPI posts Irecv and Isend for each neighbour and waits for all of them. Both move the same vectors between the
    same ranks. The time of a round is that of the slowest rank.

    Parameters
    ----------
    session : Session
    graph : str
        A kind of `goco_mpi.core.topology`.
    n_params : int
        Number of doubles in a message.
    repeats : int
        Number of pairs to return. One more is measured first and dropped.
    """
    import numpy as np

    from goco_mpi.core import topology
    from goco_mpi.core.exchange.gossip_exchange import GossipExchange, GossipOptions
    from goco_mpi.protocol.deadline import Deadline
    from goco_mpi.run.gossip.gossip_transport import GossipTransport

    comm, links = session.comm.plain, topology.build(graph, session.size)
    neighbors = links.neighbors(session.rank)
    n_rounds = int(max(20, min(400, BYTES_PER_REPEAT // (8 * n_params * max(links.degrees)))))
    graph_comm = comm.Create_dist_graph_adjacent(neighbors, neighbors, reorder=False)
    transport = GossipTransport(graph_comm, neighbors, n_params, 0, session.poll_s)
    options = GossipOptions(Deadline(np.inf, 1.0))
    exchange = GossipExchange(session.rank, transport.neighbors, n_params, options, time.perf_counter)
    transport.attach(exchange)
    sent, received = np.ones(n_params), [np.empty(n_params) for _ in neighbors]

    def goco(round_: int) -> None:
        exchange.send_buffer()
        while exchange.must_flush:
            transport.progress(np.inf)
        exchange.start_send(round_, round_)
        until: float | None = exchange.begin_wait(round_)
        while until is not None:
            transport.progress(until)
            until = exchange.still_waiting()
        exchange.end_wait()

    def raw(round_: int) -> None:
        requests = [comm.Irecv(buffer, source, 0) for buffer, source in zip(received, neighbors, strict=True)]
        requests += [comm.Isend(sent, dest) for dest in neighbors]
        requests[0].Waitall(requests)

    def seconds(action: Callable[[int], None], first: int) -> float:
        comm.Barrier()
        start = time.perf_counter()
        for round_ in range(first, first + n_rounds):
            action(round_)
        return float(max(comm.allgather(time.perf_counter() - start))) / n_rounds

    samples = [(seconds(goco, repeat * n_rounds), seconds(raw, 0)) for repeat in range(repeats + 1)]
    end = (repeats + 1) * n_rounds
    exchange.send_buffer()
    transport.close(end, end, diverged=False, members=session.members)
    graph_comm.Free()
    return samples[1:]
