"""GOCO's step for the parameters of a module: write them into a message, and mix those of the neighbours into them.

    message  a sample of the gradient (for `StepGain`) | `SecondMoments` | the parameters, in their types or bfloat16
    mixing   x <- x + sum_j w_j (x_j - x)

With bfloat16, x and x_j in the sum are both the rounded ones. A group then keeps its mean, so that steps below the
rounding are not lost.
"""

import itertools
import math
from collections.abc import Sequence
from typing import override

import torch

from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods import Gradient, Method, State, WorkerContext
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.torch import second_moments
from goco_mpi.torch.second_moments import SecondMoments
from goco_mpi.torch.step_gain import N_SAMPLED, StepGain

ALIGNMENT = 16
"""Bytes of the widest type of numbers."""


class ParameterGossip(Method[State]):
    """The method of a PyTorch loop, whose optimizer has already taken the local step.

    Parameters
    ----------
    parameters : sequence of Tensor
    gain : StepGain
    moments : SecondMoments
    bfloat16 : bool
        Whether parameters in float32 and float64 are sent as bfloat16.

    Attributes
    ----------
    n_bytes : int
        Length of a message.
    """

    def __init__(
        self, parameters: Sequence[torch.Tensor], gain: StepGain, moments: SecondMoments, bfloat16: bool
    ) -> None:
        self._parameters, self._gain, self._moments = parameters, gain, moments
        wide = (torch.float32, torch.float64) if bfloat16 else ()
        types = (torch.bfloat16 if one.dtype in wide else one.dtype for one in parameters)
        self._types = [torch.float32, second_moments.TYPE, *types]
        self._shapes = [(N_SAMPLED,), (moments.size,), *(one.shape for one in parameters)]
        sizes = (math.prod(shape) * kind.itemsize for shape, kind in zip(self._shapes, self._types, strict=True))
        padded = (-(-size // ALIGNMENT) * ALIGNMENT for size in sizes)
        *self._starts, self.n_bytes = itertools.accumulate(padded, initial=0)
        self._views: dict[int, list[torch.Tensor]] = {}

    @override
    def message_size(self, n_params: int) -> int:
        return self.n_bytes // 8

    @override
    def start(self, params: Array, context: WorkerContext) -> State:
        self._views.clear()  # they would keep the buffers of earlier rounds
        return State(params)

    @override
    def send(self, state: State, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        sample, moments, *parts = self._parts(out)
        sample.copy_(self._gain.sample)
        self._moments.write(round_, moments)
        for part, parameter in zip(parts, self._parameters, strict=True):
            part.copy_(parameter.data)

    @override
    def receive(self, state: State, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float) -> None:
        sample, _, *sent = self._parts(own)
        weights, others, their_moments = [], [], []
        for place, (weight, one) in enumerate(zip(mixing.weights.tolist(), inbox, strict=True)):
            if weight and one.value is not None and one.age <= mixing.max_age:
                other_sample, moments, *parts = self._parts(one.value)
                weights.append(weight)
                others.append(parts)
                self._gain.note(place, other_sample)
                if one.age == 0:
                    self._gain.compare(sample, other_sample)
                their_moments.append(moments)
        if not weights:
            return
        for moments, share in zip(their_moments, _running_weights(weights), strict=True):
            self._moments.mix(moments, share)
        for parameter, rounded, *theirs in zip(self._parameters, sent, *others, strict=True):
            _mix(parameter.data, rounded, theirs, weights)  # a pending backward pass may still use the parameter

    def _parts(self, message: Array) -> list[torch.Tensor]:
        """Return views of the parts of a message. The transport uses its buffers again."""
        if (address := message.ctypes.data) not in self._views:
            self._views[address] = self._new_views(message)
        return self._views[address]

    def _new_views(self, message: Array) -> list[torch.Tensor]:
        raw = torch.from_numpy(message).view(torch.uint8)
        return [
            raw[start : start + math.prod(shape) * kind.itemsize].view(kind).view(shape)
            for start, kind, shape in zip(self._starts, self._types, self._shapes, strict=True)
        ]


def _mix(own: torch.Tensor, sent: torch.Tensor, others: Sequence[torch.Tensor], weights: Sequence[float]) -> None:
    """Mix the parameter of the neighbours into this rank's. Equal values, such as frozen ones, stay as they are."""
    if sent.dtype != own.dtype:
        for other, weight in zip(others, weights, strict=True):
            own.add_(other.to(own.device, own.dtype).sub_(sent.to(own.device)), alpha=weight)
        return
    for other, share in zip(others, _running_weights(weights), strict=True):
        own.lerp_(other.to(own.device), share)


def _running_weights(weights: Sequence[float]) -> list[float]:
    """Return the steps towards each value in turn that give the weighted mean. The own value has the rest of 1."""
    totals = itertools.accumulate(weights, initial=max(1.0 - sum(weights), 0.0))
    return [weight / total for weight, total in zip(weights, list(totals)[1:], strict=True)]
