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


def slowed_per_undisturbed(session: Session, repeats: int) -> dict[str, list[float]]:
    """Return the time until the other ranks have the model, and until all have, relative to an undisturbed fit.

    The slowed rank is the first one, which leads the agreements, and another one in turn.
    """
    from benchmarks.workload_data import TOLERANCE
    from goco_mpi import LogisticRegression

    rng = np.random.default_rng(0)
    x = rng.standard_normal((400_000, 60))
    y, pids = x @ rng.standard_normal(60) / 4.0 + rng.logistic(size=len(x)) > 0, session.comm.allgather(os.getpid())

    def seconds(slowed: int | None) -> tuple[float, float]:
        stopper = None
        if slowed is not None and session.rank == session.size - 1:
            stopper = subprocess.Popen([sys.executable, "-S", "-c", STOPPER, str(pids[slowed])], stdin=subprocess.PIPE)
        time.sleep(0.1)
        session.barrier()
        began_s = time.perf_counter()
        LogisticRegression(tol=TOLERANCE).fit(x, y)
        own_s = time.perf_counter() - began_s
        session.barrier()
        if stopper is not None:
            stopper.communicate()
        found = session.comm.allgather(own_s)
        return max(one for rank, one in enumerate(found) if rank != slowed), max(found)

    seconds(None)
    pairs = [(seconds(None)[0], seconds(turn % 2 * (session.size // 2 - 1))) for turn in range(repeats)]
    calm_s = statistics.median(calm_s for calm_s, _ in pairs)
    return {who: [slowed[k] / calm_s for _, slowed in pairs] for k, who in enumerate(("the others", "all ranks"))}
