"""Find gradients that the program has assigned to ``.grad``. Only a backward pass averages gradients."""

import weakref
from collections.abc import Sequence

import torch

ERROR = (
    "optimizer.step() got gradients that are not averaged over the ranks, as no ordinary backward() has ended with "
    "them. Instead of assigning them to .grad, call torch.autograd.backward(parameters, gradients) after zero_grad(). "
    "With torch.compile, leave the options compiled_autograd and trace_autograd_ops off."
)


class AssignedGradients:
    """Remembers the gradients of each optimizer's last step, until the next backward pass."""

    def __init__(self) -> None:
        self._has_backward = False
        self._used: dict[int, list[tuple[weakref.ref[torch.Tensor], int]]] = {}

    def backward_ended(self) -> None:
        """Note a complete backward pass."""
        self._has_backward, self._used = True, {}

    def update_ended(self, optimizer: torch.optim.Optimizer, parameters: Sequence[torch.Tensor]) -> None:
        """Note the gradients of a step. A further step may use them again."""
        gradients = (parameter.grad for parameter in parameters)
        self._used[id(optimizer)] = [(weakref.ref(one), one._version) for one in gradients if one is not None]

    def find(self, optimizer: torch.optim.Optimizer, parameters: Sequence[torch.Tensor]) -> list[torch.Tensor]:
        """Return the gradients that are not zero, and are newer than the last backward pass and step."""
        if self._has_backward and id(optimizer) not in self._used:
            return []
        used = {(id(gradient()), version) for gradient, version in self._used.get(id(optimizer), [])}
        gradients = (parameter.grad for parameter in parameters)
        new = (one.to_dense() for one in gradients if one is not None and (id(one), one._version) not in used)
        return [gradient for gradient in new if gradient.any()]
