"""``method.preconditioned = true``: any gossip method with P^-1 g in place of each gradient g.

That is the same method in the variables P^(1/2) x. All ranks share one P
(`goco_mpi.linear.solvers.fixed_preconditioner`), which `precondition` computes before the first round.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, cast, override

import numpy as np

from goco_mpi.compute import vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.core import step_size
from goco_mpi.core.control_variates import MAX_NUMBERS, Anchor, anchor_at
from goco_mpi.core.local_objective import RowObjective
from goco_mpi.core.methods import method_class
from goco_mpi.core.methods.base import Gradient, Method, State, WorkerContext, Wrapper
from goco_mpi.core.methods.options import MethodOptions, common_option
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.placement import Placement
from goco_mpi.core.step_size import StepSchedule
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.solvers.fixed_preconditioner import (
    FixedPreconditioner,
    at_constant,
    curvature_of_each_shard,
    following_curvature,
    with_better_start,
)
from goco_mpi.pieces.sums import Sums

CLASSIFICATION_RATE = 1.5
"""The first learning rate of a classifier, whose curvature is below that of P."""
DECAY = 30.0
"""The limit of round times learning rate."""
ROUNDS_PER_AGE = 10
"""Rounds after which a neighbour's parameters may be one round older than the worker's own."""


class SetUp(NamedTuple):
    """The preconditioner, the learning rates, and the anchor of any control variates."""

    matrix: FixedPreconditioner
    schedule: StepSchedule
    anchor: Anchor | None = None

    def correct_gradients(self, context: WorkerContext) -> None:
        """Give the local objective of a worker the control variates of the anchor."""
        local, problem = cast("RowObjective", context.local), cast("Problem", context.terms)
        local.control_variates.measure(self.anchor, problem, context.shards)


def precondition(
    problem: Problem,
    start: Array,
    options: MethodOptions,
    placement: Placement,
    encoding_weights: Array,
    late_weight: float = 1.0,
) -> Sums[SetUp]:
    """Return the preconditioner and the learning rates. ``start`` is 0, or the parameters of a warm start.

    See `step_size.late_weight` for ``late_weight``.

    Raises
    ------
    InputError
        If no model can be fitted to these features.
    """
    spread = placement.n_workers / float(placement.replication.mean())
    if options.learning_rate is not None:
        matrix, _ = yield from at_constant(problem, spread)
        return SetUp(matrix, StepSchedule(options.learning_rate * options.learning_rate_scale, options.decay_rounds))
    matrix, expansion = yield from following_curvature(problem, spread)
    matrix = yield from with_better_start(problem, matrix, start)
    method, whole = method_class(options.kind), matrix.curvature
    is_bound = not problem.objective.is_regression and matrix.followed is None
    is_cautious = method.reaches_optimum or options.late_gradients == "reuse" or options.batch_size is not None
    if is_bound and not is_cautious:  # gradients are bounded, so that the decay makes up for a step that is too long
        curvature = whole / CLASSIFICATION_RATE * late_weight
    else:
        # The shards of a rank exceed F in different directions, so that their squares add up.
        weights = encoding_weights * placement.n_workers / placement.n_shards
        excess = weights * np.maximum((yield curvature_of_each_shard(matrix, expansion)) - whole, 0.0)
        of_ranks = float((whole * weights.sum(axis=1) + np.linalg.norm(excess, axis=1)).max())
        curvature = max(whole, of_ranks / step_size.STABLE) * (2.0 if is_cautious else 1.0)
    tau = (
        None
        if method.reaches_optimum
        else max(float(round(DECAY * curvature / min(options.learning_rate_scale, 1.0))), 1.0)
    )
    first = step_size.from_curvature(curvature, options.learning_rate_scale)
    schedule = StepSchedule(first, options.decay_rounds or tau)
    near = matrix.tried if matrix.followed is None else matrix.followed
    n_numbers = int(placement.held.sum(axis=1).max()) * len(start)
    if near is None or not common_option(options, "control_variates") or n_numbers > MAX_NUMBERS:
        return SetUp(matrix, schedule)
    return SetUp(matrix, schedule, (yield from anchor_at(problem, near)))


def safe_step(method: Method[Any], step_size: Callable[[int], float]) -> Callable[[Array], Array] | None:
    """Return a step for a gradient that is at most as long as Newton's; None if the learning rate does not decay."""
    if not step_size(1) < step_size(0):
        return None
    if isinstance(method, Preconditioned):
        return lambda gradient: method.matrix.solve(gradient) / method.matrix.curvature
    return lambda gradient: 0.5 * step_size(0) * gradient


class Preconditioned(Wrapper[State]):
    """Changes the gradients of another method, whose states and messages stay as they are.

    Attributes
    ----------
    matrix : FixedPreconditioner
        To be set before `start` and the first gradient.
    """

    matrix: FixedPreconditioner

    def start(self, params: Array, context: WorkerContext) -> Any:
        """Return the first state of the inner method."""
        return self._inner.start(self.matrix.first_params(params), context)

    def send(self, state: State, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        """Take the inner method's step with the preconditioned gradient.

        A slow rank's gradient is from earlier parameters. Steps are so long that the others may have gone its whole way
        since then. Only the rest of that way is used.
        """
        if gradient is not None:
            direction = self.matrix.solve(gradient.vector)
            gone = vectors.dot(gradient.vector, gradient.params - state.params)
            if gone > 0.0:
                direction *= 1.0 - gone / max(vectors.dot(gradient.vector, direction), gone)
            gradient = Gradient(direction, gradient.params, gradient.part)
        self._inner.send(state, gradient, step_size, round_, out)

    @override
    def resumed(self, state: State, context: WorkerContext) -> Any:
        return self._inner.resumed(state, context)


@dataclass
class RecentParamsState(State):
    """The state of the inner method, and the round of the last message."""

    inner: State
    round: int = -1


class RecentParams(Wrapper[RecentParamsState]):
    """Mixes only recent parameters in the first rounds. Older ones are far behind, and would undo the first long steps.

    A slow rank skips rounds. Its message then has the number of the present round, but the parameters of an earlier
    one. Each message therefore ends with that lag.
    """

    def _inner_state(self, state: RecentParamsState) -> State:
        return state.inner

    def message_size(self, n_params: int) -> int:
        """Return the length of the inner method's message and the lag."""
        return self._inner.message_size(n_params) + 1

    @override
    def start(self, params: Array, context: WorkerContext) -> RecentParamsState:
        inner = self._inner.start(params, context)
        return RecentParamsState(inner.params, inner)

    @override
    def resumed(self, state: RecentParamsState, context: WorkerContext) -> RecentParamsState:
        inner = self._inner.resumed(state.inner, context)
        return RecentParamsState(inner.params, inner, state.round)

    def send(
        self, state: RecentParamsState, gradient: Gradient | None, step_size: float, round_: int, out: Array
    ) -> None:
        """Append the rounds since the last message, if the worker has skipped some."""
        out[-1] = round_ - state.round if round_ > state.round + 1 else 0
        state.round = round_
        self._inner.send(state.inner, gradient, step_size, round_, out[:-1])

    def receive(
        self, state: RecentParamsState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        """Mix. From the round in which the limit reaches that of ``mixing``, lags do not count."""
        max_age = state.round // ROUNDS_PER_AGE + int(own[-1])
        is_early = max_age < mixing.max_age
        messages = [
            one if one.value is None else Received(one.value[:-1], one.age + int(one.value[-1]) * is_early)
            for one in inbox
        ]
        super().receive(state, own[:-1], messages, Mixing(mixing.weights, max_age) if is_early else mixing, step_size)
        state.params = state.inner.params
