"""Processor time without waiting, on a machine with fewer cores than ranks.

A pause lasts some milliseconds, and a short look for messages between two pauses is subtracted. The clocks stand still,
so that no rank seems late and none computes the pieces of another.
"""

import os
import statistics
import threading
import time
from collections import defaultdict
from collections.abc import Callable

PAUSE_S, LONGEST_LOOK_S = 4e-3, 3e-4
YIELDING = {"OMP_NUM_THREADS": "1", "MPIR_CVAR_ENABLE_HEAVY_YIELD": "1", "OMPI_MCA_mpi_yield_when_idle": "1"}


class Pauses:
    """Replaces the functions with which a thread pauses, and measures the processor time of polling."""

    def __init__(self) -> None:
        self.sleep, self._woke_s = time.sleep, dict[int, float]()
        self._between_s: dict[int, list[float]] = defaultdict(list)
        self._within_s: list[float] = []

    @classmethod
    def install(cls) -> Pauses:
        """Replace these functions in this process, and nearly stop its clocks."""
        pauses = cls()
        clocks = {name: _slowed(getattr(time, name)) for name in ("perf_counter", "monotonic")}
        vars(time).update(sleep=pauses, **clocks)
        vars(os).update(sched_yield=pauses)
        return pauses

    def __call__(self, seconds: float = 0.0) -> None:
        """Pause this thread."""
        thread, began_s = threading.get_ident(), time.thread_time()
        if thread in self._woke_s:
            self._between_s[thread].append(began_s - self._woke_s[thread])
        self.sleep(max(seconds, PAUSE_S))
        self._woke_s[thread] = time.thread_time()
        self._within_s.append(self._woke_s[thread] - began_s)

    def polling_s(self) -> float:
        """Return the time since the last call. A longer time between two pauses counts as one usual look."""
        between, within, self._between_s, self._within_s = self._between_s, self._within_s, defaultdict(list), []
        total = sum(within)
        for seconds in list(between.values()):
            looks = [one for one in seconds if one < LONGEST_LOOK_S]
            total += sum(looks) + (len(seconds) - len(looks)) * statistics.median(looks or [0.0])
        return total


def _slowed(clock: Callable[[], float]) -> Callable[[], float]:
    start_s = clock()
    return lambda: start_s + 1e-7 * (clock() - start_s)
