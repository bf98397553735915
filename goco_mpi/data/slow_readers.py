"""Find the ranks that read slowly, and the other holders that measure their pieces for them."""

from __future__ import annotations

import time

import numpy as np

from goco_mpi.core.placement import Placement
from goco_mpi.core.survivors import ranks_text
from goco_mpi.data.read_rows import read_features
from goco_mpi.data.source import Source
from goco_mpi.data.tasks import notify
from goco_mpi.pieces.ranks import Ranks

SLOW_FACTOR, MIN_DELAY_S = 3.0, 2.0
"""A rank is late if it reads this many times as long as the median rank, and would delay the start by this time."""
PROBED_PART, MIN_PROBE_BYTES = 1 / 64, 2 << 20
"""Part of its rows with which a rank measures its speed, and their smallest size."""


def late_ranks(source: Source, placement: Placement, group: Ranks) -> frozenset[int]:
    """Return the slow readers whose shards all have another holder. Collective."""
    if source.on_root or group.size == 1:
        return frozenset()
    seconds = source.reading_s or group.gather_or_raise(lambda: _probe(source, group))
    usual = sorted(seconds)[(group.size - 1) // 2]
    on_time = np.ones(group.size, np.bool_)
    for rank in np.argsort(seconds, kind="stable")[::-1]:
        if seconds[rank] > max(SLOW_FACTOR * usual, usual + MIN_DELAY_S):
            on_time[rank] = False
            on_time[rank] = not placement.held[on_time].any(axis=0).all()
    if (late := np.flatnonzero(~on_time).tolist()) and group.root:
        notify(f"slow to read: {ranks_text(late)}. The others begin with their copies.")
    return frozenset(late)


def _probe(source: Source, group: Ranks) -> float:
    """Estimate the time for this rank's equal part from its first rows; 0 if it is small, or in whole blocks."""
    part, n_rows = group.local_slice(source.n_samples), int(PROBED_PART * source.n_samples / group.size)
    if n_rows * source.row_bytes < MIN_PROBE_BYTES or source.cuts is not None:
        return 0.0
    began_s = time.perf_counter()
    read_features(source, [slice(part.start, part.start + n_rows)], intercept=False)
    return (time.perf_counter() - began_s) / PROBED_PART


def summed_pieces(placement: Placement, rank: int, late: frozenset[int]) -> list[int]:
    """Return the pieces of a rank that is on time: its own ones, and those for which it replaces a late owner."""
    of_late = (piece for other in late for piece in placement.owned_by(other))
    replaced = [piece for piece in of_late if rank == min(set(placement.holders(piece)) - late)]
    return [] if rank in late else sorted([*placement.owned_by(rank), *replaced])
