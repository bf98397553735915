"""An observer that writes the loss to a TCP socket after every 10th round.

Run it with mpiexec -n 4 python -m mpi4py examples/loss_to_socket.py HOST PORT

To see the lines, listen there first, for example with nc -lk PORT
"""

import contextlib
import socket
import sys

from mpi4py import MPI

import goco_mpi
from goco_mpi.protocol.observer import Observer

CONNECT_TIMEOUT_S = 5.0


class LossToSocket(Observer):
    """Writes a line with the round and the training loss, which is the sum of the newest parts of all ranks.

    A line that the receiver is too slow to take is left out, as the neighbours of this rank would wait meanwhile.
    """

    needs_loss = True

    def __init__(self, host, port, every=10):
        self._socket = socket.create_connection((host, port), CONNECT_TIMEOUT_S)
        self._socket.setblocking(False)
        self._every = every

    def start(self, rank):
        """Find the first round to report, also in a resumed run."""
        self._next_round = self._following(rank.round)

    def after_round(self, rank):
        """Write a line. A slow rank skips rounds, perhaps a 10th one; the line then comes after its next round."""
        if rank.round >= self._next_round:
            self._next_round = self._following(rank.round)
            with contextlib.suppress(OSError):  # the receiver is slow or gone; the run goes on
                self._socket.send(f"{rank.round} {rank.exchange.total_loss():.6g}\n".encode())

    def finish(self, rank):
        """Close the connection."""
        self._socket.close()

    def _following(self, round_):
        return (round_ // self._every + 1) * self._every


if __name__ == "__main__":
    config = {
        "rounds": 100,
        "data": {"source": "breast_cancer", "shards": 8, "standardize": True},
        "model": {"kind": "logistic", "l2": 1e-2},
        "topology": {"kind": "ring"},
        # Without waiting, a rank that starts late may miss all of so short a run.
        "method": {"preconditioned": False, "late_gradients": "wait"},
    }
    # One rank is enough, as each knows the loss of all.
    observers = [LossToSocket(sys.argv[1], int(sys.argv[2]))] if MPI.COMM_WORLD.rank == 0 else []
    result = goco_mpi.train(config, comm=MPI.COMM_WORLD, observers=observers)
    if MPI.COMM_WORLD.rank == 0:
        print(f"{result.message} Loss {result.fun:.4f} after {result.nit} rounds.")
