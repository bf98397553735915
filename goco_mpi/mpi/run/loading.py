"""Load the data of a run: each rank reads its own shards, or rank 0 reads all data and sends the shards."""

from __future__ import annotations

import math
import time
from contextlib import ExitStack
from dataclasses import dataclass

from goco_mpi.config.layout import Layout
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.local_objective import ModelObjective, RowObjective
from goco_mpi.data.problem import load_share, problem_of
from goco_mpi.data.readers import open_data, shared_bytes
from goco_mpi.data.source import Source
from goco_mpi.errors import InputError
from goco_mpi.mpi import large_messages
from goco_mpi.mpi.run import late_loading
from goco_mpi.mpi.session import Session
from goco_mpi.record.memory import VECTORS_OF_RUN, check_model, check_rows

MEMORY_FOR_DATA = 0.75
"""Part of a rank's memory that its shards and copies may take by default."""


def copies_in_memory(config: RunConfig, memory: int) -> float:
    """Return how many copies of the data fit into the memory of all ranks together, without reading the data."""
    try:
        size = shared_bytes(config.data, config.seed)
    except InputError:  # the run raises it again when it loads the data, after the other checks
        return math.inf
    return math.inf if not size else MEMORY_FOR_DATA * memory / size


@dataclass(frozen=True)
class Loading:
    """Facts about the data and how long it took to load them.

    Attributes
    ----------
    sizes : list of int or None
        Rows of every shard, if known.
    source : Source or None
    load_s : float
        Duration in seconds.
    late : frozenset of int
        Ranks that read their shards while the others begin the rounds.
    """

    sizes: list[int] | None = None
    source: Source | None = None
    load_s: float = 0.0
    late: frozenset[int] = frozenset()

    @property
    def bytes_read(self) -> int:
        """Bytes that this rank has read from files so far."""
        return 0 if self.source is None else self.source.bytes_read


def load(
    session: Session, layout: Layout, stack: ExitStack, keeps_first_scaling: bool = False
) -> tuple[RowObjective, Loading]:
    """Load the shards of this rank. Collective.

    If the copies of other ranks' shards are only needed when these ranks are late, they are read then. ``stack`` closes
    the source at the end of the run.

    Raises
    ------
    InputError
        If the data cannot be read, or do not fit the config; the same on every rank.
    """
    start = time.perf_counter()
    config, group = layout.config, session
    try:
        with ExitStack() as opened:
            source = opened.enter_context(open_data(config, group))
            if not source.on_root:  # sparse rows may take less than row_bytes
                check_rows(config.data.source, source.row_bytes * source.n_samples // (1 + source.sparse), group.gather)
            source.keeps_first_scaling = keeps_first_scaling
            local: RowObjective
            late: frozenset[int] = frozenset()
            if source.on_root:
                local, sizes = _distribute(session, layout, source)
            elif late := late_loading.late_ranks(source, layout, group):
                local, sizes = late_loading.load_without(late, session, source, layout)
                stack.push(opened.pop_all())
            else:
                defer = layout.method.exchange == "standby"
                local, sizes = load_share(source, layout, session.rank, group, defer)
                if defer:
                    stack.push(opened.pop_all())
            return local, Loading(sizes, source, time.perf_counter() - start, late)
    except InputError as error:  # all ranks raise the same
        raise session.agreed(error) from None


def _distribute(session: Session, layout: Layout, source: Source) -> tuple[ModelObjective, list[int]]:
    """Send every rank the rows of its shards from rank 0, which has all data. Collective."""
    problem = session.on_all_ranks(lambda: problem_of(layout.config, source) if session.rank == 0 else None)
    facts = None if problem is None else (problem.sizes, source.n_features, problem.objective.n_params)
    sizes, n_features, n_params = session.comm.bcast(facts)
    n_outputs = n_params // (n_features + layout.config.data.intercept)
    check_model(n_features, n_outputs, VECTORS_OF_RUN, session.comm.allgather)  # rank 0 has only checked for itself
    if problem is None:
        local: ModelObjective = large_messages.receive(session.comm, 0)
        return local, sizes
    for dest in range(1, session.size):
        large_messages.send(session.comm, problem.local_objective(layout, dest), dest)
    return problem.local_objective(layout, 0), sizes
