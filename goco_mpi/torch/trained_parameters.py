"""The parameters and optimizers of a training, numbered in the same way on all ranks."""

from collections.abc import Sequence
from typing import Any

import torch

from goco_mpi.errors import RunError

MAX_ADOPTED = 8
"""Optimizers that are followed although the program has not passed them. Older ones are dropped."""


class TrainedParameters:
    """The parameters of a module, and after them the other ones of its optimizers.

    Attributes
    ----------
    parameters : list of Tensor
    names : list of str
    numbers : dict of Tensor to int
    optimizers : list of torch.optim.Optimizer
    """

    def __init__(self, module: torch.nn.Module, optimizers: Sequence[torch.optim.Optimizer]) -> None:
        self.names = [name for name, _ in module.named_parameters()]
        self.parameters = list(module.parameters())
        self.numbers = {parameter: number for number, parameter in enumerate(self.parameters)}
        self.optimizers, self._n_passed = list(optimizers), len(optimizers)
        self._received: set[torch.Tensor] = set()
        self.update()

    def update(self) -> None:
        """Add the parameters that the optimizers have got since the last call."""
        for optimizer in self.optimizers:
            for parameter in parameters_of(optimizer):
                if parameter not in self.numbers:
                    self.numbers[parameter] = len(self.parameters)
                    self.parameters.append(parameter)
                    self.names.append(f"the optimizer's parameter of shape {tuple(parameter.shape)}")

    def adopt(self, optimizer: torch.optim.Optimizer) -> bool:
        """Follow an optimizer if it changes any of the parameters; return whether it does."""
        if optimizer not in self.optimizers and any(one in self.numbers for one in parameters_of(optimizer)):
            self.optimizers.append(optimizer)
            del self.optimizers[self._n_passed : -MAX_ADOPTED]
        return optimizer in self.optimizers

    def groups(self, optimizer: torch.optim.Optimizer) -> list[dict[str, Any]]:
        """Return the groups of an optimizer, with numbers in the place of parameters."""
        return [{**group, "params": [self.numbers[one] for one in group["params"]]} for group in optimizer.param_groups]

    def take_groups(self, optimizer: torch.optim.Optimizer, groups: list[dict[str, Any]]) -> None:
        """Give an optimizer the `groups` of another rank."""
        del optimizer.param_groups[len(groups) :]
        for place, group in enumerate(groups):
            parameters = [self.parameters[number] for number in group["params"]]
            if place == len(optimizer.param_groups):
                optimizer.param_groups.append({"params": parameters})
                self._received.update(parameters)
                optimizer.add_param_group = lambda group: self._add_unless_received(optimizer, group)
            own = optimizer.param_groups[place]
            own["params"][:] = parameters
            own.update({**group, "params": own["params"]})

    def take_trainable(self, flags: Sequence[bool]) -> None:
        """Freeze and unfreeze the parameters as another rank has.

        Raises
        ------
        RunError
            If that rank has parameters which this one lacks.
        """
        if len(flags) > len(self.parameters):
            raise RunError(
                "Other ranks train parameters that this rank has not created. Put all layers into the module before "
                "DataParallel(...), and freeze them until they are needed, or pass wait=True."
            )
        for parameter, flag in zip(self.parameters, flags, strict=False):
            parameter.requires_grad_(flag)

    def _add_unless_received(self, optimizer: torch.optim.Optimizer, group: dict[str, Any]) -> None:
        """Let the program of a late rank add a group that has come with the state of the others."""
        entries = [group["params"]] if isinstance(group["params"], torch.Tensor) else list(group["params"])
        parameters = {entry[1] if isinstance(entry, tuple) else entry for entry in entries}
        if parameters and parameters <= self._received.intersection(parameters_of(optimizer)):
            self._received -= parameters
        else:
            type(optimizer).add_param_group(optimizer, {**group, "params": entries})


def parameters_of(optimizer: torch.optim.Optimizer) -> list[torch.Tensor]:
    """Return the parameters of all groups."""
    return [parameter for group in optimizer.param_groups for parameter in group["params"]]
