"""Find out whether rows are the same: on all ranks or in a resumed fit; bit for bit, or but for rounding."""

import functools
import math
from collections.abc import Callable
from typing import Any, cast

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import threads
from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.linear import checksums
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.objectives.features import Features, nbytes, view_of
from goco_mpi.pieces.ranks import Ranks, equal_part
from goco_mpi.pieces.sums import Computation, Sum, Sums
from goco_mpi.pieces.terms import SparseTerm

ROUNDING, ROUNDING_OF_SINGLE = 1e-9, 1e-4
"""Difference between the columns of two ranks, relative to their norm, that an earlier step may cause by rounding."""
ROUNDINGS_OF_LARGEST = 100.0
"""Further difference, in rounding errors of the largest column. A column may consist of such errors."""
BIAS_OF_SINGLE = 1e-6
"""Relative rounding error that all products of float32 values may have in the same direction."""
BLOCK_BYTES, MIN_BLOCK_ROWS, MAX_BLOCK_ROWS = 1 << 22, 1 << 8, 1 << 16
MIN_SKETCH_LENGTH, MAX_SKETCH_LENGTH = 64, 1024
MAX_WHOLE_BYTES = 1 << 23
"""Size of the features up to which every rank compares all rows. That takes less time than a further sum."""
SAMPLE_BYTES, N_RUNS = 1 << 18, 4
"""Size of the sample of larger features, and the number of places from which its rows are."""
MAX_NUMBERS_OF_PIECES = 1 << 17
"""Numbers in the summaries of all pieces. Columns share one if there are more."""
LARGEST = 1e200
"""Takes the place of larger values. Gaps count as a usual number."""


