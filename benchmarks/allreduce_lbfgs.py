"""The strongest rivals of `lbfgs`: the same steps with the same preconditioner, whose sums are allreduces of MPI.

With exact gradient coding, a round ends without the slowest ranks. No code is computed here: only its waiting time is
imitated, so that it is as fast as any such code can be.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import numpy as np
from mpi4py import MPI
from numpy.typing import NDArray

from goco_mpi.config.compatibility import with_ranks
from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.mpi.polling import wait
from goco_mpi.mpi.run.loading import load
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.terms import added


def train(options: dict[str, Any], callback: Callable[[int, NDArray[np.float64]], None], n_skipped: int) -> float:
    """Train on all ranks, each of which waits for all others in every round. Collective.

    Parameters
    ----------
    options : dict
        Tables of an experiment with ``method.kind = 'lbfgs'`` and ``placement.replication = 1``.
    callback : callable (round, x) -> None
        As in `goco_mpi.train`. A StopIteration has no effect, as all ranks must end in the same round.
    n_skipped : int
        Number of late ranks for which a round does not wait.

    Returns
    -------
    float
        Seconds for the reading of the data.
    """
    with Session() as session, ExitStack() as stack:
        layout = lay_out(with_ranks(parse_config(options), session.size), session.size)
        local, loading = load(session, layout, stack)
        method, context = layout.method, layout.context(session.rank, local, sum(loading.sizes or ()))
        run = method.start(np.zeros(local.n_params), context)
        round_ = 0
        while run.end_reason() is None and round_ < layout.config.rounds:
            durations = [layout.stragglers.duration_s(rank, round_) for rank in range(session.size)]
            gradient_s = min(durations[session.rank], sorted(durations)[-1 - n_skipped])
            end = time.perf_counter() + gradient_s * run.next_sum.work
            own = added([run.term(shard) for shard in context.shards])
            time.sleep(max(end - time.perf_counter(), 0.0))
            total = np.empty_like(own)
            wait(session.comm.Iallreduce(own, total, MPI.SUM))
            run.end_round(total)
            round_ += 1
            with contextlib.suppress(StopIteration):
                callback(round_, run.params)
        return loading.load_s
