"""Find out whether a loop can skip late ranks, from the optimizers that step between two averages.

A late rank joins the others at their next ``backward()``. That is right only if the loop continues in the same way
after every ``backward()``. It does not with two optimizers that take turns, or with accumulation without ``no_sync``.
"""

from collections.abc import Sequence
from typing import Any

import torch

from goco_mpi.errors import RunError
from goco_mpi.partial_means.rules.step_orders import Waiting
from goco_mpi.torch.trained_parameters import TrainedParameters, parameters_of

Turn = tuple[int, ...]
"""Numbers of the optimizers that have stepped between two averages."""

HOLD_STEPS, HOLD_STEPS_OF_TURNS = 6, 64
"""Steps that wait after an average without an optimizer's step, and after a change of the optimizer."""
MIN_CHANGES = 3
"""Changes of the turn that show a pattern. A single skipped step makes two."""
MAX_SILENT_STEPS = 16
MAX_MISMATCHES = 8

REASON = (
    "not every backward() is followed by the same optimizer.step() calls. If you accumulate gradients, put all but the "
    "last backward() into `with parallel.no_sync():`"
)


class LoopPattern:
    """Decides how long the next step waits for late ranks.

    Parameters
    ----------
    trained : TrainedParameters
    followers : sequence of object
        A ``GradScaler`` among them explains skipped steps.

    Attributes
    ----------
    turn : Turn
        That before the present average.
    """

    def __init__(self, trained: TrainedParameters, followers: Sequence[Any]) -> None:
        self._trained = trained
        self._scalers = [one for one in followers if isinstance(one, torch.amp.GradScaler)]
        self._scale: float | None = None
        self._stepped: set[int] = set()
        self.turn: Turn = ()
        self._last: Turn | None = None
        self._n_held = self._n_changes = self._n_waited = self._n_mismatches = 0

    @property
    def waiting(self) -> Waiting:
        """The time for which the present step must wait."""
        if self._n_changes >= MIN_CHANGES or self._n_held > HOLD_STEPS:
            return Waiting.ALWAYS
        return Waiting.LONG if self._n_held else Waiting.USUAL

    @property
    def is_lasting(self) -> bool:
        """Whether the user should know that steps wait."""
        return self._n_changes >= MIN_CHANGES or self._n_waited > MAX_SILENT_STEPS

    def optimizer_stepped(self, optimizer: torch.optim.Optimizer) -> None:
        """Note a step of an optimizer."""
        self._stepped.add(self._trained.optimizers.index(optimizer))

    def begin_average(self) -> None:
        """Compare the turn that ends here with the one before."""
        optimizers = self._trained.optimizers
        last = tuple(range(len(optimizers))) if self._last is None else self._last
        self.turn, self._stepped = tuple(sorted(self._stepped)), set()
        if self._scale is None:  # the first average; an unknown optimizer may step after the next one
            known = {parameter for optimizer in optimizers for parameter in parameters_of(optimizer)}
            if any(one.requires_grad and one not in known for one in self._trained.parameters):
                self._n_held = HOLD_STEPS
            return
        if self._total_scale() < self._scale:  # all ranks have skipped a step with infinite gradients
            return
        self._last, self._n_held = self.turn, max(self._n_held - 1, 0)
        if self.turn != last or not self.turn:
            self._n_changes += self.turn != last
            self._n_held = max(self._n_held, HOLD_STEPS_OF_TURNS if self.turn and last else HOLD_STEPS)
        self._n_changes, self._n_waited = (self._n_changes, self._n_waited + 1) if self._n_held else (0, 0)

    def end_average(self, turns: Sequence[Turn]) -> None:
        """Take in the turns of all members.

        Raises
        ------
        RunError
            If the ranks stay at different places of the loop.
        """
        self._scale = self._total_scale()
        if len(set(turns)) > 1 and self._n_changes >= MIN_CHANGES:
            self._n_mismatches += 1
        elif self.turn:
            self._n_mismatches = 0
        if self._n_mismatches >= MAX_MISMATCHES:
            raise RunError(
                f"The ranks are at different places of the loop: {REASON}. Otherwise pass wait=True to DataParallel."
            )

    def _total_scale(self) -> float:
        return float(sum(scaler.get_scale() for scaler in self._scalers))

    def state_dict(self) -> dict[str, Any]:
        """Return the history that a late rank has missed."""
        return {name: getattr(self, name) for name in ("_last", "_n_held", "_n_changes", "_n_waited")}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Take over the history of another rank."""
        vars(self).update(state)
