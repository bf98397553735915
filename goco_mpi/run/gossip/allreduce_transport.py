"""Sum vectors over all ranks with MPI's nonblocking allreduce."""

from typing import Any

from goco_mpi.compute.vectors import Array
from goco_mpi.core.exchange.allreduce_exchange import AllreduceExchange
from goco_mpi.mpi.membership.members import Members
from goco_mpi.mpi.process.polling import waitsome_until
from goco_mpi.mpi.process.start import MPI


class AllreduceTransport:
    """Carries the reductions of an exchange.

    Parameters
    ----------
    comm : MPI.Intracomm
        Private communicator of all ranks.
    message_size : int
    poll_s : float
        Sleep between two tests of the request, in seconds.

    Attributes
    ----------
    exchange : AllreduceExchange
    """

    def __init__(self, comm: MPI.Intracomm, message_size: int, poll_s: float) -> None:
        self._comm = comm
        self._poll_s = poll_s
        self._requests: list[Any] = []
        self.exchange = AllreduceExchange(comm.Get_size(), message_size, self._start)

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
