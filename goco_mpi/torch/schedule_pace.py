"""Advance a schedule of learning rates by the samples of all ranks.

A loop for ``DistributedDataParallel`` plans its schedule for ``epochs * len(loader)`` batches. Here an epoch has more
steps if ranks are late, and its last batch is always full. So the number of calls is no measure of the progress.
"""

import math
import statistics
import sys
from collections.abc import Callable
from dataclasses import dataclass, replace
from fractions import Fraction
from typing import Any, NamedTuple

from torch.optim import lr_scheduler

from goco_mpi.torch.schedule_ends import ends_at, stated_end, steps_of

N_INTERVALS = 7
"""Number of recent intervals between calls whose median is the number of batches per call."""
MAX_EPOCHS = 1000
"""Largest number of epochs that is tried if the loop does not state its own."""
MAX_STEPS_OFF, MAX_PART_OFF = 2, Fraction(1, 10)
"""Distance from its planned place at which a resumed schedule still fits a plan: in steps, and relative."""


class LoopPlace(NamedTuple):
    """The progress of a loop at a call of ``schedule.step()``.

    Attributes
    ----------
    n_samples : int
        The samples of all ranks so far, including those before a resume. The count may be delayed, and may jump.
    n_samples_before : int
        The same at the start of this rank's present pass over its loader.
    epoch_samples, epoch_batches : int
        The lengths of the dataset and of the loader.
    n_epochs : int or None
        The epochs of the whole training, if the loop states them.
    n_passes, n_batches, n_backwards : int
        The passes that this rank has begun, counting each epoch before a resume as one; its batches in the present
        pass; and all its backward passes.
    is_repeated : bool
        Whether the loop will get the same epoch again after this pass.
    n_skipped : int
        The epochs that this rank has skipped so far, without receiving the schedules of another one.
    """

    n_samples: int
    n_samples_before: int
    epoch_samples: int
    epoch_batches: int
    n_epochs: int | None
    n_passes: int
    n_batches: int
    n_backwards: int
    is_repeated: bool = False
    n_skipped: int = 0


@dataclass(frozen=True)
class Plan:
    """The steps of a schedule as a function of the samples.

    Attributes
    ----------
    per_epoch : Fraction
        Steps in each epoch.
    slope : Fraction
        Steps per epoch within one. It is smaller than ``per_epoch`` if the last step of an epoch has fewer batches.
    offset : int
    """

    per_epoch: Fraction
    slope: Fraction
    offset: int = 0

    def steps_at(self, n_samples: int, epoch_samples: int) -> int:
        """Return the steps after so many samples. The last step of an epoch needs all its samples."""
        epoch, rest = divmod(n_samples, epoch_samples)
        first, last = math.floor(epoch * self.per_epoch), math.floor((epoch + 1) * self.per_epoch)
        return self.offset + max(min(first + round(self.slope * rest / epoch_samples), last - 1), first)

    def through(self, n_steps: int, n_samples: int, epoch_samples: int) -> Plan:
        """Return the plan with the offset that gives so many steps after so many samples."""
        return replace(self, offset=self.offset + n_steps - self.steps_at(n_samples, epoch_samples))


@dataclass(frozen=True)
class Calls:
    """The pattern in which a loop calls a schedule. A late rank can take it from another one.

    Attributes
    ----------
    first : LoopPlace
        The place of the first call.
    n_steps_before : int
        The steps of the schedule before that call.
    intervals : tuple of int
        The batches between recent calls within a pass.
    has_last_batch : bool
        Whether a call has followed batch number ``len(loader)``.
    plan : Plan or None
        None until the loop has called the schedule twice in one pass.
    """

    first: LoopPlace
    n_steps_before: int
    intervals: tuple[int, ...] = ()
    has_last_batch: bool = False
    plan: Plan | None = None

    @property
    def period(self) -> int:
        """Number of batches per call; 0 if it is unknown."""
        return statistics.median_high(self.intervals or [0])


