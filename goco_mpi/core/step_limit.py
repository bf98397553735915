"""Limit the growth of a worker's encoding weights, if the first learning rate is near the limit of stability.

    growth * c <= max_growth * eta_0 / eta_t ,   c = q' + (1 - q') (1 - (1 - rho) w)

    growth  the sum of the worker's weights, relative to that without late workers
    q'      the share of its steps with a gradient (`goco_mpi.core.completion_rates`)
    w       the sum of its neighbours' mixing weights
    rho     0 if the neighbours are late independently of the worker, 1 if they are only late together with it

Take a quadratic with the curvature L, and workers that average steps of eta * growth, each taken with the probability
q'. The mean square of their error falls if eta * growth * c * L < 2. The limit keeps that product at its first value.
While it applies, the shards of late workers have too little weight. It ceases to apply as the learning rate decays.
"""

from goco_mpi.compute.vectors import Array
from goco_mpi.core import completion_rates

PRIOR_LATE_WEIGHT = 0.1
"""Added to the observed and the expected weight of late neighbours, so that rho starts at 0."""


class StepLimit:
    """One worker's observations of the learning rate and of its neighbours.

    Parameters
    ----------
    max_growth : float
        Of the weights of a worker that finishes every gradient, at the first learning rate.

    Examples
    --------
    >>> limit = StepLimit(1.0)
    >>> limit.count_step(1.9, has_gradient=True)
    >>> limit.count_step(0.95, has_gradient=True)
    >>> limit.growth(1.0)
    2.0
    """

    def __init__(self, max_growth: float) -> None:
        self._max_growth = max_growth
        self._first_step_size, self._decay = 0.0, 1.0
        self._has_gradient = False
        self._neighbor_weight = self._late = self._expected_late = 0.0

    def count_step(self, step_size: float, has_gradient: bool) -> None:
        """Note a step of the worker. Its last message has the step size 0."""
        self._has_gradient = has_gradient
        if step_size > 0.0:
            self._first_step_size = max(self._first_step_size, step_size)
            self._decay = self._first_step_size / step_size

    def count_neighbors(self, weights: Array, before: Array, after: Array) -> None:
        """Note the neighbours' mixing weights, and their completion rates before and after the messages of a step.

        A neighbour whose rate has fallen was late. All arrays have the shape (degree,).
        """
        self._neighbor_weight = float(weights.sum())
        if self._has_gradient:
            beta = completion_rates.decay("recent")
            self._late = beta * self._late + float(weights[after < before].sum())
            self._expected_late = beta * self._expected_late + float((weights * (1.0 - before)).sum())

    def growth(self, of_steps: float) -> float:
        """Return the largest growth for the next gradient; ``of_steps`` is q'."""
        independence = min((self._late + PRIOR_LATE_WEIGHT) / (self._expected_late + PRIOR_LATE_WEIGHT), 1.0)
        return self._max_growth * self._decay / (1.0 - (1.0 - of_steps) * independence * self._neighbor_weight)
