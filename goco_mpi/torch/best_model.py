"""Keep the best state of a module on every rank, so that it does not depend on one leader."""

from __future__ import annotations

import copy
import math
from typing import Any

import torch

from goco_mpi.errors import RunError


class BestModel:
    """A copy of the state with which a module had its lowest validation loss.

    Pass it to `DataParallel`, so that a late rank receives it, and call `update` on every rank.

    Parameters
    ----------
    module : torch.nn.Module

    Attributes
    ----------
    loss : float
        The lowest loss so far; at first infinite.
    epoch : int
        Its epoch; at first -1.
    """

    def __init__(self, module: torch.nn.Module) -> None:
        self._module = module
        self._state: dict[str, Any] | None = None
        self.loss, self.epoch = math.inf, -1

    def update(self, loss: float | torch.Tensor, epoch: int) -> None:
        """Copy the state of the module if this loss is the lowest. Pass a score with a minus sign."""
        self.load_state_dict({"loss": float(loss), "epoch": int(epoch), "module": self._module.state_dict()})

    def restore(self) -> None:
        """Give the module its best state. Call it after `DataParallel.finish`.

        Raises
        ------
        RunError
            If there is none.
        """
        if self._state is None:
            raise RunError("BestModel has no model, as update() has got no finite loss. Check the validation.")
        self._module.load_state_dict(self._state)

    def state_dict(self) -> dict[str, Any]:
        """Return the ``loss``, the ``epoch``, and the best state of the ``module``."""
        return {"loss": self.loss, "epoch": self.epoch, "module": self._state}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Take over a `state_dict` if it is better. That of another rank may be from before its last validation."""
        if state["loss"] < self.loss:
            self.loss, self.epoch, self._state = state["loss"], state["epoch"], copy.deepcopy(state["module"])
