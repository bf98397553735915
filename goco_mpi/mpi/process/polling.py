"""Wait for MPI requests with a deadline, which MPI does not offer: test them, and sleep in between.

A blocking MPI call would keep a core busy, and could not be ended. `waitsome_until` is for the messages of a round,
`wait` for a single request outside the rounds.
"""

import math
import os
import time

from goco_mpi.mpi.process.mpi_abort import exit_if_aborted
from goco_mpi.mpi.process.start import MPI

YIELD_S = 50 * 50e-6
"""Tests that would sleep for so long together only yield the core instead.

Messages that arrive soon then cost no sleep. When ranks that share cores slept at once, rounds with short messages took
1.7 times as long.
"""


MIN_PAUSE_S, MAX_PAUSE_S = 1e-5, 1e-3
"""First and longest sleep of `wait`; each one is 1.5 times as long as the one before."""


def wait(request: MPI.Request, deadline: float = math.inf) -> bool:
    """Wait for a request without using the core; return whether it completed.

    Parameters
    ----------
    request : MPI.Request
    deadline : float
        Time of `time.perf_counter`.
    """
    pause_s = MIN_PAUSE_S
    while not request.Test():
        exit_if_aborted()
        if time.perf_counter() >= deadline:
            return False
        time.sleep(pause_s)
        pause_s = min(1.5 * pause_s, MAX_PAUSE_S)
    return True


def pause(n_tests: int, poll_s: float) -> None:
    """Leave the core to other processes after ``n_tests`` tests; do nothing if ``poll_s`` is 0."""
    if poll_s > 0.0:
        if n_tests * poll_s <= YIELD_S:
            os.sched_yield()
        else:
            time.sleep(poll_s)


def waitsome_until(requests: list[MPI.Request], deadline: float, poll_s: float) -> list[int]:
    """Return the indices of completed requests, as soon as there is one or at the deadline.

    Parameters
    ----------
    requests : list of MPI.Request
        Completed ones become null, or inactive if they are persistent.
    deadline : float
        Time of `time.perf_counter`. If it has passed, the requests are tested once.
    poll_s : float
        Seconds to sleep between two tests; 0 keeps the core busy.

    Returns
    -------
    list of int
        Empty if no request completed in time, or none is active.
    """
    testsome = MPI.Request.Testsome
    n_tests = 0
    while True:
        indices = testsome(requests)
        if indices is None:
            return []
        if indices or time.perf_counter() >= deadline:
            return indices
        n_tests += 1
        pause(n_tests, poll_s)
