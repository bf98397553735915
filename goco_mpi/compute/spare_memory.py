"""Long arrays in the memory of earlier ones. The first use of new memory takes as long as several additions."""

from __future__ import annotations

import math
import weakref
from typing import Any

import numpy as np
from numpy.typing import DTypeLike, NDArray

MIN_BYTES = 1 << 17
"""Shorter arrays are left to the allocator."""
MAX_SPARE_ARRAYS, MIN_SPARE_BYTES, MAX_SPARE_BYTES = 4, 1 << 25, 1 << 29
"""Unused memory that is kept: as a multiple of the longest array in it, and the range of that in bytes."""
SIZE_BITS = 4
"""Sizes are rounded up to so many leading bits, so that arrays of similar lengths share their memory."""

# Threads share these through single operations.
_spare: dict[int, list[NDArray[np.uint8]]] = {}  # by size, the one that was returned longest ago first
_lent: dict[int, tuple[weakref.ref[NDArray[Any]], NDArray[np.uint8]]] = {}
_spare_bytes = 0


def empty(shape: tuple[int, ...], dtype: DTypeLike) -> NDArray[Any]:
    """Return an array as `numpy.empty` does. Its memory is used again when no view of it is left."""
    n_bytes = math.prod(shape) * np.dtype(dtype).itemsize
    if n_bytes < MIN_BYTES:
        return np.empty(shape, dtype)
    shift = max(n_bytes.bit_length() - SIZE_BITS, 0)
    size = -(-n_bytes >> shift) << shift
    try:
        memory = _spare[size].pop()
        _count(-size)
    except LookupError:
        memory = np.empty(size, np.uint8)
    array = np.frombuffer(memory.data[:n_bytes], dtype)  # through a memoryview, so that all views refer to this array
    reference = weakref.ref(array, _keep)
    _lent[id(reference)] = reference, memory
    return array.reshape(shape)


def copy(array: NDArray[Any]) -> NDArray[Any]:
    """Return a copy of an array in such memory."""
    new = empty(array.shape, array.dtype)
    new[...] = array
    return new


def _keep(reference: weakref.ref[NDArray[Any]]) -> None:
    memory = _lent.pop(id(reference))[1]
    own = _spare.pop(len(memory), [])
    own.append(memory)
    _spare[len(memory)] = own
    if _count(len(memory)) > MIN_SPARE_BYTES:
        _drop_oldest()


def _count(n_bytes: int) -> int:
    """Add to an estimate of the unused memory, which `_drop_oldest` corrects."""
    global _spare_bytes
    _spare_bytes += n_bytes
    return _spare_bytes


def _drop_oldest() -> None:
    kept = {size: own for size, own in _spare.copy().items() if own}
    total = sum(size * len(own) for size, own in kept.items())
    limit = min(max(MAX_SPARE_ARRAYS * max(kept, default=0), MIN_SPARE_BYTES), MAX_SPARE_BYTES)
    for size, own in kept.items():
        while total > limit and own:
            del own[:1]
            total -= size
    _count(total - _spare_bytes)
