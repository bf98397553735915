"""End a run of exact GOCO in which no holder of a share is working."""

from goco_mpi.core.survivors import LOST_SHARD
from goco_mpi.mpi.membership.members import Members
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.protocol.membership.limits import Phase
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer


class ShareWait(Observer):
    """Counts the time in which a rank has no work as a wait for the holders of the shares."""

    needs_params = False

    def __init__(self, members: Members, holders: PieceHolders) -> None:
        self._members, self._holders = members, holders
        self._waiting = members.waiting(Phase.SHARE)

    def poll(self, rank: Rounds) -> None:
        """Stop the run when the last holder of a share has been excluded."""
        if rank.is_idle and not rank.exchange.stopped:
            self._waiting.check(self._holders.lost)
            if self._members.missing.absent and self._holders.lost(set(self._members.missing.ranks)):
                rank.stop(LOST_SHARD)
