"""Slow the rounds of gossip down to the pace of a rank whose data no other rank draws."""

import statistics
import sys
import time
from collections import deque

import torch

from goco_mpi.protocol.own_data import NOTICE, OwnData

N_RECENT = 5
"""The pace is the median time of so many gradients, so that a validation or a stall does not change it."""


class OwnDataPace:
    """The pace that one rank needs, and its pauses for the pace of others. These need no message, so they end."""

    def __init__(self, rank: int) -> None:
        self._rank, self._own_data = rank, OwnData()
        self._gradients_s: deque[float] = deque(maxlen=N_RECENT)
        self.begin_gradient()

    @property
    def seconds(self) -> float:
        """The time that all ranks should take for a gradient; 0 unless this one has data of its own."""
        return statistics.median(self._gradients_s) if self._own_data.is_found else 0.0

    def begin_gradient(self) -> None:
        """Note that a round has ended."""
        self._began_s = time.perf_counter()

    def end_gradient(self, pace_s: float) -> None:
        """Pause until the gradient has taken the time that other ranks need."""
        self._gradients_s.append(time.perf_counter() - self._began_s)
        if pace_s > self._gradients_s[-1]:
            time.sleep(pace_s - self._gradients_s[-1])

    def compare(self, own: torch.Tensor, others: torch.Tensor) -> None:
        """Take in the samples of a late gradient and of a neighbour's."""
        if not self._own_data.is_found:
            self._own_data.compare(own.double().numpy(), others.double().numpy())
            if self._own_data.is_found:
                sys.stderr.write(NOTICE.format(rank=self._rank))
