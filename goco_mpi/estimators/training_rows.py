"""The rows that each rank trains on: of arrays that all ranks have, or of a part on each rank."""

from __future__ import annotations

from goco_mpi.data import missing_kernels
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.mpi import launcher
from goco_mpi.pieces.ranks import Ranks, equal_part

LARGE_FIT_ENTRIES = 1_000_000
"""Number of stored features from which a fit announces missing kernels."""


def announce_missing_kernels(ranks: Ranks, n_entries: int) -> None:
    """Print one line for a large fit without compiled kernels: on the first rank of the job, which waits for none."""
    if n_entries >= LARGE_FIT_ENTRIES and (text := missing_kernels.description()):
        launch = launcher.inspect()
        if (ranks.rank if launch.n_ranks is None else launch.rank) == 0:
            missing_kernels.announce(text)


def pieces_of_parts(ranks: Ranks, rows: WeightedRows) -> dict[int, WeightedRows]:
    """Return the pieces that this rank holds, of rows of which each rank has a part. Collective."""
    own = ranks.holders.own(ranks.rank)
    return ranks.send_copies({piece: rows.part(equal_part(rows.n_rows, k, len(own))) for k, piece in enumerate(own)})
