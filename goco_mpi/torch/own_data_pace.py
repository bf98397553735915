"""Slow the rounds of gossip down to the pace of a rank whose data no other rank draws."""

import statistics
import sys
import time
from collections import defaultdict, deque
from collections.abc import Mapping

import torch

from goco_mpi.protocol.own_data import NOTICE, OwnData

N_RECENT = 16
"""The pace is the mean time of so many gradients, without the longest, which may include a validation."""


class OwnDataPace:
    """The pace that one rank needs, and its pauses for the pace of others. These need no message, so they end."""

    def __init__(self, rank: int) -> None:
        self._rank, self._is_found = rank, False
        self._comparisons: defaultdict[int, OwnData] = defaultdict(OwnData)
        self._gradients_s: deque[float] = deque(maxlen=N_RECENT)
        self.begin_gradient()

    @property
    def seconds(self) -> float:
        """The time that all ranks should take for a gradient; 0 unless this one has data of its own."""
        return statistics.fmean(sorted(self._gradients_s)[:-1]) if self._is_found else 0.0

    def begin_gradient(self) -> None:
        """Note that a round has ended."""
        self._began_s = time.perf_counter()

    def end_gradient(self, pace_s: float) -> None:
        """Pause until the gradient has taken the time that other ranks need."""
        self._gradients_s.append(time.perf_counter() - self._began_s)
        if pace_s > self._gradients_s[-1]:
            time.sleep(pace_s - self._gradients_s[-1])

    def compare(self, own: torch.Tensor, others: Mapping[int, torch.Tensor]) -> None:
        """Compare the sample of a late gradient with each neighbour's, as some of them may have similar data."""
        for place, other in others.items():
            comparison = self._comparisons[place]
            comparison.compare(own.double().numpy(), other.double().numpy())
            if comparison.is_found and not self._is_found:
                self._is_found = True
                sys.stderr.write(NOTICE.format(rank=self._rank))
