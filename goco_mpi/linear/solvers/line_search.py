"""The best point so far, and the step from it. A step is accepted only after its loss is known."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

import numpy as np

from goco_mpi.compute.fused import Product, combine
from goco_mpi.compute.vectors import Array
from goco_mpi.linear.solvers.preconditioner import Preconditioner
from goco_mpi.linear.solvers.step_history import StepHistory
from goco_mpi.pieces.slices import WHOLE, Slices
from goco_mpi.pieces.sums import Sums, agreed

GradientAt = Callable[[Array], Sums[Array]]
"""Returns the gradient of the loss at a point, followed by that loss."""

NO_CURVATURE = 1e-10
"""Relative change of the slope along a step up to which it may be a rounding error."""
MAX_GROWTH = 1e3
"""Factor by which the rounding errors of a gradient may grow when it is interpolated from others."""
SHORTEST = 0.03
"""Smallest part of a step that is tried next. The parabola through an exponential loss asks for far less."""


@dataclass(eq=False)
class LineSearch:
    """The point of a descent. Its vectors are replaced and never changed, so that copies share them.

    Attributes
    ----------
    point : ndarray
    history : StepHistory
    value : float or None
        F at the point; None before `evaluate`.
    gradient : ndarray
        Its gradient there.
    step : ndarray or None
        The step to try next. Between two iterations there is one only after a rejection.
    slope : float
        The derivative of F along the step.
    n_rejected : int
        Number of steps that were not accepted.
    shortest : float
        Smallest part of a rejected step that is tried next.
    growth : float
        Factor by which interpolations have enlarged the rounding errors of the gradient.
    """

    point: Array
    history: StepHistory
    value: float | None = None
    gradient: Array = field(default_factory=lambda: np.empty(0))
    step: Array | None = None
    slope: float = 0.0
    n_rejected: int = 0
    shortest: float = 1.0
    growth: float = 1.0

    def copy(self) -> LineSearch:
        """Return a search whose changes do not affect this one."""
        return replace(self, history=self.history.copy())

    def restarted(self, point: Array | None = None) -> LineSearch:
        """Return a search at this point or another, without values and steps."""
        search = LineSearch(self.point if point is None else point, self.history.copy(), n_rejected=self.n_rejected)
        search.history.clear()
        return search

    def only_point(self) -> LineSearch:
        """Return the result of this search, without its other vectors."""
        return replace(self.restarted(), value=self.value, slope=self.slope)

    def evaluate(self, gradient_at: GradientAt, l2: Array | None, slices: Slices = WHOLE) -> Sums[float]:
        """Return F at the first point, and keep it with its gradient. ``l2`` is the penalty that the sums lack."""
        self.point = yield from slices.agreed_vector(self.point)
        self.gradient = np.empty(len(self.point))
        value, _ = yield from _evaluated(gradient_at, self.point, l2, self.gradient, slices)
        self.value = value = yield from agreed(value)
        return value

    def propose(self, matrix: Preconditioner, slices: Slices = WHOLE) -> Sums[None]:
        """Find the step to try next."""
        self.step, self.slope = yield from self.history.direction(self.gradient, matrix, slices)

    def try_step(
        self, gradient_at: GradientAt, l2: Array | None, noise: float, quadratic: bool = False, slices: Slices = WHOLE
    ) -> Sums[bool]:
        """Accept the step, or shorten it. Return whether it was accepted. The ranks must have agreed on the step.

        ``noise`` is the possible rounding error of F. Within it the slopes at both ends of the step decide. For a
        ``quadratic`` loss they give the minimum along the step, with which L-BFGS is the conjugate gradient method.
        """
        assert self.step is not None and self.value is not None
        step, (trial, gradient, change) = self.step, (np.empty(len(self.step)) for _ in range(3))
        combine((trial, [(1.0, self.point), (1.0, step)]))
        to_change = change, [(1.0, gradient), (-1.0, self.gradient)]
        products = [(1.0, step, gradient)] if quadratic else self.history.products_with(gradient, step)
        value, slopes = yield from _evaluated(gradient_at, trial, l2, gradient, slices, [to_change], products)
        # Sums, products and quotients of single numbers are the same on every processor.
        value, first_slope, slope, noise = yield from agreed((value, self.slope, float(slopes[-1]), noise))

        length = first_slope / (first_slope - slope) if quadratic and first_slope < min(slope, 0.0) else math.inf
        self.growth = abs(1.0 - length) * self.growth + length
        if length > 1.0 / MAX_GROWTH and self.growth < MAX_GROWTH:
            value -= 0.5 * (1.0 - length) * slope
            first_slope, slope = length * first_slope, 0.0
            minimum, shorter = np.empty(len(step)), np.empty(len(step))
            combine(
                (gradient, [(length, gradient), (1.0 - length, self.gradient)]),
                (minimum, [(length, trial), (1.0 - length, self.point)]),
                (shorter, [(length, step)]),
                to_change,
            )
            trial, step = minimum, shorter
        else:
            self.growth = 1.0

        rise = value - self.value
        if abs(rise) <= noise:
            rise = 0.5 * (first_slope + slope)
        if not (rise <= 0.0 and math.isfinite(slope)):
            self.n_rejected += 1
            self.shortest = max(0.2 * self.shortest, SHORTEST)  # each rejection in a row allows a greater reduction
            part = max(parabola_minimum(first_slope, rise), self.shortest)
            self.step, self.slope = part * step, part * first_slope
            return False
        self.history.has_slopes = False
        if slope - first_slope > NO_CURVATURE * abs(first_slope):
            self.history.add(step, change, slope - first_slope, None if quadratic else slopes)
        self.point, self.value, self.gradient, self.step, self.shortest = trial, value, gradient, None, 1.0
        return True


def parabola_minimum(slope: float, rise: float) -> float:
    """Return the part of a step at which F is lowest, given its first slope and its rise; 0 if they give no parabola.

    Examples
    --------
    >>> parabola_minimum(-1.0, 1.0)
    0.25
    """
    return 0.5 * slope / (slope - rise) if rise > 0.0 > slope > -math.inf else 0.0


def _evaluated(
    gradient_at: GradientAt,
    point: Array,
    l2: Array | None,
    gradient: Array,
    slices: Slices,
    further: Sequence[tuple[Array, Sequence[Product]]] = (),
    products: Sequence[Product] = (),
) -> Sums[tuple[float, Array]]:
    """Write the gradient of F at a point, and in the same pass further vectors. Return F, and some scalar products."""
    total, of_penalty = (yield from gradient_at(point)), [] if l2 is None else [(1.0, l2, point)]
    assignment = gradient, [(1.0, total[: len(point)]), *of_penalty]
    totals = [*products, *((0.5, l2, point, point) for _ in of_penalty)]
    own = combine(assignment, *further, totals=totals, uncounted=slices.uncounted)
    numbers = yield from slices.summed(np.append(own, total[len(point) :].sum()))
    return float(numbers[len(products) :].sum()), numbers[: len(products)]
