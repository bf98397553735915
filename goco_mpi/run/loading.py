"""Load the data of a run on MPI, keep the facts about it for the record, and name keys that harm it."""

import math
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import cache, partial
from typing import cast

import numpy as np

from goco_mpi.config.layout import Layout, SumLayout
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.local_objective import RowObjective
from goco_mpi.core.shard_holders import with_even_owners
from goco_mpi.data.load import HeldRows, load_rows, load_without_late
from goco_mpi.data.node_speeds import deal_for_files
from goco_mpi.data.problem import local_objective
from goco_mpi.data.readers import Location, estimated_size, open_data, shared_bytes
from goco_mpi.data.run_samples import divide
from goco_mpi.data.tasks import notify
from goco_mpi.errors import InputError
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.piece_holders import PieceHolders, default_n_pieces
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.record.memory import VECTORS_OF_RUN, check_model

MEMORY_FOR_DATA = 0.75
"""Part of a rank's memory that its shards and copies may take by default."""
UNEQUAL_PARTITIONS = ("dirichlet", "column")
"""Their shards are not dealt out: a deal counts them as equal, and might overfill a node."""

RARE_ROWS, MANY_RARE = 10, 0.01
"""Rows below which a category learns mostly noise without a penalty, and the harmful number of such ones per row."""


def copies_in_memory(config: RunConfig, memory: int, wanted: int) -> float:
    """Return how many copies of the data fit into the memory of all ranks, or at least the ``wanted`` ones."""
    try:
        size = shared_bytes(config.data, config.seed, config, MEMORY_FOR_DATA * memory / wanted)
    except InputError:  # the run raises it again when it loads the data, after the other checks
        return math.inf
    return math.inf if not size else MEMORY_FOR_DATA * memory / size


@dataclass(frozen=True)
class Loading:
    """Facts about the data and how long it took to load them.

    Attributes
    ----------
    rows : HeldRows or None
        None for an objective or a model of the user.
    load_s : float
        Duration in seconds.
    n_test_rows : dict of int to int
        Those of each rank that has any.
    has_packed_files : bool
        One rank unpacks each of them, so that a late rank may only have had more work.
    readers : Ranks or None
        The ranks that have loaded the data, and set up the run without waiting for the `late` ones.
    sizes : list of int or None
        Rows of every shard, if known.
    """

    rows: HeldRows | None = None
    load_s: float = 0.0
    n_test_rows: dict[int, int] = field(default_factory=dict)
    has_packed_files: bool = False
    readers: Ranks | None = None
    sizes: list[int] | None = None

    @property
    def late(self) -> dict[int, float]:
        """The slowness of the ranks that were late in the loading; NaN if it cannot be told."""
        late = {} if self.readers is None else dict(self.readers.late)
        return dict.fromkeys(late, math.nan) if self.has_packed_files else late

    @property
    def bytes_read(self) -> int:
        """Bytes that this rank has read from files so far."""
        return 0 if self.rows is None or self.rows.source is None else self.rows.source.bytes_read


