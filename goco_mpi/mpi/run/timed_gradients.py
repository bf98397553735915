"""Compute gradients that last as long as the experiment's artificial slowness demands."""

from __future__ import annotations

import time
from collections.abc import Iterator

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core.methods import Encoding
from goco_mpi.core.methods.base import Task
from goco_mpi.protocol.gradient_work import GradientWork

Array = NDArray[np.float64]

SLEEP_S = 5e-4
"""Longest sleep between two checks for messages."""


class TimedGradientWork(GradientWork):
    """Gradient work that sleeps until a gradient has lasted as long as the straggler model says."""

    _began_s = 0.0
    _duration_s = 0.0

    def start(
        self, params: Array, round_: int, step: int, encoding: Encoding | None = None, task: Task | None = None
    ) -> None:
        """Begin the gradient at ``params``, and start its clock; see `GradientWork.start`."""
        self._began_s = time.perf_counter()
        self._duration_s = self.duration_s(round_)
        super().start(params, round_, step, encoding, task)

    def _fill_time(self, part: float) -> Iterator[None]:
        return _sleep_until(self._began_s + self._duration_s * part)


def _sleep_until(end: float) -> Iterator[None]:
    """Sleep in short pieces, with a yield after each."""
    while (left_s := end - time.perf_counter()) > 0.0:
        time.sleep(min(SLEEP_S, left_s))
        yield
