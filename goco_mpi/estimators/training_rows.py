"""The rows that each rank trains on: of arrays that all ranks have, of a part on each rank, or of a file."""

from __future__ import annotations

import zlib
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core import threads
from goco_mpi.core.objectives.features import view_of
from goco_mpi.errors import ArgumentError
from goco_mpi.mpi import launcher
from goco_mpi.mpi.standby.job_sums import JobSums, job_sums

Array = NDArray[np.float64]

HASHED_LENGTH = 2048
"""Length to which the values are folded by addition before a checksum is taken."""
HASHED_ROW_STEP = 61


def fit_sums() -> JobSums:
    """Return the sums for a fit, which computes on all cores of this rank."""
    sums = job_sums()
    threads.use(launcher.rank_threads())
    return sums


@dataclass(frozen=True, eq=False)
class Rows:
    """Samples with their targets and weights.

    Attributes
    ----------
    features : ndarray or csr_matrix of shape (n_rows, n_features)
    targets : ndarray of shape (n_rows,) or (n_rows, n_targets)
        Empty if there are none.
    weights : ndarray of shape (n_rows,)
    """

    features: Any
    targets: Array
    weights: Array

    @property
    def n_rows(self) -> int:
        """Number of samples."""
        return len(self.weights)

    def part(self, index: slice) -> Rows:
        """Return some of the rows as views."""
        return Rows(view_of(self.features, index), self.targets[index], self.weights[index])


def pieces_of_same(sums: JobSums, rows: Rows, settings: object) -> dict[int, Rows]:
    """Return the pieces that this rank holds, of rows that all ranks have.

    Parameters
    ----------
    sums : JobSums
    rows : Rows
    settings : object
        Compared, too: anything whose ``repr`` must be the same on all ranks.

    Raises
    ------
    ArgumentError
        If the ranks have different rows or settings.
    """
    if sums.holders.n_ranks > 1:
        check_same(sums, fingerprint(rows, settings))
    n_pieces = sums.holders.n_pieces
    ends = [rows.n_rows * piece // n_pieces for piece in range(n_pieces + 1)]
    return {piece: rows.part(slice(ends[piece], ends[piece + 1])) for piece in sums.holders.held(sums.rank)}


def pieces_of_parts(sums: JobSums, rows: Rows) -> dict[int, Rows]:
    """Return the pieces that this rank holds, of rows of which each rank has a part. Collective."""
    own = sums.holders.own(sums.rank)
    ends = [rows.n_rows * place // len(own) for place in range(len(own) + 1)]
    return sums.send_copies({piece: rows.part(slice(*ends[place : place + 2])) for place, piece in enumerate(own)})


@dataclass(frozen=True, eq=False)
class FileRows:
    """Rows of a file, of which this rank holds some pieces.

    Attributes
    ----------
    pieces : dict of int to Rows
    n_features : int
    feature_names : tuple of str or None
    words : ndarray of str or None
        If the targets are words: the different ones. The targets are then their positions.
    """

    pieces: dict[int, Rows]
    n_features: int
    feature_names: tuple[str, ...] | None
    words: NDArray[np.str_] | None


def fingerprint(rows: Rows, settings: object) -> int:
    """Return a number below 2^32 that depends on all values, and on the order of the rows and of the columns."""
    x, crc = rows.features, zlib.crc32(repr((settings, rows.features.shape)).encode())
    for array in (rows.targets, rows.weights, *([x] if isinstance(x, np.ndarray) else [x.data, x.indices, x.indptr])):
        for found in threads.each(_checksum, [array[part] for part in threads.parts(len(array), array.nbytes)]):
            crc = zlib.crc32(found.to_bytes(4), crc)
    return crc


def _checksum(array: NDArray[Any]) -> int:
    """Return a checksum of sums of the bits, which takes a fraction of the time of one of all values."""
    bits = (array if array.ndim == 2 else array[:, None]).view(f"u{array.itemsize}")
    group = max(7, HASHED_LENGTH // max(bits.shape[1], 1))
    whole = len(bits) - len(bits) % group
    sums = bits[:whole].reshape(whole // group, group, bits.shape[1]).sum(axis=0, dtype=bits.dtype)
    # Two changed signs cancel in such a sum, so that some rows also count as they are.
    return zlib.crc32(np.ascontiguousarray(np.concatenate([sums, bits[whole:], bits[::HASHED_ROW_STEP]])).data)


def check_same(sums: JobSums, found: int) -> None:
    """Check that all ranks have the same number, without waiting for slow ranks.

    Raises
    ------
    ArgumentError
        If another rank has another number. The whole job ends.
    """
    n_pieces = sums.holders.n_pieces

    def term(piece: int) -> Array:
        numbers = np.zeros(n_pieces)
        numbers[piece] = found
        return numbers

    numbers = sums(term)
    if (numbers == found).all():
        return
    others = [sums.holders.owner(int(piece)) for piece in np.flatnonzero(numbers != numbers[0])]
    error = ArgumentError(
        "fit must get the same arrays and parameters on every rank. Those of rank "
        f"{min(others, default=sums.rank)} are different. Split and shuffle with a fixed random_state, and keep the "
        "columns in one order. If each rank has rows of its own, use distributed=True."
    )
    sums.end_job(error)  # a late rank may have passed
    raise error