def load(
    session: Session,
    layout: Layout,
    location: Location,
    stack: ExitStack,
    keeps_first_scaling: bool = False,
    examine: Callable[[HeldRows], None] = lambda rows: None,
) -> tuple[Layout, RowObjective, Loading]:
    """Load the shards of this rank. Collective.

    The speeds of the nodes divide the reading, and for exact sums also the shards. If the layout allows, the other
    holders load the shards of a slow or frozen rank, and begin without it.

    If the copies of other ranks' shards are only needed when these ranks are late, they are read then. ``stack`` closes
    the source at the end of the run. ``examine`` is the last collective step of the ranks that are on time.

    Raises
    ------
    InputError
        If the data cannot be read, or do not fit the config; the same on every rank.
    """
    start, config, has_standby = time.perf_counter(), layout.config, layout.defers_replicas

    n_test_rows: dict[int, int] = {}

    def load_on(readers: Ranks) -> HeldRows:
        nonlocal n_test_rows
        with ExitStack() as own:
            source = own.enter_context(open_data(config, readers, location=location))
            source.keeps_first_scaling = keeps_first_scaling
            rows = load_rows(
                source, readers, layout.placement, partial(divide, config), "deferred" if has_standby else "joined"
            )
            if source.on_root and (model := rows.objective) is not None:  # rank 0 has only checked for itself
                check_model(model.n_features - config.data.intercept, model.n_outputs, VECTORS_OF_RUN, readers.gather)
            counts = readers.gather(0 if rows.test is None else rows.test.n_rows)
            n_test_rows = dict(zip(readers.on_time, counts, strict=True))
            examine(rows)
            stack.push(own.pop_all())
        return rows

    if layout.takes_late_ranks:
        holders = layout.piece_holders if has_standby else _parts_of_reading(session.hosts)
        if config.data.partition_kind not in UNEQUAL_PARTITIONS:
            estimate = partial(estimated_size, config.data, config.seed, location, config)
            holders = deal_for_files(session, holders, location.n_bytes, estimate, is_rough=not has_standby)
        if has_standby:
            layout = cast("SumLayout", layout).with_holders(holders)
            rows = load_without_late(session, holders, location, load_on)
        else:
            layout = replace(layout, placement=with_even_owners(layout.placement))
            rows = load_without_late(session, holders, location, load_on, layout.placement, spare_in_gossip(layout))
    else:
        rows = session.on_all_ranks(lambda: load_on(session))
    if rows.readers.late:
        n_test_rows = rows.readers.from_root(lambda: n_test_rows)
    is_packed = location.shared_bytes > sum(file.size for file in location.files)
    local = local_objective(rows, layout, session.rank)
    return layout, local, Loading(rows, time.perf_counter() - start, n_test_rows, is_packed, rows.readers, rows.sizes)


def _parts_of_reading(hosts: Sequence[str]) -> PieceHolders:
    """Return which rank of gossip parses which part of the files. Faster nodes may get more parts, but no shards."""
    return PieceHolders(default_n_pieces(len(hosts), 2), len(hosts), 2).on_hosts(hosts)


def spare_in_gossip(layout: Layout) -> Callable[[Collection[int]], bool]:
    """Return whether the other ranks hold all shards, and reach each other, if some ranks are late."""

    @cache
    def can_spare(late: frozenset[int]) -> bool:
        survivors = layout.without(late)
        return survivors.connected and not survivors.lost_shards

    return lambda late: len(late) < layout.n_workers and can_spare(frozenset(late))


def notify_of_rows(config: RunConfig, rows: HeldRows) -> None:
    """Print a notice if the model needs the test rows."""
    objective, is_exact = rows.objective, config.method.kind == "lbfgs" or config.refits
    assert objective is not None
    if config.data.test_fraction and not is_exact and config.path.weights_are_counts is not False:
        weights = rows.train.weights / objective.unit_weight
        if weights.max(initial=0.0) > 1.5 and np.allclose(weights, weights.round(), 1e-12, 0.0):
            notify(
                "if the weights are counts, the test rows take whole counts from the model. To fit them too, set "
                "data.test_fraction = 0."
            )


def notify_of_scaling(config: RunConfig, rows: HeldRows) -> None:
    """Print a notice if ``data.standardize`` frees many rare categories from the penalty."""
    prepared, n_rows = rows.preparation, sum(rows.sizes)
    if prepared.scale is None or prepared.category_starts is None or config.model.standard_errors:
        return
    n_rare = np.count_nonzero(n_rows * prepared.scale[prepared.category_starts[0] :] ** 2 < RARE_ROWS)
    needs_scaling = config.method.kind != "lbfgs" and not config.method.preconditioned
    if n_rare >= max(RARE_ROWS, MANY_RARE * n_rows) and not needs_scaling:
        notify(
            f"data.standardize weakens the penalty of {n_rare:,} categories with under {RARE_ROWS} rows, which then "
            "learn noise. Set it to false; model.scaled_penalty scales only the numbers."
        )
