"""Checksums of rows, at the speed of memory. Directories store them, so that their values must never change."""

import zlib
from collections.abc import Sequence
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import threads
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.objectives.categorical import CategoricalRows
from goco_mpi.linear.objectives.features import Features
from goco_mpi.linear.objectives.matrix import is_narrow_table
from goco_mpi.linear.objectives.positions import Positions

HASHED_LENGTH = 2048
"""Length to which the values are folded by addition before a checksum is taken."""
HASHED_ROW_STEP = 61


def of_rows(rows: WeightedRows, expands_tables: bool = False) -> int:
    """Return a checksum of rows that does not depend on how the indices of CSR features are stored.

    With ``expands_tables``, a narrow table has the checksum of its CSR rows, which needs a copy of them.
    """
    x = rows.features.expanded() if expands_tables and is_narrow_table(rows.features) else rows.features
    if isinstance(x, CategoricalRows):
        return of_arrays([*per_row(rows), x.numbers, x.positions], x.shape)
    return of_arrays([*per_row(rows), x if isinstance(x, np.ndarray) else x.data], of_pattern(x))


def per_row(rows: WeightedRows) -> list[NDArray[Any]]:
    """Return the targets, the weights, and the offsets, fold keys and test marks if there are any."""
    return [own for own in (rows.targets, rows.weights, rows.offsets, rows.fold_keys, rows.is_test) if own is not None]


def of_pattern(x: Features) -> int:
    """Return a checksum of the shape of features, and of the places at which CSR features have values."""
    places = [] if isinstance(x, np.ndarray) else [x.indices, np.diff(x.indptr)]
    return of_arrays([array.astype(np.int32, copy=False) for array in places], [int(n) for n in x.shape])


def of_arrays(arrays: Sequence[NDArray[Any] | Positions], settings: object) -> int:
    """Return a number below 2^32 that depends on all bits of vectors or tables, and on the ``repr`` of settings."""
    crc = zlib.crc32(repr(settings).encode())
    for array in arrays:
        parts = threads.parts(len(array), array.size * array.dtype.itemsize, growth=4.0)
        for found in threads.each(partial(_checksum, array), parts, calls_blas=False):
            crc = zlib.crc32(found.to_bytes(4), crc)
    return crc


def _checksum(table: NDArray[Any] | Positions, rows: slice) -> int:
    """Return a checksum of sums of the bits, which takes a fraction of the time of one of all values."""
    array = table[rows]
    bits = (array if array.ndim == 2 else array[:, None]).view(f"u{array.itemsize}")
    group = max(7, HASHED_LENGTH // max(bits.shape[1], 1))
    whole = len(bits) - len(bits) % group
    sums = bits[:whole].reshape(whole // group, group, bits.shape[1]).sum(axis=0, dtype=bits.dtype)
    # Two changed signs cancel in such a sum, so that some rows also count as they are.
    return zlib.crc32(np.ascontiguousarray(np.concatenate([sums, bits[whole:], bits[::HASHED_ROW_STEP]])).data)
