"""Take the steps of a study with the PyTorch optimizer, the schedule and the clipping of its model.

All simulated ranks share one module and one optimizer. So a rank keeps its state in an `OptimizerState`, whose arrays
the optimizer borrows for a step.
"""

import contextlib
import inspect
import itertools
import warnings
import zlib
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from torch.optim.lr_scheduler import OneCycleLR, ReduceLROnPlateau

from goco_mpi.compute.vectors import Array
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.own_rows import OptimizerState
from goco_mpi.errors import InputError
from goco_mpi.torch.step_gain import StepGain

if TYPE_CHECKING:
    from goco_mpi.config.layout import Layout
    from goco_mpi.core.methods import Method

type Guard = Callable[[str], contextlib.AbstractContextManager[None]]
"""Turns an error of the user's code in the named call into one line."""
type Settings = list[dict[str, Any]]
"""Entries of each group of an optimizer."""

METHODS = "goco", "dgd", "allreduce"
LENGTHS = {"T_max", "T_0", "total_steps"}
"""The arguments of a scheduler's class that get the number of rounds."""
NUMBER_TYPES = {torch.float32: np.float32, torch.float64: np.float64}


class Recipe:
    """The arguments ``optimizer``, ``schedule``, ``clip`` and ``plain`` of a `Classifier` or a `Regressor`.

    Attributes
    ----------
    parameters : list of Tensor
        The trained ones.
    number_type : type
        That of the parameters, which the rounds and the messages keep.
    """

    def __init__(
        self,
        parameters: list[torch.Tensor],
        optimizer: Callable[..., Any],
        schedule: Callable[..., Any] | None,
        clip: float | None,
        plain: bool,
    ) -> None:
        if not callable(optimizer) or not (schedule is None or callable(schedule)):
            raise InputError(
                "optimizer and schedule must be functions that create them, such as optimizer=lambda parameters: "
                "torch.optim.AdamW(parameters, 1e-3). Each rank needs its own."
            )
        if not (clip is None or (isinstance(clip, int | float) and clip > 0.0)):
            raise InputError(f"clip must be a number above 0: the largest norm of a gradient. Got {clip!r}.")
        if (types := {one.dtype for one in parameters}) not in ({torch.float32}, {torch.float64}):
            raise InputError(f"optimizer needs parameters that are all float32, or all float64. Got {types}.")
        self.parameters, self.number_type = parameters, NUMBER_TYPES[parameters[0].dtype]
        self._optimizer, self.schedule, self.clip, self.is_plain = optimizer, schedule, clip, plain

    def new_optimizer(self) -> torch.optim.Optimizer:
        """Return an optimizer before its first step."""
        optimizer = self._optimizer(list(self.parameters))
        if not isinstance(optimizer, torch.optim.Optimizer) or isinstance(optimizer, torch.optim.LBFGS):
            raise InputError(
                f"optimizer must return a torch.optim.Optimizer but LBFGS. Got {type(optimizer).__name__}."
            )
        if {one for group in optimizer.param_groups for one in group["params"]}.isdisjoint(self.parameters):
            raise InputError("optimizer must step the parameters that it is called with. Got those of another module.")
        return optimizer

    def checksum(self) -> int:
        """Return a number that changes with the settings. The state of one optimizer cannot continue in another."""
        optimizer = self.new_optimizer()
        usual = inspect.signature(type(optimizer)).parameters  # left out, as a later PyTorch has more of them
        groups = [
            (place, name, f"{value:.6g}" if isinstance(value, float) else value)
            for place, group in enumerate(_settings(optimizer))
            for name, value in sorted(group.items())
            if isinstance(value, int | float | tuple) and name in usual and value != usual[name].default
        ]
        schedule = None if self.schedule is None else getattr(self.schedule, "__name__", "")
        return zlib.crc32(repr([type(optimizer).__name__, groups, schedule, self.clip, self.is_plain]).encode())

    def method(self, layout: Layout, guard: Guard) -> Method[Any]:
        """Return the method of an experiment, with the steps of this recipe.

        Raises
        ------
        InputError
            If the experiment does not go with an optimizer.
        """
        from goco_mpi.torch.recipe_methods import OptimizerAllreduce, OptimizerGossip

        options = layout.config.method
        if options.kind not in METHODS:
            raise InputError(
                f"A model with an optimizer needs method.kind = {', '.join(map(repr, METHODS))}. Got {options.kind!r}. "
                "Leave out the optimizer, and set method.learning_rate."
            )
        if momentum := getattr(options, "momentum", 0.0):
            raise InputError(
                f"method.momentum does not go with a model that has an optimizer. Got {momentum:g}. Give the momentum "
                "to the optimizer."
            )
        with guard("optimizer or schedule"):
            steps = Steps(self, layout.config, guard)
        return OptimizerAllreduce(steps) if options.kind == "allreduce" else OptimizerGossip(steps, layout)


