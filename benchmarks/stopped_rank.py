"""A short dense fit while one rank is stopped from outside for 90 ms of every 100."""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
import time
from typing import TYPE_CHECKING

import numpy as np

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

STOPPER = """
import os, select, signal, sys
while not select.select([0], [], [], 0.01)[0]:
    os.kill(int(sys.argv[1]), signal.SIGSTOP)
    select.select([0], [], [], 0.09)
    os.kill(int(sys.argv[1]), signal.SIGCONT)
"""


def slowed_per_undisturbed(session: Session, repeats: int, ranks: tuple[int, ...] = (0, 3)) -> list[float]:
    """Return the time until the others have the model, with each of these ranks slowed in turn, relative to none."""
    from benchmarks.workload_data import TOLERANCE
    from goco_mpi import LogisticRegression

    rng = np.random.default_rng(0)
    x = rng.standard_normal((400_000, 60))
    y, pids = x @ rng.standard_normal(60) / 4.0 + rng.logistic(size=len(x)) > 0, session.comm.allgather(os.getpid())

    def seconds(slowed: int | None) -> float:
        stopper = None
        if slowed is not None and session.rank == session.size - 1:
            stopper = subprocess.Popen([sys.executable, "-S", "-c", STOPPER, str(pids[slowed])], stdin=subprocess.PIPE)
        time.sleep(0.1)
        session.barrier()
        began_s = time.perf_counter()
        LogisticRegression(tol=TOLERANCE).fit(x, y)
        own_s = 0.0 if session.rank == slowed else time.perf_counter() - began_s
        session.barrier()
        if stopper is not None:
            stopper.communicate()
        return float(max(session.comm.allgather(own_s)))

    seconds(None)
    pairs = [(seconds(None), seconds(ranks[turn % len(ranks)] % (session.size - 1))) for turn in range(repeats)]
    return [slowed_s / statistics.median(calm_s for calm_s, _ in pairs) for _, slowed_s in pairs]
