"""Let all ranks act on Lightning's options that go by the clock after the same step."""

import math
import time
from typing import Any


class LightningClocks:
    """Times ``val_check_interval`` as a duration, and ``max_time``, for which Lightning asks each rank's own clock.

    The ranks send `expired` with each step. If a time is up on any of them, the next step waits for all ranks, and
    only after that step can Lightning validate or stop.

    Parameters
    ----------
    trainer : lightning.Trainer
    timers : list of lightning.pytorch.callbacks.Timer
    """

    def __init__(self, trainer: Any, timers: list[Any]) -> None:
        self._trainer = trainer
        self._interval_s: float | None = getattr(trainer, "_val_check_time_interval", None)
        self._timers = [timer for timer in timers if timer._interval == "step" and timer._duration is not None]
        self._validated_s = time.monotonic()
        self._due = self._planned = False, False  # a validation, and a look at the timers
        self.begin_batch(is_step=False)

    @property
    def needs_all_ranks(self) -> bool:
        """Whether a validation or the end of the training may follow the present batch."""
        return any(self._planned)

    def begin_batch(self, is_step: bool) -> None:
        """Plan what is due, unless the batch only accumulates gradients."""
        if math.isfinite(last_s := getattr(self._trainer, "_last_val_time", math.inf)):
            self._validated_s = last_s
        self._planned, self._due = (self._due, (False, False)) if is_step else ((False, False), self._due)
        self._apply()

    def expired(self) -> list[bool]:
        """Return whether each of the two times is up on this rank; nothing if the trainer has neither option."""
        if self._interval_s is None and not self._timers:
            return []
        validates = self._interval_s is not None and time.monotonic() - self._validated_s >= self._interval_s
        return [validates, any(timer.time_remaining() <= 0.0 for timer in self._timers)]

    def agree(self, validates: bool, stops: bool) -> None:
        """Take in whether the times are up on any rank of the present step."""
        self._due = self._due[0] or (validates and not self._planned[0]), self._due[1] or stops

    def release(self) -> None:
        """Make the timers ordinary ones again."""
        for timer in self._timers:
            timer._interval = "step"

    def _apply(self) -> None:
        if self._interval_s is not None:  # an infinite time of the last validation fixes Lightning's answer
            self._trainer._last_val_time = -math.inf if self._planned[0] else math.inf
        for timer in self._timers:
            timer._interval = "step" if self._planned[1] else "epoch"

    def state_dict(self) -> dict[str, Any]:
        """Return what is due and planned."""
        return {"due": self._due, "planned": self._planned}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Take over the plan of another rank."""
        self._due, self._planned = state["due"], state["planned"]
        self._apply()
