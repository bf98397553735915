"""L-BFGS on exact sums that do not wait for slow ranks, with the Hessian of a sample as preconditioner.

    x <- x - B grad F(x)          B: the inverse Hessian from the last steps and P^-1 (`inverse_hessian`)
    F higher than before          a quarter of the step
    P                             the Hessian of F on a sample of the rows, sent in single precision

Each round is one sum over all shards, of which all ranks get the same bits (`goco_mpi.protocol.standby`). So they
take the same steps, and end in the same round. There are three kinds of rounds:

1. *Newton*: the Hessian and the gradient of the sample, and a Newton step with them.
2. *sample*: the gradient and the loss of the sample alone, for models that are not quadratic. The next Newton step is
   then taken near the optimum. Left out if the sample is small, or a large part of the data.
3. *all*: the gradient and the loss of all rows.

If the Hessian is too large, or the objective has none, all rounds are of the third kind.

Ranks with different processors round differently, and their trials would drift apart. Each sum shows whether the trials
are equal. If they are not, the next sums include them, and all ranks continue with their mean.

References
----------
Erdogdu & Montanari, "Convergence rates of sub-sampled Newton methods", NIPS 2015.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated

import numpy as np

from goco_mpi.core.methods.base import Array, Gradient, Method, State
from goco_mpi.core.methods.options import MethodOptions
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.solvers.inverse_hessian import Pairs, add_pair, times
from goco_mpi.core.solvers.shard_terms import SumOverShards, upper_triangle
from goco_mpi.core.table import POSITIVE, Number
from goco_mpi.core.topology import Topology

SAMPLE, NEWTON, ALL = range(3)
"""The kinds of rounds."""
MIN_ROWS, MAX_ROWS = 8, 64
"""Rows of the sample per column of the features. Between these numbers the sample grows with the data, as long as its
Hessian takes no longer than a gradient of all rows."""
MIN_ROWS_ALONE, MAX_SAMPLE_FRACTION = 16, 0.25
"""Rows of the sample per column, and largest part of all rows, with which there are rounds on the sample alone."""
MAX_SAMPLE_ROUNDS = 15
SAMPLE_TOLERANCE = 5e-3
"""Norm of the sample's gradient at which the rounds on the sample end, relative to the first one."""
MAX_HESSIAN_SIZE = 2000
"""Largest number of parameters for which a Hessian is sent."""
MAX_GRADIENTS = 15
"""Largest cost of Hessian and factorisation, in gradients on all rows."""
MIN_GRADIENT_FLOPS = 1e7
"""Operations of a gradient that takes as long as the messages of a round."""
MATRIX_SPEED = 16
"""Operations per second of a product of matrices, relative to those of a gradient, which waits for memory."""
ROUNDED_GRADIENT = 1e-6
"""Norm of the gradient, relative to the first one, at which the loss may stop falling because of rounding errors."""
MIN_HESSIAN_AGE = 8
"""Smallest number of steps after which a new Hessian is computed, for losses that are not quadratic."""
MAX_PAIRS = 30
ROUNDING = 1e-13
"""Relative change of the loss that may be a rounding error."""
ENDED = 1e6
"""Takes the place of the number of rejected trials when a worker has ended."""
MAX_IDLE_ROUNDS = 5
"""Rounds in a row after which the run ends if the loss does not fall by more, and the gradient not by half."""


class LbfgsOptions(MethodOptions, frozen=True):
    """L-BFGS with exact sums. It does not wait for slow ranks."""

    tolerance: Annotated[Number, POSITIVE] = 1e-7
    """The run ends when the norm of the gradient has fallen to this fraction of the first one. The remaining error of
    the loss is then about the square of this number."""


@dataclass
class LbfgsState(State):
    """``params`` is the best point so far, and ``trial`` the point of the next sum.

    ``sends_trial`` says whether the next sum includes the trial, as ranks have different processors.

    ``n_rejected`` counts the trials that were not accepted. With different processors one rank may accept a trial which
    another one rejects. All notice that in the next sum, as this number is part of it. The loss was the same at both
    points then, except for rounding errors, and the run ends.

    ``n_rounds`` counts the steps of the present stage. After ``max_age`` steps a new Hessian is computed; 0: never.

    ``stage`` is the kind of the next round, and ``after_newton`` that of the rounds after the next Newton step.

    ``value`` and ``gradient`` are those of the loss at ``params``, None before the first sum. ``factor`` is the
    inverse of the Cholesky factor of P.
    """

    trial: Array
    stage: int
    pairs: Pairs
    n_shards: int
    value: float | None = None
    gradient: Array | None = None
    factor: Array | None = None
    after_newton: int = ALL
    first_norm: float = 0.0
    lowest_norm: float = math.inf
    max_age: int = 0
    n_rounds: int = 0
    n_idle: int = 0
    n_rejected: int = 0
    sends_trial: bool = False
    end_reason: str | None = None


