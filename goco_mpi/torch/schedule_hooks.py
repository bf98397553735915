"""Receive the calls of ``step()`` of all schedules of a loop, also of those that the program has not passed.

PyTorch has no hooks for schedules, and an optimizer does not know its own. An attribute of a schedule would become a
part of its ``state_dict``. So the method is replaced in the classes, for as long as a loop runs.
"""

import contextlib
import functools
import itertools
import threading
import weakref
from collections.abc import Callable, Iterator
from typing import Any

import torch
from torch.optim.lr_scheduler import LRScheduler

from goco_mpi.torch.loop_hooks import untraced
from goco_mpi.torch.schedule_ends import stated_end, steps_of
from goco_mpi.torch.schedule_pace import Calls, LoopPlace, SchedulePace

Key = tuple[int, str, int]
"""Names a schedule on all ranks: the number of its optimizer, its class, and its number among those of that class."""
SchedulesState = dict[Key, tuple[int, Calls | None]]

_active: list[ScheduleHooks] = []
_originals: dict[type, Callable[..., Any]] = {}
_thread = threading.local()


class ScheduleHooks:
    """Gives the calls of each schedule of some optimizers to its `SchedulePace`. A late rank receives their progress.

    Parameters
    ----------
    optimizers : list of torch.optim.Optimizer
        The caller may add to it.
    place : callable () -> LoopPlace or None
        Returns None if each call is one step, as in a loop without epochs.

    Attributes
    ----------
    place : callable
    is_stopped : bool
        Whether the steps of the loop have no effect any more.
    """

    def __init__(self, optimizers: list[torch.optim.Optimizer], place: Callable[[], LoopPlace | None]) -> None:
        self._optimizers, self.place, self.is_stopped = optimizers, place, False
        self._schedules: weakref.WeakValueDictionary[Key, Any] = weakref.WeakValueDictionary()
        self._paces: dict[Key, SchedulePace] = {}
        self._received: SchedulesState = {}
        self._undone: dict[Key, tuple[Any, dict[str, Any]]] = {}
        _active.append(self)
        _replace_steps(LRScheduler)

    def remove(self) -> None:
        """Make the schedules ordinary ones again."""
        if self in _active:
            _active.remove(self)
        while _originals and not _active:
            kind, step = _originals.popitem()
            kind.step = step  # type: ignore[attr-defined]

    @property
    def follow_samples(self) -> bool:
        """Whether some schedule advances by the samples, and not by its calls."""
        return any(calls is not None and calls.plan is not None for _, calls in self.state_dict().values())

    def call(self, schedule: Any, step: Callable[[], object]) -> None:
        """Handle a call of a schedule. The function ``step`` makes one of its steps."""
        key = self._key_of(schedule)
        self._catch_up()
        if self.is_stopped:  # a loop over the steps of the schedule must still end; `complete` undoes them
            self._undone.setdefault(key, (schedule, schedule.state_dict()))
            if steps_of(schedule) != stated_end(schedule):
                step()
        elif (place := self.place()) is None:
            step()
        else:
            self._paces[key].advance(schedule, step, place)

    def complete(self) -> None:
        """Make the steps that are due at the end of the loop, and undo those that came after it."""
        for schedule, state in self._undone.values():
            schedule.load_state_dict(state)
        if not self.is_stopped and (place := self.place()) is not None:
            with _unhooked():
                for key, schedule in list(self._schedules.items()):
                    self._paces[key].complete(schedule, schedule.step, place)

    def _key_of(self, schedule: Any) -> Key:
        for key, known in self._schedules.items():
            if known is schedule:
                return key
        names = self._optimizers.index(schedule.optimizer), type(schedule).__name__
        key = next((*names, number) for number in itertools.count() if (*names, number) not in self._schedules)
        self._schedules[key], self._paces[key] = schedule, SchedulePace()
        _replace_steps(LRScheduler)  # the program may have defined further classes
        return key

    def state_dict(self) -> SchedulesState:
        """Return the steps of each schedule, and the pattern of its calls."""
        return self._received | {key: (steps_of(one), self._paces[key].calls) for key, one in self._schedules.items()}

    def is_behind(self, state: SchedulesState) -> bool:
        """Return whether a schedule has made fewer steps than that of another rank."""
        return any(key in state and steps_of(one) < state[key][0] for key, one in self._schedules.items())

    def load_state_dict(self, state: SchedulesState) -> None:
        """Take over the progress of another rank. A schedule that this rank has not called yet gets it later."""
        self._received = dict(state)
        with _unhooked():
            self._catch_up()

    def _catch_up(self) -> None:
        """Make the missed steps of schedules that the program has not passed. The optimizer already has their rates."""
        for key, schedule in list(self._schedules.items()) if self._received else []:
            if key in self._received:
                n_steps, self._paces[key].calls = self._received.pop(key)
                if n_steps > steps_of(schedule):
                    with _same_settings(schedule.optimizer):
                        for _ in range(n_steps - steps_of(schedule)):
                            schedule.step()
                    schedule._last_lr = [_copy(group["lr"]) for group in schedule.optimizer.param_groups]


def _replace_steps(kind: type) -> None:
    if "step" in vars(kind) and kind not in _originals:
        _originals[kind] = vars(kind)["step"]
        kind.step = _hooked(_originals[kind])  # type: ignore[attr-defined]
    subclasses: list[type] = kind.__subclasses__()
    for subclass in subclasses:
        _replace_steps(subclass)


def _hooked(step: Callable[..., Any]) -> Callable[..., Any]:
    @untraced
    def is_handled(schedule: Any) -> bool:
        if getattr(_thread, "is_in_step", False) or schedule._is_initial:
            return False
        for hooks in reversed(_active):
            if getattr(schedule, "optimizer", None) in hooks._optimizers:
                with _unhooked():
                    hooks.call(schedule, functools.partial(step, schedule))
                return True
        return False

    @functools.wraps(step)
    def hooked(schedule: Any, *arguments: Any, **options: Any) -> Any:
        if arguments or options:  # a metric or an epoch, by which the program itself decides
            with _unhooked():
                return step(schedule, *arguments, **options)
        return None if is_handled(schedule) else step(schedule)

    return hooked


@contextlib.contextmanager
def _unhooked() -> Iterator[None]:
    """Let calls through, such as those by which a schedule steps its parts or its base class."""
    before, _thread.is_in_step = getattr(_thread, "is_in_step", False), True
    try:
        yield
    finally:
        _thread.is_in_step = before


@contextlib.contextmanager
def _same_settings(optimizer: torch.optim.Optimizer) -> Iterator[None]:
    """Restore the settings of an optimizer afterwards."""
    groups = [dict(group) for group in optimizer.param_groups]
    for group in optimizer.param_groups:
        group.update({name: _copy(value) for name, value in group.items()})  # a schedule overwrites tensors
    try:
        yield
    finally:
        for group, before in zip(optimizer.param_groups, groups, strict=True):
            group.update(before)


def _copy(value: Any) -> Any:
    return value.clone() if isinstance(value, torch.Tensor) else value
