"""The state of a training loop, which is equal on all ranks."""

import zlib
from collections import OrderedDict, deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from numbers import Number
from typing import Any

import numpy as np
import torch

from goco_mpi.errors import RunError
from goco_mpi.torch import tensor_bytes
from goco_mpi.torch.module_buffers import take_buffers
from goco_mpi.torch.sampler import SamplerProgress
from goco_mpi.torch.schedule_hooks import ScheduleHooks
from goco_mpi.torch.tensor_bytes import Digest
from goco_mpi.torch.trained_parameters import TrainedParameters, parameters_of

Key = tuple[int, int, str]
"""Names a tensor on all ranks: numbers of the optimizer (-1: none) and the parameter, and its key in the optimizer."""


@dataclass(frozen=True)
class TensorForm:
    """A tensor that the optimizer keeps, without its values."""

    shape: tuple[int, ...]
    dtype: torch.dtype
    is_cpu: bool

    @classmethod
    def of(cls, value: Any) -> Any:
        """Return the form of a dense tensor; return all other values as they are."""
        return cls(tuple(value.shape), value.dtype, value.is_cpu) if tensor_bytes.is_dense(value) else value


class TrainingState:
    """The *tensors* (parameters, and what optimizers keep) and the *settings* (all else that changes in a run).

    Parameters
    ----------
    module : torch.nn.Module
    optimizer : torch.optim.Optimizer
    followers : sequence of object
        Other optimizers, and objects with ``state_dict`` and ``load_state_dict``.

    Attributes
    ----------
    trained : TrainedParameters
    followers : list of object
        Without the optimizers.
    changed : list of str
        Names of the tensors that had other values before this rank last received the state.
    """

    def __init__(self, module: torch.nn.Module, optimizer: torch.optim.Optimizer, followers: Sequence[Any]) -> None:
        self._module = module
        others = [one for one in followers if isinstance(one, torch.optim.Optimizer)]
        self.trained = TrainedParameters(module, [optimizer, *others])
        self.followers = [one for one in followers if not isinstance(one, torch.optim.Optimizer)]
        self.changed: list[str] = []

    def tensors(self) -> dict[Key, torch.Tensor]:
        """Return the tensors, in the same order on all ranks."""
        self.trained.update()
        found = {(-1, number, ""): parameter for number, parameter in enumerate(self.trained.parameters)}
        for place, optimizer in enumerate(self.trained.optimizers):
            for parameter in parameters_of(optimizer):
                kept, number = optimizer.state.get(parameter, {}), self.trained.numbers[parameter]
                found |= {
                    (place, number, name): kept[name] for name in sorted(kept) if tensor_bytes.is_dense(kept[name])
                }
        return found

    def sizes(self) -> dict[Key, int]:
        """Return the number of bytes of each tensor."""
        return {key: tensor.nbytes for key, tensor in self.tensors().items()}

    def name_of(self, key: Key) -> str:
        """Return the name of a tensor for the user."""
        name = self.trained.names[key[1]]
        return f"{key[2]} of {name}" if key[2] else name

    def fingerprint(self, turn: int) -> int:
        """Return a checksum of some entries of each tensor, and of the sizes of the optimizers' groups."""
        sizes = [[len(group["params"]) for group in one.param_groups] for one in self.trained.optimizers]
        return tensor_bytes.fingerprint(self.tensors().values(), turn) + zlib.crc32(repr(sizes).encode())

    def buffers(self) -> dict[str, torch.Tensor]:
        """Return the buffers of the module, which are among the settings."""
        return {name: buffer.detach() for name, buffer in self._module.named_buffers()}

    def settings(self, with_followers: bool = True, known: Collection[Digest] = ()) -> bytes:
        """Return everything but the values of the tensors. For ``known``, see `tensor_bytes.dumps`."""
        sizes = self.sizes()
        optimizers = [(self.trained.groups(one), list(_forms(one)), _named(one)) for one in self.trained.optimizers]
        trainable = [parameter.requires_grad for parameter in self.trained.parameters]
        followers = [follower.state_dict() for follower in self.followers if with_followers]
        return tensor_bytes.dumps((sizes, optimizers, trainable, self.buffers(), followers), known)

    def take_settings(
        self, content: bytes, keeps_epoch: bool, known: Mapping[Digest, torch.Tensor] | None = None
    ) -> dict[Key, int]:
        """Take over the `settings` of another rank; return the number of bytes of each of its tensors.

        With ``keeps_epoch``, a rank in a later epoch keeps what its program has changed between the epochs, as it will
        not do so again: schedules by epoch, learning rates, unfrozen parameters and new groups.
        """
        sizes, optimizers, trainable, buffers, followers = tensor_bytes.loads(
            content, self.trained.parameters[0].device, known
        )
        pairs = list(zip(self.followers, followers, strict=False))
        is_ahead = keeps_epoch and any(isinstance(own, SamplerProgress) and own.is_ahead_of(its) for own, its in pairs)
        if not is_ahead:
            self.trained.take_trainable(trainable)
        for optimizer, (groups, forms, named) in zip(self.trained.optimizers, optimizers, strict=False):
            if (
                not is_ahead
                or len(groups) > len(optimizer.param_groups)
                or any(_lead(own, its) < 0 for own, its in pairs)
            ):
                later = self.trained.groups(optimizer)[len(groups) :] if is_ahead else []
                self.trained.take_groups(optimizer, groups + later)
            old = {key: optimizer.state.pop(key) for key in list(optimizer.state) if isinstance(key, torch.Tensor)}
            for parameter, kept in zip(parameters_of(optimizer), forms, strict=False):
                if kept:
                    optimizer.state[parameter] = _with_forms(old.get(parameter, {}), kept, parameter)
            for name in _named(optimizer):
                del optimizer.state[name]
            optimizer.state.update(named)
        take_buffers(self._module, buffers)
        for follower, state in pairs:
            if not (is_ahead and _lead(follower, state) > 0):
                follower.load_state_dict(state)
        for key, size in self.sizes().items():
            if sizes.get(key, size) != size:
                raise RunError(
                    f"{self.name_of(key)} has another type or shape on this rank than on the others. Change these on "
                    "all ranks before DataParallel(...) or after finish(), or pass wait=True."
                )
        return dict(sizes)


