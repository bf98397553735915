"""The state of a training loop as one vector, which a late rank receives from the others."""

from __future__ import annotations

import io
import pickle
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

ROOM = 4096
"""The settings take a multiple of this many bytes."""
HEADER_BYTES = 16


@dataclass(frozen=True)
class TensorForm:
    """A tensor that the optimizer keeps, without its values."""

    shape: tuple[int, ...]
    dtype: torch.dtype
    is_cpu: bool

    @classmethod
    def of(cls, value: Any) -> Any:
        """Return the form of a tensor; return all other values as they are."""
        return cls(tuple(value.shape), value.dtype, value.is_cpu) if isinstance(value, torch.Tensor) else value


class TrainingState:
    """Parameters, the tensors of the optimizer, and the settings that change in a run.

    It has the interface of a vector that `goco_mpi.protocol.mean.partial_mean.PartialMean` needs. The vector is only
    made when a rank needs it: first the settings, then the parameters, then the tensors of the optimizer.

    Parameters
    ----------
    module : torch.nn.Module
    optimizer : torch.optim.Optimizer
    followers : sequence of object
        Whatever has ``state_dict`` and ``load_state_dict``, such as a schedule of learning rates.
    """

    def __init__(self, module: torch.nn.Module, optimizer: torch.optim.Optimizer, followers: Sequence[Any]) -> None:
        self._parameters = list(module.parameters())
        self._optimizer, self._followers = optimizer, followers
        is_double = any(parameter.dtype == torch.float64 for parameter in self._parameters)
        self._dtype = torch.float64 if is_double else torch.float32
        self._numpy_dtype = np.dtype(np.float64 if is_double else np.float32)

    def __len__(self) -> int:
        return len(self._settings()) + sum(tensor.numel() for tensor in self._tensors())

    def __getitem__(self, part: slice) -> NDArray[Any]:
        """Return a part of the vector, as a new array."""
        settings = self._settings()
        found, place = [settings[part]], len(settings)
        for tensor in self._tensors():
            first, last = max(part.start - place, 0), min(part.stop - place, tensor.numel())
            if first < last:
                found.append(tensor.detach().reshape(-1)[first:last].to("cpu", self._dtype).numpy())
            place += tensor.numel()
        return np.concatenate(found)

    def __setitem__(self, part: slice, values: NDArray[Any]) -> None:
        """Take over the state that the vector ``values`` stands for."""
        content = np.ascontiguousarray(values).view(np.uint8)
        n_bytes, room = (int(number) for number in content[:HEADER_BYTES].view(np.int64))
        forms, groups, states = pickle.loads(content[HEADER_BYTES : HEADER_BYTES + n_bytes].tobytes())
        for group, settings in zip(self._optimizer.param_groups, groups, strict=True):
            group.update({**settings, "params": group["params"]})
        for parameter, kept in zip(self._optimized(), forms, strict=True):
            _take_forms(self._optimizer.state[parameter], kept, parameter)
        place = (HEADER_BYTES + room) // values.itemsize
        with torch.no_grad():
            for tensor in self._tensors():
                end = place + tensor.numel()
                tensor.copy_(torch.from_numpy(values[place:end]).view(tensor.shape))
                place = end
        for follower, state in zip(self._followers, states, strict=True):
            follower.load_state_dict(state)

    def _optimized(self) -> Iterator[torch.nn.Parameter]:
        for group in self._optimizer.param_groups:
            yield from group["params"]

    def _tensors(self) -> Iterator[torch.Tensor]:
        """Yield the parameters, and for each what the optimizer keeps, in the same order on all ranks."""
        yield from self._parameters
        for parameter in self._optimized():
            state = self._optimizer.state.get(parameter, {})
            yield from (state[name] for name in sorted(state) if isinstance(state[name], torch.Tensor))

    def _settings(self) -> NDArray[Any]:
        """Return everything but the values of tensors: number of bytes, their room, and the bytes."""
        states = (self._optimizer.state.get(parameter, {}) for parameter in self._optimized())
        forms = [{name: TensorForm.of(state[name]) for name in sorted(state)} for state in states]
        groups = [{**group, "params": None} for group in self._optimizer.param_groups]
        content = _pickled((forms, groups, [follower.state_dict() for follower in self._followers]))
        room = -(-len(content) // ROOM) * ROOM
        header = np.array([len(content), room], np.int64).tobytes()
        return np.frombuffer(header + content.ljust(room, b"\0"), self._numpy_dtype)


def _take_forms(state: dict[str, Any], kept: dict[str, Any], parameter: torch.nn.Parameter) -> None:
    """Make what the optimizer keeps for a parameter like ``kept``, but for the values of tensors."""
    for name in state.keys() - kept.keys():
        del state[name]
    for name, value in kept.items():
        if not isinstance(value, TensorForm):
            state[name] = value
        elif name not in state:
            state[name] = torch.zeros(
                value.shape, dtype=value.dtype, device="cpu" if value.is_cpu else parameter.device
            )


def _pickled(value: Any) -> bytes:
    """Return a value as bytes, which are the same for equal values.

    By default, pickle also notes which parts are the same object, which differs between ranks.
    """
    buffer = io.BytesIO()
    pickler = pickle.Pickler(buffer)
    pickler.fast = True
    pickler.dump(value)
    return buffer.getvalue()
