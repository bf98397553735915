"""Decide which ranks of gossip are so far behind that a result must do without them.

A rank that stands still skips the rounds that the others make meanwhile. Its parameters are then old, whatever the
number of its round is. One rule serves the result, its history, warm starts and the check of the tolerance:

    A rank that has skipped over a tenth of the run is *behind*, until it has been back for as long as it was away.

If most ranks are behind, a few may have run ahead while the others waited for messages. Those others count, too.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array

MIN_GAP, GAP_PER_ROUND = 5, 0.1
"""A gap counts if it has more than so many rounds, and more than this part of the rounds so far."""
LONG_GAP = 30
"""The default of ``max_age``: rounds after which the neighbours no longer use a rank's parameters."""


def growing_age(round_: float) -> int:
    """Return the longest gap that does not count in a round. With ``age_grows``, messages up to this age are mixed.

    An old message holds the model where it was. That harms the first rounds, and protects the last ones.
    """
    return max(MIN_GAP, int(GAP_PER_ROUND * round_))


def longest_pause(round_: float) -> float:
    """Return the most rounds that a rank can have skipped by this round without a long gap, if the age is fixed."""
    return max(LONG_GAP, GAP_PER_ROUND * round_)


def is_silent(heard: NDArray[np.number[Any]], round_: int) -> NDArray[np.bool_]:
    """Return which ranks are in a long gap, by their newest known rounds. News needs a round for each edge."""
    return np.asarray(round_ - heard > longest_pause(round_) + len(heard))


class Attendance(NamedTuple):
    """The round after a rank's last step, that until which it is behind, and that until which a wait explains this.

    Examples
    --------
    >>> Attendance(2).at(100).behind_until, Attendance(90).at(110).behind_until, Attendance(98).at(100).behind_until
    (198, 130, 0)
    """

    reached: int = 0
    behind_until: int = 0
    outrun_until: int = 0

    @classmethod
    def stored(cls, numbers: Sequence[int]) -> Attendance:
        """Return the attendance in a checkpoint. Its third number had another meaning in 0.3.0, and is not used."""
        return cls(*numbers[:2])

    def at(self, round_: int) -> Attendance:
        """Return the attendance of a rank that skips all rounds up to this one."""
        gap, behind_until = round_ - self.reached, self.behind_until
        if gap > growing_age(round_):
            behind_until = max(behind_until, round_ + gap)
        return Attendance(max(self.reached, round_), behind_until, self.outrun_until)

    def outrun(self, round_: int) -> Attendance:
        """Return the attendance of a rank that has heard of this round while it waited. That news is old, too."""
        return self._replace(outrun_until=max(self.outrun_until, round_ + 3 * (round_ - self.reached)))

    def is_behind(self, round_: int) -> bool:
        """Return whether the parameters of the rank are too old for a result of this round."""
        return round_ < self.at(round_).behind_until


def counted(ranks: Sequence[Attendance]) -> NDArray[np.bool_]:
    """Return which ranks count in a result: those that are not behind the newest one, or all if there is none."""
    newest = max(one.reached for one in ranks)
    found = np.array([not one.is_behind(newest) for one in ranks])
    if 2 * found.sum() < len(found):
        found |= [newest < one.outrun_until for one in ranks]
    return found if found.any() else ~found


def left_out(numbers: Sequence[int], ranks: Sequence[Attendance]) -> list[int]:
    """Return the numbers of the ranks that do not count in a result."""
    return [number for number, counts in zip(numbers, counted(ranks), strict=True) if not counts]


def mean_of(stacked_params: Array, counts: NDArray[np.bool_]) -> Array:
    """Return the mean of the rows that count. The array may be mapped from a file, and is not copied."""
    return np.asarray(stacked_params.mean(axis=0, where=True if counts.all() else counts[:, None]))
