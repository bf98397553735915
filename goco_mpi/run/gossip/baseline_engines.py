"""Runs of the baselines in which all ranks step along one mean gradient: by an allreduce, or through a master."""

import contextlib
import math
import time
from statistics import median_low
from typing import Any, override

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.config.layout import Layout
from goco_mpi.core.exchange.allreduce_exchange import AllreduceExchange
from goco_mpi.core.exchange.master_exchange import MasterExchange
from goco_mpi.core.exchange.vector_exchange import VectorExchange
from goco_mpi.core.methods.master import MASTER
from goco_mpi.core.methods.options import GRADIENT_DEADLINE
from goco_mpi.mpi.membership.members import Members
from goco_mpi.mpi.process.polling import waitsome_until
from goco_mpi.mpi.process.start import MPI
from goco_mpi.mpi.session import Session
from goco_mpi.protocol.deadline import Deadline
from goco_mpi.run.engine import Engine
from goco_mpi.run.gossip.driver import Transport
from goco_mpi.run.gossip.gossip_connection import open_transport
from goco_mpi.run.gossip.gossip_engine import GossipEngine, healthy_pause_s
from goco_mpi.run.gossip.loss_measures import curvature_of_mean


class _SynchronousEngine(GossipEngine):
    @override
    def _first_curvature(self) -> float:
        return curvature_of_mean(self.session, self.problem)


class MasterEngine(_SynchronousEngine):
    """Rank 0 takes the steps, and decides when a round ends."""

    @override
    def _open_exchange(self, message_size: int) -> tuple[VectorExchange, Transport]:
        layout, options, losses = self.layout, self.config.method, self._losses()
        # Any rank may be unresponsive, and no failure detector watches a worker.
        transport = open_transport(self.session, layout, self.problem.graph, message_size, losses, acknowledged=True)
        factor = GRADIENT_DEADLINE * max(self.loads) / median_low(filter(None, self.loads))
        exchange = MasterExchange(
            self.session.rank,
            transport.neighbors,
            message_size,
            is_enough=_all if layout.code is None or options.late_gradients == "wait" else layout.code.decodable,
            answer_deadline=Deadline(
                options.gradient_deadline_s, factor, least_s=healthy_pause_s(self.session, self.config)
            ),
            loss_values=losses,
            clock=time.perf_counter,
        )
        transport.attach(exchange)
        return exchange, transport

    @override
    def _gradient_deadline_s(self) -> float:
        return math.inf

    @override
    def can_spare(self, ranks: set[int]) -> bool:
        return MASTER not in ranks and len(ranks) < int(self.layout.placement.replication.min())


def _all(finished: NDArray[np.bool_]) -> bool:
    return bool(finished.all())


class AllreduceEngine(_SynchronousEngine):
    """Each round waits for the mean over all ranks, which needs no graph."""

    @staticmethod
    @override
    def graph(session: Session, layout: Layout) -> contextlib.AbstractContextManager[MPI.Intracomm]:
        return Engine.graph(session, layout)

    @override
    def _open_exchange(self, message_size: int) -> tuple[VectorExchange, Transport]:
        session = self.session
        transport = AllreduceTransport(session.comm.plain, message_size, session.poll_s, self.layout.method.number_type)
        return transport.exchange, transport

    @override
    def can_spare(self, ranks: set[int]) -> bool:
        return False


class AllreduceTransport:
    """Carries the reductions of an exchange.

    Parameters
    ----------
    comm : MPI.Intracomm
        Private communicator of all ranks.
    message_size : int
    poll_s : float
        Sleep between two tests of the request, in seconds.
    number_type : type

    Attributes
    ----------
    exchange : AllreduceExchange
    """

    def __init__(
        self, comm: MPI.Intracomm, message_size: int, poll_s: float, number_type: type[Any] = np.float64
    ) -> None:
        self._comm = comm
        self._poll_s = poll_s
        self._requests: list[Any] = []
        self.exchange = AllreduceExchange(comm.Get_size(), message_size, self._start, number_type)

    def _start(self, own: Array, total: Array) -> None:
        self._requests = [self._comm.Iallreduce(own, total, MPI.SUM)]

    def progress(self, until: float) -> bool:
        """Wait for the reduction in progress until a time; return whether it has completed."""
        done = bool(self._requests and waitsome_until(self._requests, until, self._poll_s))
        if done:
            self._requests = []
            self.exchange.reduced()
        return done

    def take_in_all(self) -> None:
        """Do nothing: no reduction is in progress while a gradient is computed."""

    def close(self, round_: int, step: int, diverged: bool, members: Members) -> None:
        """Do nothing: all ranks end in the same round."""
