"""Bring a late rank of a partial mean up to date: each rank that has the state sends it a part."""

from collections.abc import Sequence
from typing import Any, Protocol

import numpy as np
from numpy.typing import NDArray

Vector = NDArray[Any]


class LoopState(Protocol):
    """The state of a loop, which a late rank takes over in parts.

    At the end of the steps its owner makes it equal on all ranks.
    """

    def n_bytes(self, is_exact: bool) -> int:
        """Return the size of the state, from which the time of a transfer is guessed.

        Each report waits for an estimate, which must be quick. Only a transfer needs the exact size.
        """

    def inventory(self) -> Vector | None:
        """Return a description of what this rank has and may keep; None if it needs everything."""

    def part(self, place: int, n_donors: int, inventories: Sequence[Vector | None]) -> Vector:
        """Return the part that one of several ranks sends, as a new array. It lacks what all inventories have."""

    def take_over(self, parts: list[Vector]) -> None:
        """Overwrite the state with the parts of all donors. It must not have changed since its `inventory`."""


State = Vector | LoopState


class VectorState:
    """A vector as a `LoopState`. All of its entries are sent."""

    def __init__(self, vector: Vector) -> None:
        self._vector = vector

    def n_bytes(self, is_exact: bool) -> int:
        """Return the size of the vector."""
        return self._vector.nbytes

    def inventory(self) -> None:
        """Return None, as any entry may have changed."""

    def part(self, place: int, n_donors: int, inventories: Sequence[Vector | None]) -> Vector:
        """Return a copy of a slice."""
        size = len(self._vector)
        return self._vector[size * place // n_donors : size * (place + 1) // n_donors].copy()

    def take_over(self, parts: list[Vector]) -> None:
        """Overwrite the vector with the slices."""
        np.concatenate(parts, out=self._vector)
