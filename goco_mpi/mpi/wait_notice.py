"""Say that a call waits for other ranks. That is no error, as they may only be late."""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Callable

from goco_mpi.mpi import polling
from goco_mpi.mpi.start import MPI

SILENT_WAIT_S = 10.0
"""Time after which a call says that it waits."""
N_PROMPT_NOTICES = 3
"""After so many notices each further one takes twice as long, as some rank is often late."""
ADVICE = (
    "Every rank must make the same calls of goco_mpi, such as fit or DataParallel. For a call on fewer ranks, pass "
    "their communicator, such as comm=MPI.COMM_SELF."
)


class WaitNotice:
    """Prints at most one line in each call, and none after all ranks have met in it."""

    def __init__(self) -> None:
        self._n_printed, self._is_silent = 0, False

    def begin_call(self) -> None:
        """Note the start of a call that the other ranks may not make."""
        self._is_silent = False

    @property
    def _limit_s(self) -> float:
        return SILENT_WAIT_S * 2.0 ** max(self._n_printed + 1 - N_PROMPT_NOTICES, 0)

    def waited(self, seconds: float) -> None:
        """Note the time since the call last made progress."""
        if seconds >= self._limit_s and not self._is_silent:
            self._n_printed, self._is_silent = self._n_printed + 1, True
            text = f"goco: this call waits for the other ranks. It goes on if they are only late. {ADVICE}\n"
            print(text, end="", file=sys.stderr, flush=True)

    def wait_for_all(self, request: MPI.Request, wait: Callable[[Callable[[], bool]], None]) -> None:
        """Complete a collective operation, with a function that waits for a condition."""
        began_s = time.perf_counter()

        def is_over() -> bool:
            self.waited(time.perf_counter() - began_s)
            return request.Test()

        wait(is_over)
        self._is_silent = True

    def wait_for_start(self, request: MPI.Request, time_limit_s: float = math.inf) -> bool:
        """Complete a collective operation of ranks that have no session yet; return whether it has ended in time."""
        if not polling.wait(request, time.perf_counter() + self._limit_s):
            self.waited(self._limit_s)
        return polling.wait(request, time.perf_counter() + time_limit_s)
