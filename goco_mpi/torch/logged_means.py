"""Average numbers such as the loss over the ranks, in the messages of the next gradient."""

from __future__ import annotations

import math
from typing import Any

import torch
from numpy.typing import NDArray

from goco_mpi.errors import InputError

MAX_VALUES = 64
"""Largest number of values in one step."""
N_NUMBERS = 2 * MAX_VALUES
"""Each value is sent with a 1, which counts the ranks that have such a value."""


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

    def write(self, numbers: NDArray[Any]) -> None:
        """Write the values into `N_NUMBERS` numbers of a message."""
        numbers[:] = 0.0
        for pair, (value, _) in zip(numbers.reshape(-1, 2), self._pending, strict=False):
            pair[:] = value, 1.0

    def read(self, numbers: NDArray[Any]) -> None:
        """Fill the tensors from the mean of the messages. A value that counted on no rank is its own mean."""
        for (total, count), (value, result) in zip(numbers.reshape(-1, 2), self._pending, strict=False):
            result.fill_(float(total / count) if count else value)
        self._pending.clear()
