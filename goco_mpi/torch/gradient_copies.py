"""Copies of the gradients of a module in main memory, from where MPI sends them."""

import bisect
import itertools
import weakref
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch
from numpy.typing import NDArray

from goco_mpi.partial_means.rules.step_sum import ALIGNMENT
from goco_mpi.torch.tensor_bytes import is_dense

MIN_IN_PLACE = 2**12
"""A gradient with so many numbers is not copied if it is in main memory, and has the form that MPI sends."""

StartCopy = Callable[[torch.Tensor, torch.Tensor], Callable[[], bool]]


def start_copy(source: torch.Tensor, target: torch.Tensor) -> Callable[[], bool]:
    """Start to copy a tensor into main memory; return a function that returns whether the copy is complete.

    A GPU copies in a stream of its own, while it computes the gradients of other parameters.
    """
    if not source.is_cuda:
        target.copy_(source)
        return lambda: True
    stream, computing = _stream(source.device), torch.cuda.current_stream(source.device)
    stream.wait_stream(computing)  # the gradient may not be computed yet
    with torch.cuda.stream(stream):
        target.copy_(source, non_blocking=True)
        source.record_stream(stream)
        copied = torch.cuda.Event()
        copied.record(stream)
    return lambda: bool(copied.query())


_streams: dict[torch.device, torch.cuda.Stream] = {}


def _stream(device: torch.device) -> torch.cuda.Stream:
    if device not in _streams:
        _streams[device] = torch.cuda.Stream(device)
    return _streams[device]


def gradient_type(parameter: torch.Tensor) -> torch.dtype:
    """Return the type of a parameter's gradient; that of the parameter if any type is allowed."""
    return parameter.grad_dtype or parameter.dtype


def number_type(parameters: Sequence[torch.Tensor]) -> torch.dtype:
    """Return the type in which the gradients of these parameters are added up."""
    is_double = any(gradient_type(one) in (torch.float64, torch.complex128) for one in parameters)
    return torch.float64 if is_double else torch.float32


def _real(tensor: torch.Tensor) -> torch.Tensor:
    return torch.view_as_real(tensor.detach()) if tensor.is_complex() else tensor.detach()


def _may_move(gradient: torch.Tensor) -> bool:
    """Return whether a real gradient is new from the backward pass, and no other tensor shares its memory."""
    n_users = getattr(torch._C, "_storage_Use_Count", None)
    if n_users is None or gradient._version or gradient.is_complex() or gradient.requires_grad:
        return False
    storage = gradient.untyped_storage()
    return bool(n_users(storage._cdata) <= 3)  # the gradient, its array for MPI, and `storage`


