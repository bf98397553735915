"""The time of one exact sum with a slow or frozen rank, relative to an undisturbed one, and the cost of long sums."""

import os
import time
from collections.abc import Iterator
from dataclasses import replace
from statistics import median
from typing import TYPE_CHECKING

import numpy as np

from benchmarks.freezing import Freeze
from benchmarks.measuring import Row, Setup, figure

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

GRADIENT_S, LENGTH = 0.1, 500
LONG, LONGEST = 2**20, 2**24
DISTURBED, SLOWNESS, FROZEN_S = 3, 10.0, 3.0


def measure(setup: Setup) -> Iterator[Row]:
    """Yield a row for the slow rank, two for the frozen rank, and those of `long_rows`."""
    slow, longest, lost = zip(*(setup.call(disturb) for _ in range(setup.repeats)), strict=True)
    yield figure("time of a sum, one rank ten times slower / no slow rank", slow, at_most=1.25)
    yield figure("one rank frozen for 3 s: longest delay of a sum", longest, "gradients", at_most=1.0)
    yield figure("one rank frozen for 3 s: delay of all sums together", lost, "gradients")
    yield from long_rows(setup)


def long_rows(setup: Setup) -> Iterator[Row]:
    """Yield the bytes, the memory and the speed of sums of long vectors."""

    def costs(n_ranks: int, length: int = LONG, work_s: float = 0.0, n_sums: int = 4) -> list[float]:
        return list(replace(setup, n_ranks=n_ranks).call(long_sums, length=length, work_s=work_s, n_sums=n_sums))

    for n_ranks in (8, 32):
        yield figure(f"2^20 numbers, {n_ranks} ranks: most that a rank sends", [costs(n_ranks)[1]], "vectors", 5.0)
    yield figure("2^24 numbers, 2 ranks: memory of a rank", [costs(2, LONGEST)[2]], "vectors")
    gains = [costs(1, LONG, GRADIENT_S, 10)[0] / costs(2, LONG, GRADIENT_S, 20)[0] for _ in range(setup.repeats)]
    yield figure("2^20 numbers, 0.1 s of sleep in all: time on one rank / on two", gains, at_least=1.6)


def long_sums(session: Session, length: int, work_s: float, n_sums: int) -> list[float]:
    """Return the seconds and the vectors sent per sum of dense terms, and the memory in vectors: the most of a rank."""
    from goco_mpi.exact_sums.driver import PieceSums
    from goco_mpi.exact_sums.fit_ranks import holders_of_fit
    from goco_mpi.record.memory import peak_mib

    value, n_pieces, seconds = np.ones(length), holders_of_fit(session.size).n_pieces, []

    def work(piece: int) -> np.ndarray:
        time.sleep(work_s / n_pieces)
        return value

    sums, before_mib = PieceSums(session, work, range(n_pieces), 60.0), peak_mib()
    for _ in range(n_sums):
        began_s = time.perf_counter()
        sums(copy=False)
        seconds.append(time.perf_counter() - began_s)
    sums.end()
    own = median(seconds), sums.bytes_sent / n_sums / value.nbytes, (peak_mib() - before_mib) * 2**20 / value.nbytes
    return [max(of_ranks) for of_ranks in zip(*session.comm.allgather(own), strict=True)]


def disturb(session: Session) -> tuple[float, float, float]:
    """Return the first three figures of `measure` on one rank."""
    from goco_mpi.exact_sums.driver import PieceSums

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
    sums.end()
    return slow_s / usual_s, max(delays), sum(delays)