class Steps:
    """The steps of a recipe in an experiment. ``method.learning_rate`` replaces the largest rate of the optimizer.

    Attributes
    ----------
    recipe : Recipe
    optimizer : torch.optim.Optimizer
        It has the state of the rank that was last passed to `borrow`.
    in_effect : dict
    """

    def __init__(self, recipe: Recipe, config: RunConfig, guard: Guard) -> None:
        self.recipe, self.optimizer, self._guard = recipe, recipe.new_optimizer(), guard
        self._borrowed: OptimizerState | None = None
        self._of_rounds: list[Settings] = []
        first = self.optimizer
        self.in_effect: dict[str, Any] = {"optimizer": type(first).__name__}
        if recipe.schedule is None:
            self._later: Iterator[Settings] | None = None
            rate = _largest(first, "lr")
        else:
            schedule = _new_schedule(recipe.schedule, twin := recipe.new_optimizer(), config.rounds)
            self._later = _changes(schedule, twin, _settings(first), config.rounds)
            rate = _largest(twin, "max_lr") or _largest(twin, "initial_lr") or _largest(twin, "lr")
            self.in_effect["schedule"] = type(schedule).__name__
        given = config.method.learning_rate
        self._scale = 1.0 if given is None else 1.0 / rate
        self.in_effect["learning_rate"] = (given or rate) * config.method.learning_rate_scale
        if recipe.clip is not None:
            self.in_effect["clip"] = recipe.clip

    def first_state(self, params: Array, gain: dict[str, Any]) -> OptimizerState:
        """Return the state of a rank before its first step."""
        with self._guard("optimizer"):
            optimizer = self.recipe.new_optimizer()
        arrays = self._arrays_of(optimizer)
        return OptimizerState(params.astype(self.recipe.number_type), arrays, _settings(optimizer), gain)

    def _arrays_of(self, optimizer: torch.optim.Optimizer) -> list[dict[str, Any]]:
        return [_converted(optimizer.state.get(one, {}), to_tensors=False) for one in self.recipe.parameters]

    def borrow(self, state: OptimizerState) -> None:
        """Give the optimizer the arrays of a rank."""
        if state is self._borrowed:
            return
        self._borrowed = state
        for parameter, own in zip(self.recipe.parameters, state.of_parameters, strict=True):
            self.optimizer.state[parameter] = _converted(own, to_tensors=True)

    @contextlib.contextmanager
    def prepared(self, state: OptimizerState, gradient: Array) -> Iterator[None]:
        """Return the context of a `step`, in which the module has a rank's parameters and its clipped gradient.

        PyTorch's optimizers step views of the state, which saves two copies. Others may keep or replace the tensors of
        the parameters, so they step those of the module.
        """
        parameters, views = self.recipe.parameters, self._parts(state.params)
        is_of_pytorch = type(self.optimizer).__module__.startswith("torch.optim.")
        before = {one: one.data for one in parameters if is_of_pytorch and one.is_contiguous()}
        try:
            for parameter, view, part in zip(parameters, views, self._parts(gradient), strict=True):
                parameter.data = view if parameter in before else parameter.data.copy_(view)
                parameter.grad = part if parameter.is_contiguous() else torch.empty_like(parameter).copy_(part)
            if self.recipe.clip is not None:
                torch.nn.utils.clip_grad_norm_(parameters, self.recipe.clip)
            yield
            state.of_parameters, self._borrowed = _apart_from(gradient, state.of_parameters), None
            for parameter, view in zip(parameters, views, strict=True):
                if parameter.data_ptr() != view.data_ptr():
                    view.copy_(parameter.data)
        finally:
            for parameter in parameters:
                parameter.data, parameter.grad = before.get(parameter, parameter.data), None

    def step(self, state: OptimizerState, step_size: float, round_: int, gain: StepGain | None = None) -> None:
        """Take the step of a round, inside `prepared`."""
        self.borrow(state)
        optimizer, replaced = self.optimizer, []
        with self._guard("optimizer or schedule"):
            for group, own, changes in zip(
                optimizer.param_groups, state.of_groups, self._changes(round_), strict=False
            ):
                group.update(_converted(own, to_tensors=True) | changes)
                rate = group["lr"] * step_size * self._scale
                written = {"lr": rate} if gain is None else gain.settings(optimizer, group, rate)
                replaced.append({name: own[name] for name in changes | written if name in own})
                group.update(written)
            optimizer.step()
        state.of_groups = [now | before for now, before in zip(_settings(optimizer), replaced, strict=True)]
        state.of_parameters = self._arrays_of(optimizer)

    def _changes(self, round_: int) -> Sequence[dict[str, Any]]:
        if self._later is None:
            return [{}] * len(self.optimizer.param_groups)
        self._of_rounds += itertools.islice(self._later, max(round_ + 1 - len(self._of_rounds), 0))
        return self._of_rounds[min(round_, len(self._of_rounds) - 1)]

    def _parts(self, vector: Array) -> list[torch.Tensor]:
        return parts_of(vector.astype(self.recipe.number_type, copy=False), self.recipe.parameters)


