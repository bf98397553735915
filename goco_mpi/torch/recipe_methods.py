"""Gossip and the allreduce with the steps of a PyTorch optimizer, in the precision of the module.

Gossip has the messages, the gain and the second moments of a loop with ``method="goco"``.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, override

import numpy as np
import torch

from goco_mpi.compute.vectors import Array
from goco_mpi.config.layout import Layout
from goco_mpi.core.methods import Gradient, WorkerContext
from goco_mpi.core.methods.allreduce import Allreduce
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.own_rows import OptimizerState
from goco_mpi.torch.parameter_gossip import ParameterGossip
from goco_mpi.torch.second_moments import SecondMoments
from goco_mpi.torch.step_gain import StepGain, needs_gain

if TYPE_CHECKING:
    from goco_mpi.torch.recipe import Steps


class OptimizerGossip(ParameterGossip):
    """Each rank steps with its own state of the optimizer, and then averages its parameters with its neighbours'."""

    def __init__(self, steps: Steps, layout: Layout) -> None:
        recipe, graph = steps.recipe, layout.topology
        self._steps, self.coded = steps, layout.method.coded  # type: ignore[misc]
        self._vector = torch.cat([one.detach().reshape(-1) for one in recipe.parameters])
        shares_moments = layout.config.data.partition != "iid" and not recipe.is_plain
        moments = SecondMoments(recipe.parameters if shares_moments else [], [steps.optimizer])
        moments.period = max(graph.diameter if graph.changing is None else len(graph.changing.rounds), 1)
        has_gain = not recipe.is_plain and any(needs_gain(steps.optimizer, one) for one in steps.optimizer.param_groups)
        gain = StepGain(recipe.parameters, layout.n_workers if has_gain else 1)
        super().__init__([self._vector], gain, moments, bfloat16=False)
        self._first_gain = gain.state_dict()
        self.in_effect = steps.in_effect | {"plain": recipe.is_plain}

    @override
    def start(self, params: Array, context: WorkerContext) -> OptimizerState:
        return self._steps.first_state(params, self._first_gain)

    @override
    def send(self, state: Any, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        self._turn_to(state)
        if gradient is None:
            self._gain.take_sample(is_late=True)
        else:
            with self._steps.prepared(state, gradient.vector):
                self._gain.take_sample(is_late=round_ != state.round + 1)
                self._steps.step(state, step_size, round_, self._gain)
        state.round = round_
        super().send(state, gradient, step_size, round_, out)

    @override
    def receive(self, state: Any, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float) -> None:
        self._turn_to(state)
        super().receive(state, own, inbox, mixing, step_size)
        state.gain = self._gain.state_dict()

    @override
    def result(self, state: Any) -> Array:
        return np.asarray(state.params, np.float64)

    def _turn_to(self, state: OptimizerState) -> None:
        self._vector.data = torch.from_numpy(state.params)
        self._gain.load_state_dict(state.gain)
        self._steps.borrow(state)

    @override
    def _parts(self, message: Array) -> list[torch.Tensor]:
        return self._new_views(message)  # a simulation has new messages in each round


class OptimizerAllreduce(Allreduce[OptimizerState]):
    """All ranks step along the mean gradient, as under ``DistributedDataParallel``."""

    def __init__(self, steps: Steps) -> None:
        self._steps, self.number_type, self.in_effect = steps, steps.recipe.number_type, steps.in_effect

    @override
    def start(self, params: Array, context: WorkerContext) -> OptimizerState:
        return self._steps.first_state(params, {})

    @override
    def send(self, state: OptimizerState, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        state.round = round_
        super().send(state, gradient, step_size, round_, out)

    @override
    def advance(self, state: OptimizerState, mean: Array, step_size: float) -> None:
        with self._steps.prepared(state, mean.copy()):  # simulated ranks share the mean, and clipping changes it
            self._steps.step(state, step_size, state.round)

    @override
    def result(self, state: OptimizerState) -> Array:
        return np.asarray(state.params, np.float64)
