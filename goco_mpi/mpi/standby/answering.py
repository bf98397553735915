"""Transfer the messages of standby sums in a thread, while the rank computes a piece or does something else."""

from __future__ import annotations

from goco_mpi.mpi.broadcast_transport import BroadcastTransport
from goco_mpi.mpi.progress_thread import ProgressThread
from goco_mpi.protocol.standby.standby_sum import StandbySum

ANSWER_EVERY_S = 2e-3
"""Time between two looks for messages."""
POLLS_PER_ANSWER = 30
"""The same as a multiple of the sleep of a waiting rank, where ranks share cores."""


def answering_thread(sums: StandbySum, transport: BroadcastTransport) -> ProgressThread:
    """Return the thread for a rank, not yet started."""

    def answer() -> None:
        while transport.progress():
            sums.pass_on()

    return ProgressThread(answer, max(ANSWER_EVERY_S, POLLS_PER_ANSWER * transport.poll_s))
