"""The rows that each rank trains on: of arrays that all ranks have, or of a part on each rank."""

from __future__ import annotations

from goco_mpi.core import threads
from goco_mpi.core.objectives import WeightedRows
from goco_mpi.mpi import launcher
from goco_mpi.mpi.standby.job_sums import JobSums, job_sums


def fit_sums() -> JobSums:
    """Return the sums for a fit, which computes on all cores of this rank."""
    sums = job_sums()
    threads.use(launcher.rank_threads())
    return sums


def pieces_of_same(sums: JobSums, rows: WeightedRows) -> dict[int, WeightedRows]:
    """Return the pieces that this rank holds, of rows that all ranks have."""
    n_pieces = sums.holders.n_pieces
    ends = [rows.n_rows * piece // n_pieces for piece in range(n_pieces + 1)]
    return {piece: rows.part(slice(ends[piece], ends[piece + 1])) for piece in sums.holders.held(sums.rank)}


def pieces_of_parts(sums: JobSums, rows: WeightedRows) -> dict[int, WeightedRows]:
    """Return the pieces that this rank holds, of rows of which each rank has a part. Collective."""
    own = sums.holders.own(sums.rank)
    ends = [rows.n_rows * place // len(own) for place in range(len(own) + 1)]
    return sums.send_copies({piece: rows.part(slice(*ends[place : place + 2])) for place, piece in enumerate(own)})
