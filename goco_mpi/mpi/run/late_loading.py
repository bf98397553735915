"""Begin the rounds without ranks that read slowly. They read their shards meanwhile, and join later.

The other holders of their shards compute the scaling and the loss of these, and divide the test rows.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import time
from collections.abc import Callable
from dataclasses import fields
from typing import cast

import numpy as np

from goco_mpi.config.layout import Layout
from goco_mpi.core.local_objective import RowObjective
from goco_mpi.core.preparation import Preparation
from goco_mpi.core.ranks import Ranks
from goco_mpi.core.survivors import ranks_text
from goco_mpi.data.problem import piece_objective, read_share
from goco_mpi.data.read_rows import read_features
from goco_mpi.data.samples import Samples, prepare
from goco_mpi.data.source import Source
from goco_mpi.data.tasks import notify
from goco_mpi.mpi import large_messages
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.start import MPI

SLOW_FACTOR, MIN_DELAY_S = 3.0, 2.0
"""A rank is late if it reads this many times as long as the median rank, and would delay the start by this time."""
PROBED_PART, MIN_PROBE_BYTES = 1 / 64, 2 << 20
"""Part of its rows with which a rank measures its speed, and their smallest size."""


def late_ranks(source: Source, layout: Layout, group: Ranks) -> frozenset[int]:
    """Return the slow readers whose shards all have another holder. Collective."""
    if layout.method.exchange != "standby" or layout.config.record.optimum or group.size == 1:
        return frozenset()
    seconds = source.reading_s or group.gather_or_raise(lambda: _probe(source, group))
    usual = sorted(seconds)[(group.size - 1) // 2]
    on_time = np.ones(group.size, np.bool_)
    for rank in np.argsort(seconds, kind="stable")[::-1]:
        if seconds[rank] > max(SLOW_FACTOR * usual, usual + MIN_DELAY_S):
            on_time[rank] = False
            on_time[rank] = not layout.placement.held[on_time].any(axis=0).all()
    return frozenset(np.flatnonzero(~on_time).tolist())


def _probe(source: Source, group: Ranks) -> float:
    """Estimate the time for this rank's equal part from its first rows; 0 if it is small, or in whole blocks."""
    part, n_rows = group.local_slice(source.n_samples), int(PROBED_PART * source.n_samples / group.size)
    if n_rows * source.row_bytes < MIN_PROBE_BYTES or source.cuts is not None:
        return 0.0
    began_s = time.perf_counter()
    read_features(source, [slice(part.start, part.start + n_rows)], intercept=False)
    return (time.perf_counter() - began_s) / PROBED_PART


def load_without(
    late: frozenset[int], session: Session, source: Source, layout: Layout
) -> tuple[RowObjective, list[int]]:
    """Do as `goco_mpi.data.problem.load_share`, but read nothing on the ``late`` ranks. Collective."""
    rank, first = session.rank, min(set(range(session.size)) - late)
    if rank == 0:
        notify(f"slow to read: {ranks_text(sorted(late))}. The others begin with their copies.")
    comm = cast("MPI.Intracomm", session.comm.Split(rank in late, rank))
    if rank in late and source.sparse:  # in the rounds it could not notice their end during this long import
        importlib.import_module("scipy.sparse")
    try:
        loaded = session.on_all_ranks(lambda: None if rank in late else _load(late, rank, source, layout, comm))
    finally:
        comm.Free()
    if loaded is None:
        facts, preparation = large_messages.receive(session.comm, first)
        samples = Samples(source=source, **facts)
        return _unread(samples, preparation, layout, rank), samples.split.sizes
    samples, local = loaded
    facts = {field.name: getattr(samples, field.name) for field in fields(samples) if field.name != "source"}
    for other in sorted(late) if rank == first else ():
        large_messages.send(session.comm, (facts, local.preparation), other)
    return local, samples.split.sizes


def _load(
    late: frozenset[int], rank: int, source: Source, layout: Layout, comm: MPI.Intracomm
) -> tuple[Samples, RowObjective]:
    """Load the shards of a rank that is on time. Collective over these ranks, which are ``comm``."""
    group, placement = Session(comm), layout.placement
    samples = prepare(layout.config, source, group)
    held, own = placement.shards_of(rank), summed_shards(layout, rank, late)
    local = read_share(samples, layout, rank, group, own)
    return samples, local.owning(np.isin(held, own), placement.n_shards)


def summed_shards(layout: Layout, rank: int, late: frozenset[int]) -> list[int]:
    """Return the shards of a rank that is on time: its own ones, and those for which it replaces a late owner."""
    placement = layout.placement
    own = list(placement.owned_by(rank))
    for shard in (shard for other in late for shard in placement.owned_by(other)):
        if rank == min(set(np.flatnonzero(placement.held[:, shard]).tolist()) - late):
            own.append(shard)
    return own


def _unread(samples: Samples, preparation: Preparation, layout: Layout, rank: int) -> RowObjective:
    """Return the objective of a late rank. It reads all its shards at once, and again if that was interrupted."""
    shards = functools.cache(lambda: samples.read_later(layout.placement.shards_of(rank), preparation, last_use=True))
    local = piece_objective(samples, layout, rank, lambda shard: shards()[shard], test=None)
    local.preparation = preparation
    return local


class _RunEndedError(Exception):
    """The other ranks have ended the run."""


def read_until(has_ended: Callable[[], bool], local: RowObjective, source: Source) -> None:
    """Read the shards of a late rank, unless the run ends before that."""

    def check() -> None:
        if has_ended():
            raise _RunEndedError

    source.before_block = check
    with contextlib.suppress(_RunEndedError):
        for place in range(local.n_shards):
            local.rows_of(place)
    source.before_block = None
