"""Give each rank a share of a core in real time, by stopping it with all its threads while it has used more.

Unlike the pacer, this leaves the clocks alone. So it also suits libraries with threads and waits of their own.
"""

import contextlib
import os
import random
import signal
import time
from collections.abc import Callable, Sequence

from benchmarks.slow_jobs.cases import Case

TICK_S, MAX_CREDIT_S = 3e-3, 6e-3
TICKS_PER_CHECK = 30


class _Rank:
    """The account of one process."""

    def __init__(self, pid: int, share: float, case: Case, draws: random.Random) -> None:
        self._pid, self._share, self._case, self._draws = pid, share, case, draws
        self._used_s, self._now_s, self._credit_s = self._processor_s(), time.monotonic(), 0.0
        self._plan_stall()
        self._is_running = True

    def _processor_s(self) -> float:
        return time.clock_gettime(~self._pid << 3 | 2)  # as clock_getcpuclockid makes it

    def _plan_stall(self) -> None:
        self._stall_at_s = self._now_s + self._draws.expovariate(1.0 / self._case.gap_s)

    def tick(self) -> None:
        used_s, now_s = self._processor_s(), time.monotonic()
        earned_s = self._share * (now_s - self._now_s) - (used_s - self._used_s)
        self._credit_s, self._used_s, self._now_s = min(self._credit_s + earned_s, MAX_CREDIT_S), used_s, now_s
        if now_s > self._stall_at_s + self._case.stall_s:
            self._plan_stall()
        is_stalled = self._case.stall_s > 0.0 and now_s >= self._stall_at_s
        self.let_run(self._credit_s > 0.0 and not is_stalled)

    def let_run(self, runs: bool) -> None:
        if runs != self._is_running:
            os.kill(self._pid, signal.SIGCONT if runs else signal.SIGSTOP)
            self._is_running = runs


def throttle(pids: Sequence[int], case: Case, n_cores: float, goes_on: Callable[[], bool]) -> None:
    """Slow and stall some processes as a scenario says. Calm ones have equal parts of ``n_cores``."""
    ranks = [
        _Rank(pid, n_cores / len(pids) / slowness, case, random.Random(1000 * case.seed + rank))
        for rank, (pid, slowness) in enumerate(zip(pids, case.slowness, strict=True))
    ]
    try:
        while goes_on():
            for _ in range(TICKS_PER_CHECK):
                time.sleep(TICK_S)
                for rank in ranks:
                    with contextlib.suppress(OSError):  # it has ended
                        rank.tick()
    finally:
        for rank in ranks:
            with contextlib.suppress(OSError):
                rank.let_run(True)
