"""Keep the best state of a module on every rank, so that it does not depend on one leader."""

from __future__ import annotations

import copy
import math
from typing import TYPE_CHECKING, Any

import torch

from goco_mpi.errors import RunError
from goco_mpi.torch import tensor_bytes

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session


class BestModel:
    """A copy of the state with which a module had its lowest validation loss.

    Pass it to `DataParallel`, so that a late rank receives it, and call `update` on every rank. Their losses can
    differ, as with BatchNorm. All learn the lowest one in the next step, and get its model in `DataParallel.finish`.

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
        self.loss, self.epoch = math.inf, -1
        self._kept: dict[str, Any] = {"loss": self.loss, "epoch": self.epoch, "module": None}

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
        if self._kept["module"] is None:
            raise RunError("BestModel has no model, as update() has got no finite loss. Check the validation.")
        self._module.load_state_dict(self._kept["module"])

    def state_dict(self) -> dict[str, Any]:
        """Return the best state of the ``module`` that this rank has, with its ``loss`` and ``epoch``."""
        return dict(self._kept)

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Take over a `state_dict` if it is better. That of another rank may be from before its last validation."""
        if state["loss"] < self._kept["loss"]:
            self._kept = copy.deepcopy(state)
            self.loss, self.epoch = min((self.loss, self.epoch), (state["loss"], state["epoch"]))


def share_best(session: Session, best: BestModel) -> None:
    """Give all ranks the best model that one of them has. Collective."""
    from goco_mpi.mpi.large_messages import broadcast

    session.barrier()  # which does not use the core
    comm = session.comm
    best.loss, best.epoch, source = min(comm.allgather((best._kept["loss"], best._kept["epoch"], comm.Get_rank())))
    content = broadcast(comm, tensor_bytes.dumps(best._kept) if comm.Get_rank() == source else None, source)
    best._kept = tensor_bytes.loads(content, torch.device("cpu"))
