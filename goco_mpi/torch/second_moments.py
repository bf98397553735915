"""Average Adam's second moment between ranks whose data may differ, an eighth of it in each message.

A rank that never sees some class has tiny gradients for its parameters. Adam would enlarge them to steps of the usual
length, which undo those of the ranks that have the class.
"""

import itertools
import math
from collections.abc import Iterator, Sequence

import torch

N_SLICES = 8
NAMES = "exp_avg_sq", "square_avg", "sum", "exp_inf", "variance", "row_var", "col_var"
"""The states by which PyTorch's optimizers divide: Adam, RMSprop, Adagrad, Adamax, and the three of Adafactor."""
TYPE = torch.bfloat16


class SecondMoments:
    """The slices of the second moments in a message, after their number. Missing ones are NaN.

    Parameters
    ----------
    parameters : sequence of Tensor
    optimizers : sequence of Optimizer

    Attributes
    ----------
    size : int
        Numbers in a message.
    period : int
        Rounds in which the messages have the same slice, so that it reaches all ranks.
    """

    def __init__(self, parameters: Sequence[torch.Tensor], optimizers: Sequence[torch.optim.Optimizer]) -> None:
        has_none = all(isinstance(optimizer, torch.optim.SGD) for optimizer in optimizers)
        self._parameters, self._optimizers, self.period = [] if has_none else parameters, optimizers, 1
        lengths = [math.ceil(one.numel() / N_SLICES) for one in self._parameters]
        self._bounds = list(itertools.accumulate(lengths, initial=1))
        self.size = self._bounds[-1]

    def write(self, round_: int, out: torch.Tensor) -> None:
        """Write the slice of a round into a message."""
        out.fill_(math.nan)
        out[0] = round_ // self.period % N_SLICES
        for moments, part in self._slices(out):
            part.copy_(moments)

    def mix(self, message: torch.Tensor, weight: float) -> None:
        """Move this rank's moments by a weight towards those in a message."""
        for moments, part in self._slices(message):
            if (theirs := part.to(moments)).sum(dtype=torch.float32).isfinite():
                moments.lerp_(theirs, weight)

    def _slices(self, message: torch.Tensor) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
        number = int(message[0])
        for parameter, (first, last) in zip(self._parameters, itertools.pairwise(self._bounds), strict=True):
            room = message[first:last]  # for a thin matrix, only the first factor of Adafactor fits
            for moments in self._of(parameter):
                if (length := math.ceil(len(moments) / N_SLICES)) <= len(room):
                    own = moments[number * length :][:length]
                    yield own, room[: len(own)]
                    room = room[length:]

    def _of(self, parameter: torch.Tensor) -> Iterator[torch.Tensor]:
        """Yield the second moments of a parameter as vectors."""
        for optimizer in self._optimizers:
            state = optimizer.state.get(parameter, {})
            if "grad_avg" in state:  # centered RMSprop subtracts its square, and the difference must stay positive
                continue
            for moments in map(state.get, NAMES):
                if type(moments) is torch.Tensor and moments.is_floating_point():
                    yield moments.as_strided([moments.numel()], [1])
