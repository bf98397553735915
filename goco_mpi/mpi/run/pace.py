"""Collect the times of a rank's work after its last round."""

from __future__ import annotations

from collections import defaultdict
from typing import cast

from goco_mpi.core.local_objective import RowObjective
from goco_mpi.linear.objectives.features import nbytes
from goco_mpi.mpi.run.setup import Run
from goco_mpi.mpi.session import Session
from goco_mpi.protocol.rounds import RankRounds
from goco_mpi.protocol.standby.sum_rounds import SumRounds
from goco_mpi.record.slow_ranks import Pace, middle


def pace_of(session: Session, run: Run) -> Pace:
    """Return the pace of this rank."""
    pace = Pace(session.rank, session.host, {}, _size(run), 0, shares_cores=session.share_cores)
    if isinstance(run.rank, SumRounds):
        sums = run.rank.rules.sums
        return pace._replace(
            seconds=dict(sums.piece_times), n_steps=sums.n_sums, n_own=sums.n_own, computed_for=sums.computed_for
        )
    rank, by_work = cast("RankRounds", run.rank), defaultdict(list)
    is_cut = 2 * sum(is_done for *_, is_done in rank.gradient_times) < len(rank.gradient_times)
    for work, seconds, is_done in rank.gradient_times:
        if is_done or is_cut:
            by_work[work].append(seconds)
    medians = {work: middle(times) for work, times in by_work.items()}
    return pace._replace(seconds=medians, n_steps=rank.n_finished, is_cut=is_cut)


def _size(run: Run) -> tuple[float, float]:
    """Return the rows and the bytes of this rank's mean piece, or of its gradient. No rows are read for that."""
    local, rows, context = run.problem.local, run.problem.loading.rows, run.rank.context
    if rows is None or not isinstance(local, RowObjective) or not isinstance(run.rank, SumRounds):
        return local.n_rows or local.n_shards, local.load
    owner = run.problem.layout.piece_holders.owner
    own = {place: piece for place, piece in enumerate(context.shards) if owner(piece) == context.worker}
    n_rows = sum(rows.sizes[piece] for piece in own.values())
    n_bytes = sum(nbytes(local.rows_of(place).features) for place in own)
    return n_rows / max(len(own), 1), n_bytes / max(len(own), 1)
