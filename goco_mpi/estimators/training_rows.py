"""The rows that each rank trains on: of arrays that all ranks have, of a part on each rank, or of a file."""

from __future__ import annotations

import zlib
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core import threads
from goco_mpi.core.objectives.features import view_of
from goco_mpi.data.read_rows import read_features, read_targets
from goco_mpi.data.reader_group import ReaderGroup
from goco_mpi.data.readers import keys_of_source, open_source
from goco_mpi.errors import ArgumentError
from goco_mpi.mpi import launcher
from goco_mpi.mpi.standby.job_sums import JobSums, job_sums

Array = NDArray[np.float64]

HASHED_LENGTH = 256
"""Numbers of a vector that are added up before a checksum is taken."""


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
    targets, weights : ndarray of shape (n_rows,)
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


def pieces_of_parts(sums: JobSums, rows: Rows, settings: object) -> dict[int, Rows]:
    """Return the pieces that this rank holds, of rows of which each rank has a part. Collective.

    Raises
    ------
    ArgumentError
        If the ranks have different settings or columns.
    """
    kind = "dense" if isinstance(rows.features, np.ndarray) else "sparse"
    found = sums.gather((repr(settings), f"{rows.features.shape[1]} {kind} columns"))
    for rank, other in enumerate(found):
        if other != found[0]:
            differing = next((mine, theirs) for mine, theirs in zip(found[0], other, strict=True) if mine != theirs)
            raise ArgumentError(
                f"fit must get the same parameters and columns on every rank. Rank 0 has {differing[0]}, rank {rank} "
                f"has {differing[1]}."
            )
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


def pieces_of_file(sums: JobSums, source: str, target: str | None) -> FileRows:
    """Read the pieces that this rank holds from a file or a shard store. Collective.

    The test rows of a shard store are left out.

    Parameters
    ----------
    sums : JobSums
    source, target : str
        As ``data.source`` and ``data.target`` in an experiment file.

    Raises
    ------
    ArgumentError
        If the file cannot be read; on all ranks.
    """
    group, n_pieces = ReaderGroup(sums.rank, sums.holders.n_ranks, sums.gather), sums.holders.n_pieces
    with open_source(group.from_root(lambda: keys_of_source(source, target)), 0, group) as samples:
        read: dict[int, Rows] = {}

        def read_pieces() -> FileRows | None:
            if samples.on_root and sums.rank > 0:
                return None
            n_rows = samples.n_samples if samples.split is None else samples.split.n_train
            for piece in range(n_pieces) if samples.on_root else sums.holders.held(sums.rank):
                part = [slice(n_rows * piece // n_pieces, n_rows * (piece + 1) // n_pieces)]
                targets = read_targets(samples, part)
                read[piece] = Rows(read_features(samples, part, intercept=False), targets, np.ones(len(targets)))
            return FileRows({}, samples.n_features, samples.feature_names, samples.words)

        found = group.gather_or_raise(read_pieces)[0]
        assert found is not None  # rank 0 always reads
        pieces = sums.send_copies(read) if samples.on_root else read
        return FileRows(pieces, found.n_features, found.feature_names, found.words)


def fingerprint(rows: Rows, settings: object) -> int:
    """Return a number below 2^32 that depends on all values, and on the order of the rows and of the columns."""
    x, crc = rows.features, zlib.crc32(repr((settings, rows.features.shape)).encode())
    for array in (rows.targets, rows.weights, *([x] if isinstance(x, np.ndarray) else [x.data, x.indices, x.indptr])):
        for found in threads.each(_checksum, [array[part] for part in threads.parts(len(array), array.nbytes)]):
            crc = zlib.crc32(found.to_bytes(4), crc)
    return crc


def _checksum(array: NDArray[Any]) -> int:
    """Return a checksum of sums of the bits, which takes a fraction of the time of one of all values."""
    if array.ndim == 1:
        whole = len(array) - len(array) % HASHED_LENGTH
        return zlib.crc32(array[whole:].tobytes(), _checksum(array[:whole].reshape(-1, HASHED_LENGTH)))
    bits = array.view(f"u{array.itemsize}")
    # Each column has an odd factor of its own, so that a row's sum changes with any value and with their order.
    factors = np.random.PCG64(0).random_raw(bits.shape[1]).astype(bits.dtype) | 1
    return zlib.crc32(np.einsum("ij,j->i", bits, factors).data)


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
        f"{min(others, default=sums.rank)} are different. Split and shuffle with a fixed random_state. If each rank "
        "has rows of its own, use distributed=True."
    )
    sums.end_job(error)  # a late rank may have passed
    raise error