class SchedulePace:
    """Turns each call of one schedule into as many steps as the samples of all ranks have made due, which may be none.

    A schedule that the loop calls once per pass makes one step per epoch. This class sends no messages.

    Attributes
    ----------
    calls : Calls or None
    """

    def __init__(self) -> None:
        self.calls: Calls | None = None
        self._last: LoopPlace | None = None
        self._n_skipped = 0

    def advance(self, schedule: Any, step: Callable[[], object], place: LoopPlace) -> None:
        """Handle a call of a schedule. The function ``step`` makes one of its steps."""
        self.calls = calls = self._with_call(schedule, place)
        plan, is_resumed = calls.plan, calls.n_steps_before > 0 and place.n_samples_before > 0
        if is_resumed and place is calls.first and place.n_samples % place.epoch_samples and place.n_batches:
            plan = _plan(schedule, replace(calls, intervals=(place.n_batches,)))  # until a second call confirms it
        if plan is not None:
            _step_to(place, plan, schedule, step)
        elif not place.is_repeated:
            for _ in range(min(1 + place.n_skipped - self._n_skipped, _last_step(schedule) - steps_of(schedule))):
                step()
        self._n_skipped = place.n_skipped

    def complete(self, schedule: Any, step: Callable[[], object], place: LoopPlace) -> None:
        """Make the steps that are due at the end of a loop, whose last batches may have been too few for a call."""
        calls, last = self.calls, self._last
        if calls is None or calls.plan is None or last is None:
            return
        if last.n_passes == place.n_passes and place.n_batches - last.n_batches <= calls.period:  # it is still in use
            _step_to(place, calls.plan, schedule, step)

    def _with_call(self, schedule: Any, place: LoopPlace) -> Calls:
        before, last = self.calls or Calls(place, steps_of(schedule)), self._last
        calls = before
        if place.n_batches == place.epoch_batches:
            calls = replace(calls, has_last_batch=True)
        if place.n_batches != place.epoch_batches or _is_due(place, last, calls.period):
            self._last = place
            if last is not None and last.n_passes == place.n_passes:
                if interval := place.n_batches - last.n_batches:
                    calls = replace(calls, intervals=(*calls.intervals, interval)[-N_INTERVALS:])
                elif calls.plan is not None and place.n_backwards > last.n_backwards:  # a batch of other data
                    calls = replace(calls, plan=replace(calls.plan, offset=calls.plan.offset + 1))
        if not calls.period or steps_of(schedule) == calls.n_steps_before:  # the schedule may not count its steps
            return calls
        if calls.period != before.period and len(before.intervals) == N_INTERVALS:  # the accumulation has changed
            calls = replace(calls, first=place._replace(n_batches=calls.period + 1), n_steps_before=steps_of(schedule))
        elif calls.plan is not None and (calls.period, calls.has_last_batch) == (before.period, before.has_last_batch):
            return calls
        return replace(calls, plan=_plan(schedule, calls))


def _step_to(place: LoopPlace, plan: Plan, schedule: Any, step: Callable[[], object]) -> None:
    n_due = min(plan.steps_at(place.n_samples, place.epoch_samples), _limit(schedule, plan, place))
    if type(schedule) is lr_scheduler.LambdaLR and steps_of(schedule) > n_due + MAX_STEPS_OFF:
        schedule.last_epoch = n_due - 1  # a resumed program has planned its function for a shorter loader
    for _ in range(n_due - steps_of(schedule)):
        step()


def _limit(schedule: Any, plan: Plan, place: LoopPlace) -> int:
    """Return the step at which a schedule must stay.

    A loop over ``range(epochs)`` makes further epochs if all its ranks have missed the end of one.
    """
    for epochs in range(place.n_passes, place.n_samples // place.epoch_samples + 1) if place.n_epochs is None else ():
        if ends_at(schedule, end := plan.steps_at(epochs * place.epoch_samples, place.epoch_samples)):
            return end
    return _last_step(schedule)


def _last_step(schedule: Any) -> int:
    """Return the step beyond which a schedule raises an error."""
    return schedule.total_steps if isinstance(schedule, lr_scheduler.OneCycleLR) else sys.maxsize


def _is_due(place: LoopPlace, last: LoopPlace | None, period: int) -> bool:
    """Return whether a call at batch ``len(loader)`` keeps the interval. A loop that accumulates may step early."""
    if last is None or last.n_passes != place.n_passes:
        return place.n_batches == 1
    return place.n_batches - last.n_batches == (period or last.n_batches)


def _plan(schedule: Any, calls: Calls) -> Plan:
    """Return the plan of the loop's author. It continues the steps that the schedule had made before its first call."""
    first, n_steps = calls.first, calls.n_steps_before
    per_call = Fraction(first.epoch_batches, calls.period)
    per_epoch = _steps_per_epoch(schedule, per_call, calls.has_last_batch, first.n_epochs)
    plan = Plan(per_epoch, per_call if per_epoch == math.ceil(per_call) else per_epoch)
    if first.n_batches > calls.period:  # the schedule has begun within a pass
        return plan.through(n_steps + 1, first.n_samples, first.epoch_samples)
    if n_steps > 0 and first.n_samples_before:  # the schedule is resumed
        if abs(plan.steps_at(first.n_samples_before, first.epoch_samples) - n_steps) <= MAX_STEPS_OFF:
            return plan
        if first.n_epochs and ends_at(schedule, math.floor(first.n_epochs * per_epoch)):
            return plan
        if end := stated_end(schedule):  # its state may be of another length of the loader
            n_done = Fraction(first.n_samples_before, first.epoch_samples)
            per_epoch = Fraction(end, first.n_epochs or max(round(end * n_done / n_steps), 1))
            if abs(per_epoch * n_done - n_steps) <= MAX_STEPS_OFF + (MAX_PART_OFF * n_steps if first.n_epochs else 0):
                return Plan(per_epoch, per_epoch)
    return plan.through(n_steps, first.n_samples_before, first.epoch_samples)


def _steps_per_epoch(schedule: Any, exact: Fraction, rounds_up: bool, n_epochs: int | None) -> Fraction:
    """Return the steps of an epoch. Programs round them in three ways, and the end of the schedule shows in which."""
    if exact.denominator == 1:
        return exact
    down, up = Fraction(math.floor(exact)), Fraction(math.ceil(exact))
    for epochs in [n_epochs] if n_epochs else [], range(1, MAX_EPOCHS + 1):
        for per_epoch in (up, down, exact) if rounds_up else (down, up, exact):
            for number in epochs:
                for end in {math.floor(number * per_epoch), math.ceil(number * per_epoch)} - {0}:
                    if ends_at(schedule, end):
                        return Fraction(end, number)
    return up if rounds_up else exact
