"""Find out from its late gradients whether a rank has data of its own, which would lack in the result.

With the same data on all ranks, a gradient is no more like the rank's earlier ones than like those of the others,
which are newer and have less noise. With data of its own, it points the same way each time.
"""

import numpy as np
from numpy.typing import NDArray

NEW_WEIGHT = 0.25
"""Weight of a gradient in the running means."""
MARGIN = 0.2
"""Difference of two cosines that counts as evidence. Sorted data usually exceed it. So can a random part of one
dataset that is only a few batches long."""
N_NEEDED, PENALTY = 10, 2
"""The evidence that decides, and how much of it a gradient below the margin takes back."""

NOTICE = (
    "goco: rank {rank} is often late, and its gradients show that its data differ from the others'. All ranks now "
    "keep its pace, so that these data count.\n"
)


class OwnData:
    """Compares the late gradients of one rank with those of the other ranks.

    Attributes
    ----------
    is_found : bool
        Whether the rank has data of its own. It then stays True.
    """

    def __init__(self) -> None:
        self._own = self._others = np.empty(0)
        self._evidence = 0
        self.is_found = False

    def compare(self, own: NDArray[np.float64], others: NDArray[np.float64]) -> None:
        """Take in the same entries of a late gradient and of the others' newest. Useless ones are ignored."""
        if not all(one.any() and np.isfinite(one).all() for one in (own, others)):
            return
        own, others = _unit(own), _unit(others)
        if len(own) != len(self._own):
            self._own = self._others = np.zeros(len(own))
        self._others = self._others + NEW_WEIGHT * (others - self._others)
        lead = own @ _unit(self._own) - max(own @ _unit(self._others), 0.0)
        self._own = self._own + NEW_WEIGHT * (own - self._own)
        self._evidence = self._evidence + 1 if lead > MARGIN else max(self._evidence - PENALTY, 0)
        self.is_found |= self._evidence >= N_NEEDED


def _unit(vector: NDArray[np.float64]) -> NDArray[np.float64]:
    return vector / (float(np.hypot.reduce(np.abs(vector))) or 1.0)