def parts_of(vector: Array, parameters: Sequence[torch.Tensor]) -> list[torch.Tensor]:
    """Return a view of a vector for each parameter. numpy makes views in less time than PyTorch."""
    bounds = itertools.pairwise(itertools.accumulate((one.numel() for one in parameters), initial=0))
    return [torch.from_numpy(vector[a:b].reshape(one.shape)) for one, (a, b) in zip(parameters, bounds, strict=True)]


def _new_schedule(create: Callable[..., Any], optimizer: torch.optim.Optimizer, n_rounds: int) -> Any:
    """Return the schedule of an optimizer. A function with two arguments also gets the number of rounds."""
    needed = [one for one in inspect.signature(create).parameters.values() if one.default is one.empty]
    if isinstance(create, type) and not {one.name for one in needed[1:]} <= LENGTHS:
        raise InputError(
            f"schedule = {create.__name__} needs {needed[1].name}. Use schedule=lambda optimizer: "
            f"{create.__name__}(optimizer, ...)."
        )
    schedule = create(optimizer, n_rounds) if len(needed) == 2 else create(optimizer)
    if isinstance(schedule, ReduceLROnPlateau) or not hasattr(schedule, "step"):
        raise InputError(f"schedule must return a scheduler that needs no metric. Got {type(schedule).__name__}.")
    if isinstance(schedule, OneCycleLR) and schedule.total_steps < n_rounds:
        raise InputError(
            f"OneCycleLR must last for all {n_rounds} rounds. Got {schedule.total_steps} steps. Use schedule=lambda "
            "optimizer, rounds: OneCycleLR(optimizer, rate, rounds)."
        )
    return schedule


def _changes(schedule: Any, optimizer: torch.optim.Optimizer, first: Settings, n_rounds: int) -> Iterator[Settings]:
    """Yield for each round the entries of the groups that a schedule has changed, such as rate and momentum."""
    for _ in range(n_rounds):
        yield [
            {name: now[name] for name, value in before.items() if name == "lr" or np.any(now[name] != value)}
            for now, before in zip(_settings(optimizer), first, strict=True)
        ]
        with warnings.catch_warnings(action="ignore", category=UserWarning):  # this optimizer never steps
            schedule.step()


def _largest(optimizer: torch.optim.Optimizer, name: str) -> float:
    return max(float(group.get(name) or 0.0) for group in optimizer.param_groups)


def _settings(optimizer: torch.optim.Optimizer) -> Settings:
    """Return copies of the groups without their parameters, and with the learning rate as a number."""
    groups = ({name: one for name, one in group.items() if name != "params"} for group in optimizer.param_groups)
    return [_converted(group, to_tensors=False) | {"lr": float(group["lr"])} for group in groups]


def _apart_from(vector: Array, value: Any) -> Any:
    """Return containers with copies of the arrays that are views of a vector, which is going to be overwritten."""
    return _mapped(value, np.ndarray, lambda one: one.copy() if np.may_share_memory(one, vector) else one)


def _converted(value: Any, to_tensors: bool) -> Any:
    """Return containers with arrays in place of their tensors, or the reverse. Both share their memory."""
    if to_tensors:
        return _mapped(value, np.ndarray, torch.from_numpy)
    return _mapped(value, torch.Tensor, lambda one: one.detach().numpy())


def _mapped(value: Any, kind: type, change: Callable[[Any], Any]) -> Any:
    """Return nested containers in which each entry of a kind is changed."""
    if isinstance(value, kind):
        return change(value)
    if isinstance(value, dict):
        return {name: _mapped(one, kind, change) for name, one in value.items()}
    if type(value) in (list, tuple):
        return type(value)(_mapped(one, kind, change) for one in value)
    return value
