"""Bring a late rank of a partial mean up to date: each rank that has the state sends it a part."""

from __future__ import annotations

from typing import Any, Protocol

import numpy as np
from numpy.typing import NDArray

Vector = NDArray[Any]


class LoopState(Protocol):
    """A state that looks like a vector, and whose slices are new arrays.

    Its end may differ between ranks. At the end of the steps its owner makes it equal on all ranks.
    """

    @property
    def n_equal(self) -> int:
        """Number of first entries that are the same on all ranks with the same version."""

    def __getitem__(self, part: slice, /) -> Vector: ...

    def __setitem__(self, part: slice, values: Vector, /) -> None: ...


State = Vector | LoopState


def part_of(state: State, place: int, n_donors: int) -> Vector:
    """Return a copy of the part that one of several ranks sends. The last one also sends the end that may differ."""
    size = len(state) if isinstance(state, np.ndarray) else state.n_equal
    part = state[size * place // n_donors : size * (place + 1) // n_donors if place + 1 < n_donors else None]
    part = part.copy() if isinstance(state, np.ndarray) else part
    part.flags.writeable = False  # the transport then makes no copy
    return part


def take_over(state: State, parts: dict[int, Vector]) -> None:
    """Overwrite a state with the parts of all donors, which are freed one by one."""
    whole, end = np.empty(sum(map(len, parts.values())), parts[0].dtype), 0
    for place in range(len(parts)):
        part = parts.pop(place)
        whole[end : end + len(part)] = part
        end += len(part)
    state[:] = whole
