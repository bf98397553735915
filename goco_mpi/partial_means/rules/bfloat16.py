"""Send numbers as bfloat16, which takes half of the bytes of single precision."""

from typing import Any

import numpy as np
from numpy.typing import NDArray

BLOCK = 2**15
"""Numbers that are rounded at once. They stay in the processor's cache."""
NAN = 0x7FC0


def pack(*pieces: NDArray[Any]) -> NDArray[np.uint16]:
    """Return the nearest bfloat16 numbers of some vectors as one of integers: the upper halves of single precision.

    Examples
    --------
    >>> unpack(pack(np.array([1.0, 1.003, 1.005, -np.inf], np.float32))).tolist()
    [1.0, 1.0, 1.0078125, -inf]
    """
    halves, end = np.empty(sum(map(len, pieces)), np.uint16), 0
    for piece in pieces:
        for first in range(0, len(piece), BLOCK):
            block = np.ascontiguousarray(piece[first : first + BLOCK], np.float32)
            _round(block, halves[end : end + len(block)])
            end += len(block)
    return halves


def _round(numbers: NDArray[np.float32], out: NDArray[np.uint16]) -> None:
    bits = numbers.view(np.uint32)
    nearest = bits >> 16
    nearest &= 1  # a tie goes to the even number
    nearest += bits
    nearest += 0x7FFF
    nearest >>= 16
    out[:] = nearest
    if np.isnan(numbers.max()):
        out[np.isnan(numbers)] = NAN


def unpack(halves: NDArray[np.uint16], out: NDArray[Any] | None = None) -> NDArray[Any]:
    """Return the numbers that `pack` made, in ``out`` or in single precision."""
    if out is None:
        out = np.empty(len(halves), np.float32)
    if out.dtype == np.float32:
        np.left_shift(halves, 16, out=out.view(np.uint32), dtype=np.uint32)
    else:
        out[:] = unpack(halves)
    return out
