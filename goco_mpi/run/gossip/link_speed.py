"""Measure the links between hosts before the rounds, which cannot tell a slow link from a slow neighbour."""

import time
from collections.abc import Sequence
from statistics import median_low

import numpy as np

from goco_mpi.mpi.session import Session

MAX_PROBE_BYTES, N_TRIALS = 1 << 22, 3
"""The quickest trial counts. The first one may have to connect the ranks."""


def transfer_s(session: Session, distant: Sequence[int], n_bytes: int) -> float:
    """Return the usual time of a message to one of the ``distant`` neighbours; 0 on a single host. Collective."""
    if len(set(session.hosts)) == 1:
        return 0.0
    probe, trials_s = np.zeros(min(n_bytes, MAX_PROBE_BYTES), np.uint8), []
    for _ in range(N_TRIALS):
        began_s = time.perf_counter()
        session.exchange(dict.fromkeys(distant, probe))
        trials_s.append(time.perf_counter() - began_s)
    own_s = min(trials_s) * n_bytes / (len(distant) * len(probe)) if distant else None
    return median_low([one for one in session.gather(own_s) if one is not None])
