"""Find out whether rows are the same: on all ranks or in a resumed fit; bit for bit, or but for rounding."""

from __future__ import annotations

import functools
import math
import zlib
from typing import Any, TypeVar

import numpy as np
from numpy.typing import NDArray

from goco_mpi.core import threads
from goco_mpi.core.objectives import WeightedRows
from goco_mpi.core.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.mpi.standby.job_sums import JobSums

T = TypeVar("T")

HASHED_LENGTH = 2048
"""Length to which the values are folded by addition before a checksum is taken."""
HASHED_ROW_STEP = 61
ROUNDING, ROUNDING_OF_SINGLE = 1e-9, 1e-4
"""Difference between the columns of two ranks, relative to their norm, that an earlier step may cause by rounding."""
ROUNDINGS_OF_LARGEST = 100.0
"""Further difference, in rounding errors of the largest column. A column may consist of such errors."""
BLOCK_BYTES, MIN_BLOCK_ROWS, MAX_BLOCK_ROWS = 1 << 22, 1 << 8, 1 << 16
MAX_SKETCH_LENGTH = 1024
LARGEST = 1e200
"""Takes the place of larger values. Gaps count as a usual number."""


def check_same(sums: JobSums, rows: WeightedRows, settings: object, shared: T) -> T:
    """Compare this rank's rows and settings with those of one rank, without waiting for slow ones. Collective.

    An earlier step of a pipeline rounds differently on another processor. So the values need only be nearly equal.

    Parameters
    ----------
    sums : JobSums
    rows : WeightedRows
    settings : object
        Anything whose ``repr`` must be the same on all ranks.
    shared : object
        That of the same rank is returned.

    Raises
    ------
    ArgumentError
        If the rows or the settings differ. The whole job ends.
    """
    x = rows.features
    values, structure = (x, []) if isinstance(x, np.ndarray) else (x.data, [x.indices, x.indptr])
    checksum = _checksum_of_all(structure, (settings, x.shape, x.dtype))
    projections = np.hstack([_projection(array) for array in (rows.targets, rows.weights, values)])
    rank, its_checksum, its_projections, shared = sums.agree("rows", (sums.rank, checksum, projections[0], shared))
    if checksum == its_checksum and (np.abs(projections[0] - its_projections) <= projections[1]).all():
        return shared
    error = ArgumentError(
        f"fit must get the same arrays and parameters on every rank. Those of ranks {rank} and {sums.rank} differ by "
        "more than rounding errors. Split and shuffle with a fixed random_state, and keep the columns in one order. If "
        "each rank has rows of its own, use distributed=True."
    )
    sums.end_job(error)  # the other rank has passed
    raise error


def sketch(rows: WeightedRows, piece: int) -> Array:
    """Return what a piece adds to a few sums of all rows, above the squares of their possible rounding errors."""
    x = rows.features
    values = _projection(x if isinstance(x, np.ndarray) else x.data)
    found = np.zeros((2, 2 + min(x.shape[1], MAX_SKETCH_LENGTH)))
    for first, part in enumerate((_projection(rows.targets), _projection(rows.weights), values)):
        np.add.at(found.T, (first + np.arange(part.shape[1])) % found.shape[1], part.T)
    return np.array([found[0] * _random_factors(found.dtype)[piece % MAX_BLOCK_ROWS], np.square(found[1])])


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
    return _checksum_of_all([rows.targets, rows.weights, *features], (settings, x.shape))


def _checksum_of_all(arrays: list[NDArray[Any]], settings: object) -> int:
    crc = zlib.crc32(repr(settings).encode())
    for array in arrays:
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