def _lead(follower: Any, state: Any) -> int:
    """Return how many more steps a schedule has made than that of another rank; 0 for other followers."""
    if isinstance(follower, ScheduleHooks):
        return -1 if follower.is_behind(state) else 0
    is_schedule = isinstance(follower, torch.optim.lr_scheduler.LRScheduler) and "last_epoch" in state
    return int(follower.last_epoch - state["last_epoch"]) if is_schedule else 0


def _forms(optimizer: torch.optim.Optimizer) -> Iterator[dict[str, Any]]:
    for parameter in parameters_of(optimizer):
        yield {name: TensorForm.of(value) for name, value in optimizer.state.get(parameter, {}).items()}


def _named(optimizer: torch.optim.Optimizer) -> dict[str, Any]:
    """Return what an optimizer keeps under a name, and for no single parameter, such as a count of its steps."""
    return {name: value for name, value in optimizer.state.items() if isinstance(name, str) and _is_data(value)}


def _is_data(value: Any) -> bool:
    """Return whether a copy of a value can replace it. That of a function or a parameter cannot."""
    if type(value) in (dict, OrderedDict):
        return all(isinstance(key, str | int) and _is_data(one) for key, one in value.items())
    if type(value) in (list, tuple, deque):
        return all(map(_is_data, value))
    return type(value) is torch.Tensor or isinstance(value, Number | str | np.ndarray | None)


def _with_forms(state: dict[str, Any], kept: dict[str, Any], parameter: torch.Tensor) -> dict[str, Any]:
    """Make what the optimizer keeps for a parameter like ``kept``, but for the values of tensors; return it."""
    for name in state.keys() - kept.keys():
        del state[name]
    for name, form in kept.items():
        if not isinstance(form, TensorForm):
            state[name] = form
        elif not tensor_bytes.is_dense(state.get(name)) or TensorForm.of(state[name]) != form:
            like = parameter if form.shape == parameter.shape else torch.empty(form.shape)  # for the order in memory
            state[name] = torch.zeros_like(like, dtype=form.dtype, device="cpu" if form.is_cpu else parameter.device)
    return state
