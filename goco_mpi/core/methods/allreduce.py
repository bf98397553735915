"""Synchronous data-parallel minimisation: every round the mean gradient of all workers, by one allreduce.

A solver chooses the parameters for the next gradient. It does the same arithmetic with the same numbers on every
worker, so that all have the same parameters to the last bit. The first solver is gradient descent:

x <- x - eta_t mean_i g_i        the mean waits for the slowest worker

With ``momentum`` each step adds min(beta, t / (t + 3)) times the last one, as GOCO does on one worker.

The second is L-BFGS on the mean gradient, with one gradient per round and without values of the loss.

    d = -H g(x)                        H: the inverse Hessian estimated from the last pairs (s, y)
    trial at x + t d , t = 1           the next gradient is computed there
    g(x + t d)' d <= 0.9 |g(x)' d|     x <- x + t d
    else                               t <- t times the factor of a secant step, between 0.1 and 0.5; try again

The loss must be convex. The loss at a trial is then lower than at x as long as the slope is still downhill. A trial
that is a little too far is accepted too, as a better one would cost another round. Accepted or not, the pair s = t d
and y = g(x + t d) - g(x) is added to H, unless it shows no curvature. Before the first pair H is the step size. Many
more pairs are kept than the usual ten, as arithmetic is cheap compared with a round: the last 100, or as many as fit
into 64 MiB.

The scalar products avoid BLAS, whose rounding depends on the processor, as the workers would drift apart.

References
----------
Nocedal & Wright, "Numerical optimization", 2006, algorithm 7.4.
"""

import math
from abc import abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Annotated, Any

import msgspec
import numpy as np

from goco_mpi.compute import vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.core.methods.base import Gradient, Method, State, WorkerContext
from goco_mpi.core.methods.options import DescentOptions
from goco_mpi.core.mixing import Mixing, Received
from goco_mpi.core.step_size import ramped_momentum
from goco_mpi.core.table import POSITIVE, Number, one_of, only_with, unit
from goco_mpi.core.topology import Topology

Pairs = deque[tuple[Array, Array, float]]
"""Steps s and changes y, the oldest first, with 1 / s'y."""

NO_CURVATURE = 1e-10
"""Cosine of the angle between s and y up to which they may be rounding errors."""
MAX_PAIRS = 100
MAX_PAIRS_BYTES = 64 << 20
ROUNDING = 8.0 * float(np.finfo(np.float64).eps)
"""Size of rounding errors, relative to the largest gradient."""
TOO_FAR = 0.9
"""Slope at a trial up to which it is accepted, relative to the slope downhill at x."""


class AllreduceOptions(DescentOptions, frozen=True):
    """The mean gradient of all ranks in every round. It waits for the slowest rank."""

    solver: Annotated[str, one_of("descent", "lbfgs")] = "descent"
    """``descent``: gradient descent. ``lbfgs``: L-BFGS, which needs fewer rounds and no learning rate."""
    learning_rate: Annotated[Number, POSITIVE, only_with("method.solver", "descent")] | None = None
    decay_rounds: Annotated[float, unit("rounds"), POSITIVE, only_with("method.solver", "descent")] | None = None
    momentum: Annotated[Number, msgspec.Meta(ge=0.0, lt=1.0), only_with("method.solver", "descent")] = 0.0
    """Part of the last step that the next one repeats, as with ``goco``."""


class Allreduce[S: State](Method[S]):
    """The base class of the solvers: workers send gradients, and receive their mean."""

    options = AllreduceOptions
    coded = False
    exchange = "allreduce"

    @classmethod
    def from_options(cls, options: AllreduceOptions, topology: Topology, seed: int) -> Allreduce[Any]:
        """Return the solver that the options name."""
        if options.solver != "descent":
            return AllreduceLbfgs()
        return DescentWithMomentum(options.momentum) if options.momentum else GradientDescent()

    def send(self, state: S, gradient: Gradient | None, step_size: float, round_: int, out: Array) -> None:
        """Send the gradient."""
        if gradient is None:
            out[:] = 0.0
        else:
            np.copyto(out, gradient.vector)

    def receive(self, state: S, own: Array, inbox: Sequence[Received], mixing: Mixing, step_size: float) -> None:
        """Continue with the mean gradient."""
        (mean,) = inbox
        assert mean.value is not None  # an allreduce is always complete
        self.advance(state, mean.value, step_size)

    @abstractmethod
    def advance(self, state: S, mean: Array, step_size: float) -> None:
        """Choose the parameters for the next gradient, ``state.params``, by the mean of this one."""


class GradientDescent(Allreduce[State]):
    """Steps along the mean gradient."""

    def start(self, params: Array, context: WorkerContext) -> State:
        """Return a state with the parameters alone."""
        return State(params.copy())

    def advance(self, state: State, mean: Array, step_size: float) -> None:
        """Step along the mean gradient."""
        state.params -= step_size * mean


@dataclass
class StepState(State):
    """The last step, and the number of steps so far."""

    step: Array
    n_steps: int = 0


