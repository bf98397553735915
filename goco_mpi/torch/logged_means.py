"""Average numbers such as the loss over the ranks, in the messages of the next gradient."""

import math
from collections.abc import Sequence

import torch

from goco_mpi.errors import InputError

MAX_VALUES = 64
"""Largest number of values in one step."""


class LoggedMeans:
    """The values of this rank for the next step, and the tensors that receive their means."""

    def __init__(self) -> None:
        self._pending: list[tuple[float, torch.Tensor]] = []

    def add(self, value: float | torch.Tensor) -> torch.Tensor:
        """Return the tensor that receives the mean of a value.

        Raises
        ------
        InputError
            If the value is not a single number, or the step has too many values.
        """
        number = torch.as_tensor(value, dtype=torch.float64).detach()
        if number.numel() != 1:
            raise InputError(f"value must be a single number. Got a tensor of shape {tuple(number.shape)}.")
        if len(self._pending) == MAX_VALUES:
            raise InputError(
                f"mean() accepts at most {MAX_VALUES} values before a backward(). Add up your values, and pass the sum."
            )
        result = torch.tensor(math.nan, dtype=torch.float64)
        self._pending.append((float(number), result))
        return result

    def values(self) -> list[float]:
        """Return the values of this rank."""
        return [value for value, _ in self._pending]

    def read(self, of_ranks: Sequence[list[float]]) -> None:
        """Fill the tensors from the values of the ranks that count. A value that none of them has is its own mean."""
        for place, (own, result) in enumerate(self._pending):
            found = [values[place] for values in of_ranks if place < len(values)] or [own]
            result.fill_(sum(found) / len(found))
        self._pending.clear()
