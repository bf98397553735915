"""Keep a rank that comes back from a long gap from sending its old parameters."""

import math

from goco_mpi.protocol.attendance import LONG_GAP, Attendance, growing_age, longest_pause

N_LISTENING = 2
"""Steps without a message after a short gap. More would harm a run in which all holders of a shard have paused."""
OLD_PART = 1e-6
"""Weight of its old parameters in those of a rank, below which it sends them again after a long gap."""


class Comeback:
    """Follows the steps of one rank, and keeps it from sending old parameters after a long gap.

    They would draw its neighbours back. The rank mixes their messages until little of its own past is left. A rank
    whose next gap is long again is slow rather than frozen, and sends: otherwise its shards would never count.

    Parameters
    ----------
    own_weight : float
        The weight of the rank's own vector in the mixing.
    age_grows : bool
        Whether the rank also listens after a short gap beyond the `growing_age`, for `N_LISTENING` steps.

    Attributes
    ----------
    attendance : Attendance
    """

    def __init__(self, own_weight: float, age_grows: bool = False) -> None:
        self._age_grows = age_grows
        self.attendance = Attendance()
        kept = max(abs(own_weight), OLD_PART)
        self._n_steps = math.ceil(math.log(OLD_PART) / math.log(kept)) if kept < 1.0 else 0
        self._n_muted = 0

    def step(self, round_: int) -> bool:
        """Count a step in a round, and return whether its message must not be sent."""
        gap = round_ - self.attendance.reached
        if gap <= (growing_age(round_) if self._age_grows else longest_pause(round_)):
            self._n_muted = max(self._n_muted - 1, 0)
        elif self._n_muted:
            self._n_muted = 0
        else:
            self._n_muted = self._n_steps if gap > LONG_GAP else min(self._n_steps, N_LISTENING)
        self.attendance = self.attendance.at(round_)._replace(reached=round_ + 1)
        return self._n_muted > 0