class DescentWithMomentum(Allreduce[StepState]):
    """Also repeats a part of the last step."""

    def __init__(self, beta: float) -> None:
        self.beta, self.in_effect = beta, {"momentum": beta}

    def start(self, params: Array, context: WorkerContext) -> StepState:
        """Return a state without a step."""
        return StepState(params.copy(), np.zeros_like(params))

    def advance(self, state: StepState, mean: Array, step_size: float) -> None:
        """Repeat a part of the last step, and step along the mean gradient."""
        state.step *= ramped_momentum(self.beta, state.n_steps)
        state.step -= step_size * mean
        state.params += state.step
        state.n_steps += 1


@dataclass
class TrialState(State):
    """``params`` is the trial ``base`` + ``length`` ``direction``.

    ``gradient`` is that at the base, None before the first.
    """

    base: Array
    direction: Array
    pairs: Pairs
    gradient: Array | None = field(default=None, init=False)
    length: float = field(default=1.0, init=False)
    first_norm: float = field(default=0.0, init=False)
    resting: bool = field(default=False, init=False)


class AllreduceLbfgs(Allreduce[TrialState]):
    """The baseline ``method.solver = 'lbfgs'`` of an allreduce or a master."""

    steps = False
    sensitive = True

    def start(self, params: Array, context: WorkerContext) -> TrialState:
        """Return a state without a gradient."""
        pairs: Pairs = deque(maxlen=max_pairs(params.size))
        return TrialState(params.copy(), params.copy(), np.zeros_like(params), pairs)

    def advance(self, state: TrialState, mean: Array, step_size: float) -> None:
        """Accept the trial, or shorten the step."""
        if state.resting:
            return
        if state.gradient is None:
            state.first_norm = _norm(mean)
            _turn(state, mean, step_size)
            return
        add_pair(state.pairs, state.params - state.base, mean - state.gradient)
        slope, after = _dot(state.gradient, state.direction), _dot(mean, state.direction)
        if after <= -TOO_FAR * slope:
            state.base = state.params
            _turn(state, mean, step_size)
        else:
            state.length *= min(max(slope / (slope - after), 0.1), 0.5)
            state.params = state.base + state.length * state.direction


def max_pairs(n_params: int) -> int:
    """Return how many pairs of vectors are kept at most.

    Examples
    --------
    >>> max_pairs(50), max_pairs(10**6), max_pairs(10**9)
    (100, 4, 1)
    """
    return max(1, min(MAX_PAIRS, MAX_PAIRS_BYTES // (16 * n_params)))


def is_rounding(gradient: Array, params: Array, first_norm: float, step_size: float) -> bool:
    """Return whether a gradient at ``params`` consists of rounding errors only.

    Their size follows from the terms that cancel in the gradient. These are as large as the first gradient, or as the
    largest curvature, 1 / ``step_size``, times the parameters.

    Examples
    --------
    >>> is_rounding(np.array([1e-16]), np.array([1.0]), 0.5, 1.0)
    True
    >>> is_rounding(np.array([1e-13]), np.array([1.0]), 0.5, 1.0)
    False
    """
    largest = max(first_norm, _norm(params) / step_size)
    return _norm(gradient) <= ROUNDING * largest


def _turn(state: TrialState, gradient: Array, step_size: float) -> None:
    """Choose a new direction at the base, and try a step of length 1."""
    if is_rounding(gradient, state.base, state.first_norm, step_size):
        state.resting = True
        state.params = state.base
        return
    state.gradient = gradient.copy()
    state.direction = _direction(state.pairs, gradient, step_size)
    state.length = 1.0
    state.params = state.base + state.direction


def _direction(pairs: Pairs, gradient: Array, step_size: float) -> Array:
    """Return the direction downhill. Without pairs it is the gradient times ``step_size``."""
    scale = step_size
    if pairs:
        _, y, inverse = pairs[-1]
        scale = 1.0 / (inverse * _dot(y, y))
    return -times(pairs, gradient, lambda vector: scale * vector)


def add_pair(pairs: Pairs, s: Array, y: Array) -> None:
    """Add a step, unless it shows no curvature."""
    product = _dot(s, y)
    if product > NO_CURVATURE * _norm(s) * _norm(y):
        pairs.append((s, y, 1.0 / product))


def times(pairs: Pairs, vector: Array, first: Callable[[Array], Array]) -> Array:
    """Return H times a vector, by two loops over the pairs.

    Parameters
    ----------
    pairs : deque
    vector : ndarray of shape (n_params,)
    first : callable (ndarray) -> ndarray
        Returns the first estimate H_0 times a vector.

    Examples
    --------
    >>> pairs: Pairs = deque()
    >>> add_pair(pairs, np.array([1.0, 0.0]), np.array([4.0, 0.0]))
    >>> times(pairs, np.array([4.0, 3.0]), lambda vector: vector).tolist()
    [1.0, 3.0]
    """
    result, used = vector.copy(), []
    for s, y, inverse in reversed(pairs):
        used.append(inverse * _dot(s, result))
        result -= used[-1] * y
    result = first(result)
    for s, y, inverse in pairs:
        result += (used.pop() - inverse * _dot(y, result)) * s
    return result


def _dot(one: Array, other: Array) -> float:
    """Return the scalar product with the same bits on every processor. With BLAS the ranks would drift apart."""
    return float(vectors.total(lambda first, second: (first * second).sum(), one, other))


def _norm(vector: Array) -> float:
    return math.sqrt(_dot(vector, vector))
