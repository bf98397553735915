"""Gossip without gradients: a test calls the exchange in the order in which a rank's rounds do."""

import math
import time
from collections.abc import Callable, Sequence

import numpy as np
from mpi4py import MPI

from goco_mpi.core.exchange.gossip_exchange import GossipExchange, GossipOptions
from goco_mpi.mpi.session import Session
from goco_mpi.protocol.deadline import Deadline
from goco_mpi.run.gossip.gossip_transport import GossipTransport

POLL_S = 5e-5
LIMIT_S = 20.0
"""Time limit for calls that would hang after a mistake."""


def ring(comm: MPI.Intracomm) -> list[int]:
    """Return the neighbours of this rank on a ring."""
    return sorted({(comm.rank - 1) % comm.size, (comm.rank + 1) % comm.size} - {comm.rank})


class Gossip:
    """One rank's exchange and its transport. Collective.

    Parameters
    ----------
    session : Session
    neighbors : sequence of int
    deadline_s : float
        Longest wait in a round.
    n_params : int
    arrives : callable (source, round) -> bool, optional
        Scripted loss of messages.
    """

    def __init__(
        self,
        session: Session,
        neighbors: Sequence[int],
        deadline_s: float,
        n_params: int = 3,
        arrives: Callable[[int, int], bool] | None = None,
    ) -> None:
        self._members = session.members
        graph = session.comm.plain.Create_dist_graph_adjacent(neighbors, neighbors, reorder=False)
        self.transport = GossipTransport(graph, neighbors, n_params, 0, POLL_S, arrives)
        options = GossipOptions(Deadline(deadline_s, 1.0))
        self.exchange = GossipExchange(session.rank, self.transport.neighbors, n_params, options, time.perf_counter)
        self.transport.attach(self.exchange)

    def send(self, round_: int, params: np.ndarray) -> None:
        """Send this rank's vector of a round; its step is the same number."""
        self.exchange.send_buffer()[:] = params
        while self.exchange.must_flush:
            self.transport.progress(math.inf)
        self.exchange.start_send(round_, round_)

    def wait(self, round_: int) -> None:
        """Wait for the neighbours' vectors of a round."""
        until: float | None = self.exchange.begin_wait(round_)
        while until is not None:
            self.transport.progress(until)
            until = self.exchange.still_waiting()
        self.exchange.end_wait()

    def vectors(self, round_: int) -> list[np.ndarray]:
        """Return the newest vector of each neighbour that has sent one."""
        _, inbox = self.exchange.received(round_)
        return [one.value for one in inbox if one.value is not None]

    def finish(self, round_: int, params: np.ndarray, diverged: bool = False) -> None:
        """Send the last message, and wait for all ranks."""
        self.exchange.send_buffer()[:] = params
        self.transport.close(round_, round_, diverged, self._members)
