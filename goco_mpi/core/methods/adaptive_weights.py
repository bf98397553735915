"""A method whose encoding weights follow the completion rates that the workers observe.

    sent: the method's own message, and a table with the newest known q of every worker and the round of that q
    a_ik  from the newest q of all holders of shard k when worker i begins a gradient (`goco_mpi.core.encoding`)

For itself a worker uses the larger of its q and its q' (`goco_mpi.core.completion_rates`). The sum of its a_ik may grow
at most to ``max_growth`` / q' times its value without late workers. With an automatic learning rate the mean of its
steps, including those without a gradient, then stays stable. The longer steps with a preconditioner need a second
limit (`goco_mpi.core.step_limit`).

The holders of a shard need not be neighbours: the tables spread with the messages, and the newest entry counts.

A limit for each weight would bias shards with two slow holders, and shorter steps would slow all workers.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.core import completion_rates, encoding
from goco_mpi.core.latest_values import LatestValues
from goco_mpi.core.methods.base import Encoding, Gradient, Method, State, WorkerContext, Wrapper, unwrapped
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.silence import Silence
from goco_mpi.core.step_limit import StepLimit
from goco_mpi.errors import InputError
from goco_mpi.protocol.attendance import MIN_GAP, is_silent


@dataclass
class AdaptiveWeightsState(State):
    """The state of the inner method, the known completion rates, and the current weights."""

    inner: State
    context: WorkerContext
    estimate: completion_rates.RateEstimate
    table: LatestValues
    limit: StepLimit | None = None
    round: int = field(default=-1, init=False)
    finished: float = field(default=0.0, init=False)
    encoding: Encoding | None = field(default=None, init=False)
    alive: NDArray[np.bool_] | None = field(default=None, init=False)


class AdaptiveWeights(Wrapper[AdaptiveWeightsState]):
    """Gives another method the encoding weights for the completion rates that are known by now.

    Parameters
    ----------
    inner : Method
    weights : {'mean_rate', 'own_rate', 'coverage'}
        How weights follow from the rates.
    kind : {'counted', 'recent', 'live'}
        Which rates; see `goco_mpi.core.completion_rates`.
    n_workers : int
    max_growth : float
        Of the weights of a worker that finishes every gradient. Infinite for a given learning rate.
    max_first_growth : float, optional
        The same at the first learning rate, for a `StepLimit`.
    news_rounds : int
        Further rounds that the rate of a worker may need to arrive, as a schedule does not use all edges in each round.
    silence : Silence, optional
        Finds the silent workers, in place of ``news_rounds``. Methods that restart, such as ``push_sum``, have none.
        The rate of a worker then fades without news, and a ``recent`` one is 0 as soon as the worker is silent
        (`goco_mpi.protocol.attendance`).

    Raises
    ------
    InputError
        If the method has rounds without a gradient, which would count as late.
    """

    def __init__(
        self,
        inner: Method[Any],
        weights: str,
        kind: str,
        n_workers: int,
        max_growth: float = np.inf,
        max_first_growth: float | None = None,
        news_rounds: int = 0,
        silence: Silence | None = None,
    ) -> None:
        if getattr(type(unwrapped(inner)), "needs_gradient", None) is not Method.needs_gradient:
            raise InputError(
                f"method.rates = '{kind}' counts how often gradients are late, and needs a method that uses one in "
                f"every round. Got {type(inner).__name__}, which decides in needs_gradient. Use method.rates = "
                "'stated'."
            )
        super().__init__(inner)
        self._weights = weights
        self._kind = kind
        self._max_growth = max_growth
        self._max_first_growth = max_first_growth
        self._news_rounds = news_rounds
        self._silence = silence
        self._table_size = 2 * n_workers
        self._inputs: dict[int, tuple[object, ...]] = {}

    def _inner_state(self, state: AdaptiveWeightsState) -> State:
        return state.inner

    def message_size(self, n_params: int) -> int:
        """Return the length of the method's own message and the table."""
        return self._inner.message_size(n_params) + self._table_size

    def start(self, params: Array, context: WorkerContext) -> AdaptiveWeightsState:
        """Return a state in which all completion rates are 1."""
        inner = self._inner.start(params, context)
        table = LatestValues(context.n_workers, default=1.0)
        limit = None if self._max_first_growth is None else StepLimit(self._max_first_growth)
        return AdaptiveWeightsState(
            inner.params, inner, context, completion_rates.RateEstimate(self._kind), table, limit
        )

    def encoding(self, state: AdaptiveWeightsState) -> Encoding:
        """Return the weights by the rates known now: the same object as long as they do not change."""
        context, of_steps = state.context, state.estimate.of_steps
        present, silent = self._rates(state)
        limit = np.inf if state.limit is None else state.limit.growth(of_steps)
        inputs = present.tobytes(), silent.tobytes(), of_steps, limit, state.encoding
        if state.encoding is not None and state.alive is None and self._inputs.get(context.worker) == inputs:
            return state.encoding  # it takes a fifth of a short round to find it again
        held, me, n_alive = context.held, context.worker, context.n_workers
        if state.alive is not None:
            held, present, silent = held[state.alive], present[state.alive], silent[state.alive]
            me, n_alive = int(state.alive[:me].sum()), int(state.alive.sum())
        present[me] = max(present[me], of_steps)
        weights = encoding.of_worker(self._weights, held, present, me, completion_rates.LEAST_RATE)
        weights *= 1.0 - np.count_nonzero(silent) / n_alive  # gossip takes the mean over the others
        growth = weights.sum() / (1.0 / held.sum(axis=0)).sum() if weights.size else 0.0
        if growth > 0.0:
            weights *= min(1.0, self._max_growth / (growth * of_steps), limit / growth)
        weights *= n_alive / context.n_shards
        if state.encoding is None or not np.array_equal(weights, state.encoding.weights):
            state.encoding = Encoding(weights)
        self._inputs[context.worker] = *inputs[:-1], state.encoding
        return state.encoding

    def _rates(self, state: AdaptiveWeightsState) -> tuple[Array, NDArray[np.bool_]]:
        """Return the rates of all workers, and which workers have left the mean."""
        said, known = state.table.entries
        if self._silence is not None:
            silent = self._silence.found(state.table, state.context.worker, state.round + 1)
            return np.where(silent, 0.0, known), silent
        present = completion_rates.present(self._kind, known, said + self._news_rounds, state.round)
        if self._kind == "recent":
            present[is_silent(said + self._news_rounds, state.round)] = 0.0
        return present, np.zeros(len(present), dtype=bool)

    def _n_repeats(self, round_: int) -> int:
        """Return in how many skipped rounds a gradient counts again, as the neighbours mix its message again.

        Otherwise the shards of workers that are half as fast would get twice their weight.
        """
        return 1 if self._silence is None else self._silence.n_repeats(round_)

    def lose(self, state: AdaptiveWeightsState, context: WorkerContext, alive: NDArray[np.bool_]) -> None:
        """Make up for failed workers, and let the inner method continue without them."""
        state.alive = alive
        self._inner.lose(state.inner, context, alive)

    def send(
        self, state: AdaptiveWeightsState, gradient: Gradient | None, step_size: float, round_: int, out: Array
    ) -> None:
        """Append the table to the message of the inner method."""
        if state.finished:
            for skipped in range(state.round + 1, round_)[: self._n_repeats(round_)]:
                state.estimate.update(skipped, state.finished)
        state.round, state.finished = round_, 0.0 if gradient is None else gradient.part
        rate = state.estimate.update(round_, state.finished)
        if self._silence is not None and state.estimate.has_stopped:
            rate = 0.0
        if state.limit is not None:
            state.limit.count_step(step_size, gradient is not None)
        state.table.post(state.context.worker, round_, rate)
        self._inner.send(state.inner, gradient, step_size, round_, out[: -self._table_size])
        out[-self._table_size :] = state.table.entries.ravel()

    def receive(
        self, state: AdaptiveWeightsState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        """Update the table, and pass the messages without their tables to the inner method."""
        size, neighbors = self._table_size, list(state.context.neighbors)
        before = state.table.entries[1].copy()
        for received in inbox:
            if received.value is not None:
                state.table.merge(received.value[-size:])
        if self._silence is not None:
            self._silence.mark(state.table, neighbors, state.round + 1)
            # A lower limit is that of `RecentParams`, and stays.
            if MIN_GAP <= mixing.max_age < (least_age := self._silence.least_age(state.table, state.context.worker)):
                mixing = replace(mixing, max_age=least_age)
        if state.limit is not None:
            state.limit.count_neighbors(mixing.weights, before[neighbors], state.table.entries[1, neighbors])
        messages = [one if one.value is None else Received(one.value[:-size], one.age) for one in inbox]
        self._inner.receive(state.inner, own[:-size], messages, mixing, step_size)
        state.params = state.inner.params