def _starts(sizes: Sequence[int]) -> list[int]:
    """Return where each gradient begins in the vector, and the end of the last one. Large ones are aligned."""
    starts, end = [], 0
    for size in sizes:
        if size >= MIN_IN_PLACE:
            end += -end % (ALIGNMENT // torch.float32.itemsize)
        starts.append(end)
        end += size
    return [*starts, end]


class GradientCopies:
    """The gradients of all parameters, one after another, in the order in which a backward pass finishes them.

    Parameters
    ----------
    parameters : sequence of torch.nn.Parameter
    n_more : int
        Room for numbers after the gradients.
    start : callable (source, target) -> callable () -> bool
        Starts a copy, as `start_copy`.
    dtype : torch.dtype, optional

    Attributes
    ----------
    vector : Tensor of shape (n_numbers + n_more,)
        The places of gradients that need no copy are never written, and so take no memory. Use `read` and `write`.
    """

    def __init__(
        self,
        parameters: Sequence[torch.nn.Parameter],
        n_more: int = 0,
        start: StartCopy = start_copy,
        dtype: torch.dtype | None = None,
    ) -> None:
        self._start = start
        self._parameters = list(reversed(parameters))
        sizes = [_real(parameter).numel() for parameter in self._parameters]
        self._starts = _starts(sizes)
        is_pinned = any(one.is_cuda for one in parameters)
        self.vector = torch.empty(
            self._starts[-1] + n_more, dtype=dtype or number_type(parameters), pin_memory=is_pinned
        )
        self._numbers = self.vector.numpy()
        self._numbers[self._starts[-1] :] = 0.0
        self._places = {}
        for parameter, size, (first, end) in zip(
            self._parameters, sizes, itertools.pairwise(self._starts), strict=True
        ):
            self._places[parameter] = self.vector[first : first + size]
            self._numbers[first + size : end] = 0.0
        self._views: list[weakref.ref[NDArray[Any]]] = []
        self._takes_views = True
        self._copies: dict[torch.nn.Parameter, Callable[[], bool]] = {}
        self._in_place: dict[torch.nn.Parameter, NDArray[Any]] = {}
        self._n_complete = 0

    def has(self, parameter: torch.nn.Parameter) -> bool:
        """Return whether the gradient of a parameter has been added."""
        return parameter in self._copies

    def add(self, parameter: torch.nn.Parameter) -> None:
        """Copy the gradient of a parameter, which is finished. Parameters outside of the vector are ignored."""
        if (place := self._places.get(parameter)) is None:
            return
        self._copies[parameter] = lambda: True
        if not is_dense(parameter.grad):
            place.zero_()
            return
        if parameter.grad.is_conj():
            parameter.grad = parameter.grad.resolve_conj()
        gradient = _real(parameter.grad)
        if (
            len(place) >= MIN_IN_PLACE
            and gradient.is_cpu
            and gradient.dtype == place.dtype
            and gradient.is_contiguous()
        ):
            self._in_place[parameter] = gradient.numpy().reshape(-1)
        else:
            self._copies[parameter] = self._start(gradient.reshape(-1), place)

    def read(self, part: slice) -> list[NDArray[Any]]:
        """Return the pieces of a part of the gradients, without a copy."""
        return [piece for piece in self._pieces(part) if len(piece)] or [self._numbers[:0]]

    def write(self, values: NDArray[Any]) -> None:
        """Overwrite the gradients. `write_back` completes that.

        Those that the backward pass has just made become views of writeable values. That ends if the loop keeps one
        for a further step, as each view keeps all values in memory.
        """
        self._takes_views &= all(view() is None for view in self._views)
        self._views = []
        for (parameter, place), first in zip(self._places.items(), self._starts, strict=False):
            own = values[first : first + len(place)]
            if parameter not in self._in_place:
                self._numbers[first : first + len(own)] = own
            elif self._takes_views and own.flags.writeable and _may_move(parameter.grad):
                parameter.grad.data = torch.from_numpy(own).as_strided(parameter.shape, parameter.grad.stride())
                self._views.append(weakref.ref(own))
            else:
                self._in_place[parameter][:] = own

    def _pieces(self, part: slice) -> Iterator[NDArray[Any]]:
        done = part.start
        for number in range(bisect.bisect(self._starts, part.start) - 1, len(self._parameters)):
            if (start := self._starts[number]) >= part.stop:
                break
            if (gradient := self._in_place.get(self._parameters[number])) is not None:
                yield self._numbers[done:start]
                yield gradient[max(done - start, 0) : part.stop - start]
                done = start + len(gradient)
        yield self._numbers[done : part.stop]

    def add_rest(self) -> None:
        """Copy the gradients of the parameters that the backward pass has not used."""
        for parameter in self._parameters:
            if parameter not in self._copies:
                self.add(parameter)

    def n_ready(self) -> int:
        """Return how many first numbers of the vector are complete."""
        while self._n_complete < len(self._parameters):
            parameter = self._parameters[self._n_complete]
            if parameter not in self._copies or not self._copies[parameter]():
                break
            self._n_complete += 1
        return self._starts[self._n_complete]

    @property
    def is_complete(self) -> bool:
        """Whether all gradients have been copied."""
        self.n_ready()
        return self._n_complete == len(self._parameters)

    def write_back(self) -> None:
        """Replace the gradients by what the vector now has, and forget the copies."""
        for parameter, values in self._places.items():
            if parameter not in self._in_place:
                if not is_dense(parameter.grad):
                    parameter.grad = torch.empty_like(parameter, dtype=gradient_type(parameter))
                gradient = _real(parameter.grad)
                gradient.copy_(values.view(gradient.shape))
        self.forget()

    def forget(self) -> None:
        """Prepare for the next gradients."""
        self._copies, self._in_place, self._n_complete = {}, {}, 0