class Lbfgs(Method[LbfgsState]):
    """See the module."""

    options = LbfgsOptions
    coded = False
    exchange = "standby"
    steps = False
    steps_along_gradient = False
    reaches_optimum = True
    sensitive = True
    in_step = True

    def __init__(self, tolerance: float) -> None:
        self.tolerance = tolerance

    @classmethod
    def from_options(cls, options: LbfgsOptions, topology: Topology, seed: int) -> Lbfgs:
        """Return the method with these options."""
        return cls(options.tolerance)

    def start(self, params: Array, context: SumOverShards) -> LbfgsState:
        """Return a state before the first sum.

        Raises
        ------
        InputError
            If the objective has no loss of single shards.
        """
        state = LbfgsState(params.copy(), params.copy(), ALL, deque(maxlen=MAX_PAIRS), context.n_shards)
        if not uses_hessian(context):
            return state
        state.stage = NEWTON
        if context.terms.quadratic:
            return state
        state.max_age = max(math.ceil(hessian_cost(context)), MIN_HESSIAN_AGE)
        n_rows = n_sampled(context)
        if MIN_ROWS_ALONE * context.terms.n_columns <= n_rows <= MAX_SAMPLE_FRACTION * context.n_samples:
            if params.any():  # a Newton step from far away may lead further away
                state.stage = SAMPLE
            else:
                state.after_newton = SAMPLE
        return state

    def needs_gradient(self, state: LbfgsState, round_: int) -> bool:
        """Return False: the gradient is a sum over the shards."""
        return False

    def term(self, state: LbfgsState, context: SumOverShards, shard: int) -> Array:
        """Return the loss and the gradient of a shard at the trial, or the Newton system of its sample.

        After the end the term ends the rounds of the other workers, which may have found a slightly larger gradient.
        """
        n_params = state.trial.size
        term = np.zeros((1 + state.sends_trial) * n_params + 3)
        if state.end_reason is not None:
            term[-1] = ENDED / context.n_shards
            return term
        size = -(-n_sampled(context) // context.n_shards) if state.stage != ALL else None
        if state.stage == NEWTON:
            assert size is not None
            return context.terms.newton_system(state.trial, shard, size)  # type: ignore[return-value]
        term[-3] = context.terms.value_and_gradient(state.trial, shard, term[:n_params], size)
        if state.sends_trial:
            term[n_params:-3] = state.trial / context.n_shards
        term[-2:] = _checksum(state.trial), state.n_rejected / context.n_shards
        return term

    def work(self, state: LbfgsState, context: SumOverShards) -> float:
        """Return the work of this round's terms, relative to a gradient on all rows."""
        if state.stage == ALL:
            return 1.0
        part = n_sampled(context) / context.n_samples
        return part if state.stage == SAMPLE else part * context.terms.n_columns / (4 * MATRIX_SPEED)

    def end_reason(self, state: LbfgsState) -> str | None:
        """Return whether the gradient has fallen to the tolerance, or the loss no longer falls."""
        return state.end_reason

    def loss(self, state: LbfgsState) -> float | None:
        """Return F at the parameters; None before it has been computed on all rows."""
        return state.value if state.stage == ALL else None

    def send(self, state: LbfgsState, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        """Do nothing: the terms are the messages."""

    def receive(
        self, state: LbfgsState, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float
    ) -> None:
        """Continue with the sum over all shards."""
        (total,) = inbox
        assert total.value is not None  # a sum is always complete
        self.take_sum(state, total.value)

    def ends(self, state: LbfgsState, total: Array) -> bool:
        """Return whether a worker has marked the sum as the last one."""
        return state.stage != NEWTON and bool(total[-1] > 0.5 * ENDED / state.n_shards)

    def take_sum(self, state: LbfgsState, total: Array) -> None:
        """Continue with the sum of the terms of all shards."""
        if state.stage == NEWTON:
            _precondition(state, total)
            return
        n_params = state.trial.size
        value, checksum, n_rejected = total[-3:].tolist()
        if state.sends_trial:
            state.trial = total[n_params:-3].copy()
        else:
            state.sends_trial = checksum != state.n_shards * _checksum(state.trial)
        self._descend(state, total[:n_params], value, n_rejected)

    def _descend(self, state: LbfgsState, gradient: Array, value: float, n_rejected: float) -> None:
        """Accept the trial if the loss is lower there, and choose the next one.

        ``n_rejected`` is the mean of all ranks.
        """
        if abs(n_rejected - state.n_rejected) > 1e-6:
            _end(state)
            return
        if state.value is None and not math.isfinite(value):
            state.params = np.full_like(state.params, math.nan)  # which ends the run
            return
        if state.value is not None and not value <= state.value + ROUNDING * abs(state.value):
            state.n_rejected += 1
            state.trial = 0.75 * state.params + 0.25 * state.trial
            if (state.trial == state.params).all():
                _end(state)
            return
        norm = float(np.linalg.norm(gradient))
        if state.value is None or value < state.value - ROUNDING * abs(state.value) or norm < 0.5 * state.lowest_norm:
            state.n_idle, state.lowest_norm = 0, norm
        else:
            state.n_idle += 1
        if state.gradient is not None:
            add_pair(state.pairs, state.trial - state.params, gradient - state.gradient)
        state.params, state.value, state.gradient = state.trial, value, gradient.copy()
        state.n_rounds += 1
        state.first_norm = state.first_norm or norm
        if state.stage == SAMPLE:
            if norm <= SAMPLE_TOLERANCE * state.first_norm or state.n_rounds >= MAX_SAMPLE_ROUNDS:
                _end_sample(state)
                return
        elif norm <= self.tolerance * state.first_norm:
            state.end_reason = "tolerance"
            return
        elif state.n_idle >= MAX_IDLE_ROUNDS:
            _end(state)
            return
        if state.stage == ALL and state.n_rounds == state.max_age:
            state.stage = NEWTON
            return
        state.trial = state.params - _direction(state, gradient)


def _checksum(vector: Array) -> int:
    """Return a whole number that different vectors only share by chance. Sums of them have no rounding errors."""
    return int(vector.view(np.uint64).sum()) % 2**32


def _end(state: LbfgsState) -> None:
    """End the run at the best point, as the loss no longer falls; on the sample, continue with all rows."""
    assert state.gradient is not None  # only the first point has none
    if state.stage == SAMPLE:
        _end_sample(state)
        return
    rounded = float(np.linalg.norm(state.gradient)) <= ROUNDED_GRADIENT * state.first_norm
    state.end_reason = "tolerance" if rounded else "no_progress"


def _end_sample(state: LbfgsState) -> None:
    """Continue with the Hessian. The values on the sample are of no more use."""
    state.stage, state.value, state.gradient, state.n_rejected = NEWTON, None, None, 0


def uses_hessian(context: SumOverShards) -> bool:
    """Return whether the Hessian of a sample is worth its cost. All workers find the same."""
    if not context.terms.n_columns or not context.n_samples or context.terms.n_params > MAX_HESSIAN_SIZE:
        return False
    return hessian_cost(context) <= MAX_GRADIENTS


def hessian_cost(context: SumOverShards) -> float:
    """Return the cost of the sample's Hessian and its factorisation, in gradients on all rows."""
    n_params = context.terms.n_params
    flops = n_sampled(context) * n_params**2 / context.n_workers + n_params**3
    return flops / MATRIX_SPEED / _gradient_flops(context)


def _gradient_flops(context: SumOverShards) -> float:
    return max(4.0 * context.n_samples * context.terms.n_params / context.n_workers, MIN_GRADIENT_FLOPS)


def n_sampled(context: SumOverShards) -> int:
    """Return the number of rows in the sample of all shards."""
    columns = context.terms.n_columns
    cheap = 4 * MATRIX_SPEED * context.n_samples // columns**2
    return min(min(max(cheap, MIN_ROWS), MAX_ROWS) * columns, context.n_samples)


def _precondition(state: LbfgsState, total: Array) -> None:
    """Factorise the Hessian of the sample, and take a Newton step with it.

    The gradient is that of all rows if it is known, and otherwise that of the sample.
    """
    n_params = state.params.size
    hessian = np.zeros((n_params, n_params))
    hessian.reshape(-1)[upper_triangle(n_params)] = total[:-n_params]
    diagonal = hessian.diagonal().copy()  # features may have very different scales
    hessian[np.diag_indices(n_params)] += 1e-6 * diagonal + 1e-12 * diagonal.mean()
    state.stage, state.after_newton, state.n_rounds = state.after_newton, ALL, 0
    state.pairs.clear()
    gradient = total[-n_params:].astype(np.float64) if state.gradient is None else state.gradient
    state.first_norm = state.first_norm or float(np.linalg.norm(gradient))
    try:
        state.factor = _triangular_inverse(np.asarray(np.linalg.cholesky(hessian.T), dtype=np.float64))
    except np.linalg.LinAlgError:  # the loss has directions without curvature
        return
    state.trial = state.params - _solve(state, gradient)
    if state.gradient is None:  # no point is known to be better
        state.params = state.trial


def _triangular_inverse(lower: Array) -> Array:
    """Return the inverse of a lower triangular matrix. scipy has one, but takes as long to import as a short run."""
    half = len(lower) // 2
    if half < 32:
        return np.asarray(np.linalg.inv(lower), dtype=np.float64)
    inverse = np.zeros_like(lower)
    inverse[:half, :half] = _triangular_inverse(lower[:half, :half])
    inverse[half:, half:] = _triangular_inverse(lower[half:, half:])
    inverse[half:, :half] = -inverse[half:, half:] @ (lower[half:, :half] @ inverse[:half, :half])
    return inverse


def _solve(state: LbfgsState, vector: Array) -> Array:
    """Return P^-1 times a vector; without a Hessian the vector itself."""
    return vector if state.factor is None else (state.factor @ vector) @ state.factor


def _direction(state: LbfgsState, gradient: Array) -> Array:
    """Return B times the gradient."""

    def first(vector: Array) -> Array:
        result = _solve(state, vector)
        if state.pairs:
            _, y, inverse = state.pairs[-1]
            result = result / (inverse * float(y @ _solve(state, y)))
        elif state.factor is None:
            result = result / max(float(np.linalg.norm(gradient)), math.ulp(0.0))
        return result

    return times(state.pairs, gradient, first)
