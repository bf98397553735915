"""Long arrays in the memory of earlier ones. The first use of new memory takes as long as several additions."""

from __future__ import annotations

import math
import weakref
from typing import Any

import numpy as np
from numpy.typing import DTypeLike, NDArray

MIN_BYTES = 1 << 18
"""Shorter arrays are left to the allocator."""
MAX_SPARE_ARRAYS, MAX_SPARE_BYTES = 4, 1 << 29
"""Unused memory that is kept: as a multiple of the longest array in it, and in bytes."""

_spare: dict[int, NDArray[np.uint8]] = {}  # the oldest first; threads share it through single operations


def empty(shape: tuple[int, ...], dtype: DTypeLike) -> NDArray[Any]:
    """Return an array as `numpy.empty` does. Its memory is used again when no view of it is left."""
    n_bytes = math.prod(shape) * np.dtype(dtype).itemsize
    if n_bytes < MIN_BYTES:
        return np.empty(shape, dtype)
    for key, memory in reversed(_spare.copy().items()):
        if n_bytes <= len(memory) <= 1.1 * n_bytes and _spare.pop(key, None) is memory:
            break
    else:
        memory = np.empty(n_bytes, np.uint8)
    array = np.frombuffer(memory.data[:n_bytes], dtype)  # through a memoryview, so that all views refer to this array
    weakref.finalize(array, _keep, memory).atexit = False
    return array.reshape(shape)


def copy(array: NDArray[Any]) -> NDArray[Any]:
    """Return a copy of an array in such memory."""
    new = empty(array.shape, array.dtype)
    new[...] = array
    return new


def _keep(memory: NDArray[np.uint8]) -> None:
    _spare[id(memory)] = memory
    sizes = {key: len(one) for key, one in _spare.copy().items()}
    excess = sum(sizes.values()) - min(MAX_SPARE_ARRAYS * max(sizes.values(), default=0), MAX_SPARE_BYTES)
    for key, size in sizes.items():
        if excess > 0:
            _spare.pop(key, None)
            excess -= size
