"""The hooks by which PyTorch reports backward passes and steps of optimizers."""

import weakref
from collections.abc import Callable
from typing import Any, Protocol, cast

import torch
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook

from goco_mpi.torch.trained_parameters import TrainedParameters


def untraced[F: Callable[..., Any]](function: F) -> F:
    """Return a function that runs as plain Python inside of ``torch.compile``, with all that it calls."""
    return cast("F", torch.compiler.disable(function))


class LoopEvents(Protocol):
    """Receives the events of a training loop."""

    def backward_begins(self) -> None:
        """Take in that a backward pass has finished its first gradient."""

    def gradient_is_finished(self, parameter: torch.Tensor) -> None:
        """Take in a gradient. Reentrant checkpointing may add to it once more."""

    def backward_ended(self) -> None:
        """Take in the end of a backward pass."""

    def update_begins(self, optimizer: torch.optim.Optimizer, loss: Any) -> Any:
        """Take in that an optimizer is about to read the gradients; return the loss that its closure returns."""

    def update_ended(self, optimizer: torch.optim.Optimizer) -> None:
        """Take in the end of ``optimizer.step()``."""


class LoopHooks:
    """Hooks on all parameters, also frozen ones, and on every optimizer that changes them.

    ``torch.compile`` must not trace them: they send messages, and keep a state outside of tensors.
    """

    def __init__(self, trained: TrainedParameters, events: LoopEvents) -> None:
        self._trained, self._events = trained, events
        self._n_hooked = 0
        self._queued: Callable[[], object] = lambda: None
        self._handles = [
            register_optimizer_step_pre_hook(self._before_step),
            register_optimizer_step_post_hook(self._after_step),
        ]
        self._hook_parameters()

    def remove(self) -> None:
        """Make the module and its optimizers ordinary ones again."""
        for handle in self._handles:
            handle.remove()

    def _hook_parameters(self) -> None:
        for parameter in self._trained.parameters[self._n_hooked :]:
            if parameter.is_floating_point() or parameter.is_complex():
                is_trained = parameter.requires_grad
                parameter.requires_grad_(True)  # PyTorch accepts no hook otherwise, but keeps it
                self._handles.append(parameter.register_post_accumulate_grad_hook(self._after_gradient))
                parameter.requires_grad_(is_trained)
        self._n_hooked = len(self._trained.parameters)

    @untraced
    def _after_gradient(self, parameter: torch.Tensor) -> None:
        if self._queued() is None:  # the last pass has ended, perhaps with an error
            self._events.backward_begins()
            self._queue_end()
        self._events.gradient_is_finished(parameter)

    def _queue_end(self) -> None:
        """Call `_after_pass` at the end of the present pass. PyTorch drops the function if the pass fails."""
        function = self._after_pass
        self._queued = weakref.ref(function)
        torch.autograd.Variable._execution_engine.queue_callback(function)

    @untraced
    def _after_pass(self) -> None:
        if (node := torch._C._current_autograd_node()) is None:
            self._queued = lambda: None
            self._events.backward_ended()
            return

        @untraced
        def continue_in_outer_pass(*_: Any) -> None:
            handle.remove()
            self._queue_end()

        handle = node.register_hook(continue_in_outer_pass)  # this pass was one of reentrant checkpointing

    @untraced
    def _before_step(
        self, optimizer: torch.optim.Optimizer, arguments: tuple[Any, ...], options: dict[str, Any]
    ) -> Any:
        if not self._trained.adopt(optimizer):
            return None
        closure = options.get("closure", arguments[1] if len(arguments) > 1 else None)
        if not callable(closure):
            self._events.update_begins(optimizer, None)
            return None

        @untraced
        def then_update(*arguments: Any, **options: Any) -> Any:
            return self._events.update_begins(optimizer, closure(*arguments, **options))

        if "closure" in options:
            return arguments, {**options, "closure": then_update}
        return (arguments[0], then_update, *arguments[2:]), options

    @untraced
    def _after_step(self, optimizer: torch.optim.Optimizer, *_: Any) -> None:
        if optimizer in self._trained.optimizers:
            self._events.update_ended(optimizer)
            self._trained.update()
            self._hook_parameters()
