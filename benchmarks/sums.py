"""The time of one exact sum with a slow or frozen rank, relative to an undisturbed one."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from statistics import median
from typing import TYPE_CHECKING

import numpy as np

from benchmarks.freezing import Freeze
from benchmarks.measuring import Row, Setup, figure

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

GRADIENT_S, LENGTH = 0.1, 500
DISTURBED, SLOWNESS, FROZEN_S = 3, 10.0, 3.0


def measure(setup: Setup) -> Iterator[Row]:
    """Yield a row for the slow rank, and two for the frozen rank."""
    slow, longest, lost = zip(*(setup.call(disturb) for _ in range(setup.repeats)), strict=True)
    yield figure("time of a sum, one rank ten times slower / no slow rank", slow, at_most=1.25)
    yield figure("one rank frozen for 3 s: longest delay of a sum", longest, "gradients", at_most=1.0)
    yield figure("one rank frozen for 3 s: delay of all sums together", lost, "gradients")


def disturb(session: Session) -> tuple[float, float, float]:
    """Return the three figures of `measure` on one rank."""
    from goco_mpi.mpi.standby.piece_sums import PieceSums

    n_own, slowness = session.size - 1, 1.0

    def work(piece: int) -> np.ndarray:
        time.sleep(slowness * GRADIENT_S / n_own)
        return np.full(LENGTH, float(piece))

    def seconds(n_sums: int) -> list[float]:
        ends = [time.perf_counter()]
        for _ in range(n_sums):
            sums()
            ends.append(time.perf_counter())
        return list(np.diff(ends))

    pids = session.comm.allgather(os.getpid())
    sums = PieceSums(session, work, range(n_own * session.size), 60.0)
    usual_s = median(seconds(10))
    with Freeze(pids[DISTURBED], 0.5 * GRADIENT_S, FROZEN_S) as freeze:
        if session.rank == 0:
            freeze.start()
        delays = [sum_s / usual_s - 1.0 for sum_s in seconds(round(FROZEN_S / GRADIENT_S) + 5)]
    if session.rank == DISTURBED:
        slowness = SLOWNESS
    slow_s = median(seconds(10))
    sums.close()
    return slow_s / usual_s, max(delays), sum(delays)
