"""Which ranks computed pieces of a standby sum for others."""

from collections.abc import Iterator, Sequence

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.layout import Layout
from goco_mpi.record.events import Events


def pieces(layout: Layout, events: Sequence[Events], round_: int | None = None) -> Iterator[tuple[int, int, int]]:
    """Yield rank, owner and number of each piece that a rank computed in a round, by default in all rounds."""
    for rank, own in enumerate(events):
        held = layout.placement.shards_of(rank)
        rounds = own.rounds[:-1]
        for step in range(len(rounds)) if round_ is None else np.flatnonzero(rounds == round_).tolist():
            for place in own.finished_shards(step) or ():
                yield rank, layout.piece_holders.owner(held[place]), held[place]


def computed_for(layout: Layout, events: Sequence[Events]) -> NDArray[np.int64]:
    """Return how many pieces each rank (row) computed of those of each owner (column), shape (n_ranks, n_ranks)."""
    result = np.zeros((layout.n_workers, layout.n_workers), dtype=np.int64)
    for rank, owner, _ in pieces(layout, events):
        result[rank, owner] += 1
    return result
