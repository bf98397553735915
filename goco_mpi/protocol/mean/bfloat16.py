"""Send numbers as bfloat16, which takes half of the bytes of single precision."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray


def pack(numbers: NDArray[np.float32]) -> NDArray[np.uint16]:
    """Return the nearest bfloat16 numbers as integers: the upper halves of the single-precision numbers.

    Examples
    --------
    >>> unpack(pack(np.array([1.0, 1.003, 1.005, -np.inf], np.float32))).tolist()
    [1.0, 1.0, 1.0078125, -inf]
    """
    bits = np.ascontiguousarray(numbers, np.float32).view(np.uint32)
    nearest = ((bits + np.uint32(0x7FFF) + ((bits >> 16) & 1)) >> 16).astype(np.uint16)
    return np.where(np.isnan(numbers), np.uint16(0x7FC0), nearest)


def unpack(halves: NDArray[np.uint16]) -> NDArray[np.float32]:
    """Return the numbers that `pack` made, in single precision."""
    return (halves.astype(np.uint32) << 16).view(np.float32)
