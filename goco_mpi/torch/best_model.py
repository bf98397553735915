"""Keep the best state of a module on every rank, so that it does not depend on one leader."""

import copy
import math
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

import torch

from goco_mpi.errors import RunError
from goco_mpi.torch import tensor_bytes
from goco_mpi.torch.equal_state import say
from goco_mpi.torch.module_buffers import STATISTICS
from goco_mpi.torch.tensor_bytes import is_plain

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session


TOLERANCE, TOLERANCE_OF_STATISTICS = 1e-3, 0.2
"""Relative differences between the losses of two ranks that rounding, or their own statistics of BatchNorm, explain."""
OTHER_LOSSES = (
    "the ranks gave BestModel losses from {low:.4g} to {high:.4g} in epoch {epoch}, and it keeps the lowest.{cause} If "
    "each rank validates on its own part of the data, the luckiest part wins. Then give all ranks the same data, or "
    "use wait=True and pass the mean of their losses."
)
OWN_STATISTICS = " If they validate on the same data, nothing is wrong: each has its own statistics of BatchNorm."


class GivenLoss(NamedTuple):
    """The arguments of `BestModel.update`, and a checksum of the module's statistics of BatchNorm at that time."""

    epoch: int
    loss: float
    statistics: int


class BestNote(NamedTuple):
    """The state of a rank's `BestModel` that is sent with each gradient.

    Attributes
    ----------
    loss, epoch : float, int
        The best ones.
    given : GivenLoss or None
        That of an `update` since its last step.
    has_differed : bool
        Whether it has seen different losses. A late rank may have missed their notice.
    """

    loss: float
    epoch: int
    given: GivenLoss | None
    has_differed: bool


class BestModel:
    """A copy of the state with which a module had its lowest validation loss.

    Pass it to `DataParallel`, so that a late rank receives it, and call `update` on every rank with the loss of the
    same data. A notice is printed if the losses differ by more than 0.1 %, or by more than 20 % if the ranks have
    different statistics of BatchNorm. All learn the lowest loss in the next step, and get its model in
    `DataParallel.finish`.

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

    # Older pickles lack these.
    _given: GivenLoss | None = None
    _has_differed = False

    def __init__(self, module: torch.nn.Module) -> None:
        self._module = module
        self.loss, self.epoch = math.inf, -1
        self._kept: dict[str, Any] = {"loss": self.loss, "epoch": self.epoch, "module": None}

    def update(self, loss: float | torch.Tensor, epoch: int) -> None:
        """Copy the state of the module if this loss is the lowest. Pass a score with a minus sign."""
        state = self._module.state_dict()
        statistics = [one for name, one in state.items() if str(name).endswith(STATISTICS) and is_plain(one)]
        self._given = GivenLoss(int(epoch), float(loss), tensor_bytes.fingerprint(statistics, 0))
        self.load_state_dict({"loss": float(loss), "epoch": int(epoch), "module": state})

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


def forget_given(best: BestModel) -> None:
    """Keep the last loss out of the comparison, as the ranks had different models when they gave it."""
    best._given = None


def note_of(best: BestModel) -> BestNote:
    """Return what this rank sends with its gradient."""
    return BestNote(best.loss, best.epoch, best._given, best._has_differed)


def read_notes(best: BestModel, notes: Mapping[int, BestNote], current: Collection[int], rank: int) -> None:
    """Take the lowest loss of all notes. Say once if the ``current`` ranks, which have the same model, gave others."""
    best.loss, best.epoch = min([(best.loss, best.epoch), *((note.loss, note.epoch) for note in notes.values())])
    best._given, best._has_differed = None, best._has_differed or any(note.has_differed for note in notes.values())
    given = [one for other in current if (one := notes[other].given) is not None and math.isfinite(one.loss)]
    if best._has_differed or not given:
        return
    epoch = max(given).epoch
    losses = [one.loss for one in given if one.epoch == epoch]
    statistics_differ = len({one.statistics for one in given if one.epoch == epoch}) > 1
    tolerance = TOLERANCE_OF_STATISTICS if statistics_differ else TOLERANCE
    best._has_differed = not math.isclose(min(losses), max(losses), rel_tol=tolerance)
    if best._has_differed and rank == min(current):
        cause = OWN_STATISTICS if statistics_differ else ""
        say(OTHER_LOSSES.format(low=min(losses), high=max(losses), epoch=epoch, cause=cause))


def share_best(session: Session, best: BestModel, version: int) -> None:
    """Give all ranks the best model that one of them has; ``version`` is that of this rank's last step. Collective."""
    from goco_mpi.mpi.membership.large_messages import broadcast

    session.barrier()  # which does not use the core
    comm = session.comm
    versions, notes = zip(*comm.allgather((version, note_of(best))), strict=True)
    current = [rank for rank, its in enumerate(versions) if its == max(versions)]
    read_notes(best, dict(enumerate(notes)), current, comm.Get_rank())
    best.loss, best.epoch, source = min(comm.allgather((best._kept["loss"], best._kept["epoch"], comm.Get_rank())))
    content = broadcast(comm, tensor_bytes.dumps(best._kept) if comm.Get_rank() == source else None, source)
    best._kept = tensor_bytes.loads(content, torch.device("cpu"))
