"""GOCO's step for the parameters of a module: write them into a message, and mix those of the neighbours into them.

    message  a sample of the gradient (for `StepGain`) | the parameters, each in its own type or in bfloat16
    mixing   x <- x + sum_j w_j (x_j - x)

With bfloat16, x and x_j in the sum are both the rounded ones. A group then keeps its mean, so that steps below the
rounding are not lost.
"""

import itertools
from collections.abc import Sequence
from typing import override

import torch

from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods import Gradient, Method, State, WorkerContext
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.torch.step_gain import N_SAMPLED, StepGain

ALIGNMENT = 16
"""Bytes of the widest type of numbers."""


class ParameterGossip(Method[State]):
    """The method of a PyTorch loop, whose optimizer has already taken the local step.

    Parameters
    ----------
    parameters : sequence of Tensor
    gain : StepGain
    bfloat16 : bool
        Whether parameters in float32 and float64 are sent as bfloat16.

    Attributes
    ----------
    n_bytes : int
        Length of a message.
    """

    def __init__(self, parameters: Sequence[torch.Tensor], gain: StepGain, bfloat16: bool) -> None:
        self._parameters, self._gain = parameters, gain
        wide = (torch.float32, torch.float64) if bfloat16 else ()
        self._types = [torch.bfloat16 if one.dtype in wide else one.dtype for one in parameters]
        self._sizes = [one.numel() * kind.itemsize for one, kind in zip(parameters, self._types, strict=True)]
        padded = (-(-size // ALIGNMENT) * ALIGNMENT for size in self._sizes)
        *self._starts, self.n_bytes = itertools.accumulate(padded, initial=4 * N_SAMPLED)
        self._views: dict[int, tuple[torch.Tensor, list[torch.Tensor]]] = {}

    @override
    def message_size(self, n_params: int) -> int:
        return self.n_bytes // 8

    @override
    def start(self, params: Array, context: WorkerContext) -> State:
        self._views.clear()  # they would keep the buffers of earlier rounds
        return State(params)

    @override
    def send(self, state: State, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        sample, parts = self._parts(out)
        sample.copy_(self._gain.sample)
        for part, parameter in zip(parts, self._parameters, strict=True):
            part.copy_(parameter.data)

    @override
    def receive(self, state: State, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float) -> None:
        sample, sent = self._parts(own)
        weights, others = [], []
        for weight, one in zip(mixing.weights.tolist(), inbox, strict=True):
            if weight and one.value is not None:
                other_sample, parts = self._parts(one.value)
                weights.append(weight)
                others.append(parts)
                if one.age == 0:
                    self._gain.compare(sample, other_sample)
        if not weights:
            return
        for parameter, rounded, *theirs in zip(self._parameters, sent, *others, strict=True):
            _mix(parameter.data, rounded, theirs, weights)  # a pending backward pass may still use the parameter

    def _parts(self, message: Array) -> tuple[torch.Tensor, list[torch.Tensor]]:
        """Return views of the sample and of the parameters in a message. The transport uses its buffers again."""
        if (address := message.ctypes.data) not in self._views:
            raw = torch.from_numpy(message).view(torch.uint8)
            layout = zip(self._starts, self._sizes, self._types, self._parameters, strict=True)
            parts = [raw[start : start + size].view(kind).view(one.shape) for start, size, kind, one in layout]
            self._views[address] = raw[: 4 * N_SAMPLED].view(torch.float32), parts
        return self._views[address]


def _mix(own: torch.Tensor, sent: torch.Tensor, others: Sequence[torch.Tensor], weights: Sequence[float]) -> None:
    """Mix the parameter of the neighbours into this rank's. Equal values, such as frozen ones, stay as they are."""
    if sent.dtype != own.dtype:
        for other, weight in zip(others, weights, strict=True):
            own.add_(other.to(own.device, own.dtype).sub_(sent.to(own.device)), alpha=weight)
        return
    total = max(1.0 - sum(weights), 0.0)
    for other, weight in zip(others, weights, strict=True):  # a running mean
        total += weight
        own.lerp_(other.to(own.device), weight / total)