def check_same[T](
    ranks: Ranks, rows_in: Callable[[slice], WeightedRows], x: Features, settings: object, shared: T
) -> T:
    """Compare this rank's rows and settings with those of others, without waiting for slow ones. Collective.

    All ranks compare a sample, which has all rows of small data. For larger ones, `check_pieces` must follow.
    An earlier step of a pipeline rounds differently on another processor. So the values need only be nearly equal.

    Parameters
    ----------
    ranks : Ranks
    rows_in : callable (slice) -> WeightedRows
        Returns some of the rows.
    x : ndarray or csr_array
        The features of all rows.
    settings : object
        Anything whose ``repr`` must be the same on all ranks.
    shared : object
        That of one rank is returned.

    Raises
    ------
    ArgumentError
        If the rows or the settings differ. The whole job ends.
    """
    n_rows = x.shape[0]
    n_in_run = max(int(n_rows * SAMPLE_BYTES / max(nbytes(x), 1)) // N_RUNS, 1)
    runs = [slice(0, n_rows)]
    if _is_sampled(x, ranks):
        runs = [slice(start, start + n_in_run) for start in (n_rows * run // N_RUNS for run in range(N_RUNS))]
    own = np.hstack([_summary(rows_in(run), (settings, x.shape, x.size, x.dtype)) for run in runs])
    rank, numbers, shared = ranks.agree("rows", (ranks.rank, own[0], shared))
    _compare(ranks, own, numbers, rank)
    return shared


def check_pieces(ranks: Ranks, rows_in: Callable[[slice], WeightedRows], x: Features) -> None:
    """Let the holders of each piece compare all its rows, if `check_same` has only taken a sample. Collective."""
    n_rows, holders = x.shape[0], ranks.holders
    if holders.copies == 1 or not _is_sampled(x, ranks):
        return
    longest = max(MAX_NUMBERS_OF_PIECES // holders.n_pieces, MIN_SKETCH_LENGTH)
    length = min(x.shape[1], longest) if isinstance(x, np.ndarray) else 1

    @functools.cache
    def of_piece(piece: int) -> Array:
        return _summary(rows_in(equal_part(n_rows, piece, holders.n_pieces)), None, length)

    def of_all_pieces() -> Sums[Array]:
        def term(piece: int) -> SparseTerm:
            n = len(of_piece(piece)[0])
            return SparseTerm(piece * n + np.arange(n), of_piece(piece)[0], holders.n_pieces * n)

        return cast("Array", (yield Sum("rows", term))).reshape(holders.n_pieces, -1)

    table = ranks.run(Computation("rows", of_all_pieces))
    held = holders.held(ranks.rank)
    for piece, own in zip(held, threads.each(of_piece, held), strict=True):
        _compare(ranks, own, table[piece], next(rank for rank in holders.holders(piece) if rank != ranks.rank))


def _is_sampled(x: Features, ranks: Ranks) -> bool:
    return bool(nbytes(x) > MAX_WHOLE_BYTES and x.shape[0] >= ranks.holders.n_pieces)


def _compare(ranks: Ranks, own: Array, numbers: Array, rank: int) -> None:
    """End the job if the numbers of another rank are not within the rounding errors of this rank's `_summary`."""
    if numbers.shape == own[0].shape and (np.abs(own[0] - numbers) <= own[1]).all():
        return
    error = ArgumentError(
        f"fit must get the same arrays and parameters on every rank. Those of ranks {rank} and {ranks.rank} differ by "
        "more than rounding errors. Split and shuffle with a fixed random_state, and keep the columns in one order. If "
        "each rank has rows of its own, use distributed=True for one model of all rows, or comm=MPI.COMM_SELF for one "
        "model per rank."
    )
    ranks.end_job(error)  # the other rank has passed
    raise error


def _summary(rows: WeightedRows, settings: object, length: int | None = None) -> Array:
    """Return a checksum of all but the values, and their `_projection`, with the features folded to a length."""
    x = rows.features
    values, structure = (x, []) if isinstance(x, np.ndarray) else (x.data, [x.indices, x.indptr])
    of_features = _projection(values)
    if length is not None:
        of_features = np.array([np.bincount(np.arange(len(own)) % length, own, length) for own in of_features])
    checksum = np.array([[checksums.of_arrays(structure, settings)], [0.0]])
    return np.hstack([checksum, *map(_projection, checksums.per_row(rows)), of_features])


def sketch(rows: WeightedRows, piece: int) -> Array:
    """Return what a piece adds to a few sums of all rows, above the squares of their possible rounding errors."""
    x = rows.features
    values = _projection(x if isinstance(x, np.ndarray) else x.data)
    found = np.zeros((2, 2 + min(x.shape[1], MAX_SKETCH_LENGTH)))
    for first, part in enumerate((*map(_projection, checksums.per_row(rows)), values)):
        np.add.at(found.T, (first + np.arange(part.shape[1])) % found.shape[1], part.T)
    return np.array([found[0] * _random_factors(found.dtype)[piece % MAX_BLOCK_ROWS], np.square(found[1])])


def moments(rows: WeightedRows, of_rounding: bool = False) -> Array:
    """Return sums of products within each row, which no order of the rows changes; or their largest rounding errors."""
    x, size = rows.features, cast("Callable[[Any], Any]", np.abs if of_rounding else np.asarray)
    numbers, width = size(_random_factors(np.dtype(np.float64))), min(x.shape[1], MIN_SKETCH_LENGTH)
    factors = np.resize(numbers, x.shape[1]) if isinstance(x, np.ndarray) else np.ones(width)
    length = max(rows.n_rows * BLOCK_BYTES // max(nbytes(x), 1), 1)

    def of_block(start: int) -> Array:
        part = slice(start, min(start + length, rows.n_rows))
        block: Any = view_of(x, part)
        if isinstance(block, np.ndarray):
            block = size(block.astype(np.float64, copy=False))
        else:  # folded at once, so that the work does not grow with the number of columns
            values = size(block.data) * numbers[block.indices.astype(np.uint16)]
            block = type(block)((values, block.indices % width, block.indptr), (block.shape[0], width))
        own = [size(values[part]) for values in checksums.per_row(rows)]
        own = [values if values.ndim == 1 else values @ np.sqrt(1.0 + np.arange(values.shape[1])) for values in own]
        table = np.array([block @ factors, *own])
        places = np.arange(len(factors)) % width
        return np.append(table @ table.T, [np.bincount(places, sums * factors) for sums in table @ block])

    with threads.single_blas(), np.errstate(all="ignore"):
        found = np.nan_to_num(threads.added(of_block, range(0, rows.n_rows or 1, length)))
    rounding = BIAS_OF_SINGLE if x.dtype == np.float32 else ROUNDING
    return np.asarray(found.clip(-LARGEST, LARGEST) * (rounding if of_rounding else 1.0))


def _projection(array: NDArray[Any]) -> Array:
    """Return a sum of each column with random signs, above the most by which rounding errors may change it."""
    table = array if array.ndim == 2 else array[:, None]
    if not table.size:
        return np.empty((2, 0))
    length = min(max(BLOCK_BYTES // table[0].nbytes, MIN_BLOCK_ROWS), MAX_BLOCK_ROWS)
    starts, factors = range(0, len(table), length), _random_factors(table.dtype)

    def of_block(start: int) -> Array:
        block = table[start : start + length]
        sums = factors[: len(block)] @ block
        if not np.isfinite(sums).all():
            block = np.nan_to_num(block.astype(np.float64), nan=-0.7).clip(-LARGEST, LARGEST)
            sums = factors[: len(block)] @ block
        typical = np.abs(block[:: len(block) // 16 + 1]).max(axis=0).astype(np.float64)
        sums = sums * np.float64(factors[-1 - start // length % MAX_BLOCK_ROWS])
        return np.array([sums, np.abs(sums) + math.sqrt(len(block)) * typical], np.float64)

    with threads.single_blas(), np.errstate(all="ignore"):
        sums, sizes = threads.added(of_block, starts)
    norms, rounding = sizes / math.sqrt(len(starts)), ROUNDING_OF_SINGLE if table.dtype == np.float32 else ROUNDING
    return np.array([sums, rounding * norms + ROUNDINGS_OF_LARGEST * float(np.finfo(table.dtype).eps) * norms.max()])


@functools.cache
def _random_factors(dtype: np.dtype[Any]) -> NDArray[Any]:
    """Return the same numbers on all ranks, each of a size from 0.5 to 1.5."""
    numbers = np.random.default_rng(0).uniform(-1.0, 1.0, MAX_BLOCK_ROWS)
    return np.asarray(numbers + np.copysign(0.5, numbers), dtype)


def fingerprint(rows: WeightedRows, settings: object) -> int:
    """Return a number below 2^32 that depends on all bits, and on the order of the rows and of the columns."""
    x = rows.features
    features = [x] if isinstance(x, np.ndarray) else [x.data, x.indices, x.indptr]
    return checksums.of_arrays([*checksums.per_row(rows), *features], (settings, x.shape))
